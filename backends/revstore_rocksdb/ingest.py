"""Writes a large batch as a table file, which RocksDB then ingests atomically.

rocksdict holds the GIL while it writes a batch: over 100 ms after 100,000 keys have
been deleted. A table file is built row by row, and ingesting it takes about 10 ms.
See "Creating and Ingesting SST files" in the RocksDB wiki.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import rocksdict

from revstore.interfaces.backend import WriteBatch
from revstore.interfaces.backend_tools import paced
from revstore_rocksdb.deleted_runs import DeletedRuns

ROWS_MIN = 70_000
"""Above the size of an ordinary flush, since each file adds work for compaction."""
TABLE_FILE = "batch.tmp"

Row = tuple[bytes, bytes | None]
"""A prefixed key and its value, or None to delete it."""


def should_ingest(batch: WriteBatch) -> bool:
    parts = batch.keyspaces.values()
    # rocksdict cannot add range deletions to a table file.
    if any(part.delete_ranges for part in parts):
        return False
    return sum(len(part.read_puts()) + len(part.deletes) for part in parts) >= ROWS_MIN


def sorted_rows(batch: WriteBatch, prefixes: dict[str, bytes]) -> Iterator[Row]:
    """Yield the last change to each key (B-02), in RocksDB's order."""
    for name in sorted(batch.keyspaces, key=prefixes.__getitem__):
        changes, prefix = batch.keyspaces[name], prefixes[name]
        rows: dict[bytes, bytes | None] = dict.fromkeys(paced(changes.deletes))
        rows.update(paced(changes.read_puts()))
        for key in paced(sorted(rows)):
            yield prefix + key, rows.pop(key)


def write_table(
    db: rocksdict.Rdict, path: Path, rows: Iterable[Row], options: rocksdict.Options
) -> list[tuple[bytes, bytes]]:
    """Write and sync a table file; return its ``DeletedRuns``."""
    runs = DeletedRuns(db.iter())
    # A leftover may be a hard link to a live table, so it must not be overwritten.
    path.unlink(missing_ok=True)
    table = rocksdict.SstFileWriter(options)
    table.open(str(path))
    for key, value in rows:
        if value is None:
            del table[key]
            runs.add(key)
        else:
            table[key] = value
            runs.end_run()
    runs.end_run()
    table.finish()
    return runs.ranges


def ingest_table(db: rocksdict.Rdict, path: Path) -> None:
    """Move a table file into the database, durably."""
    options = rocksdict.IngestExternalFileOptions()
    options.set_move_files(True)
    db.ingest_external_file([str(path)], options)
