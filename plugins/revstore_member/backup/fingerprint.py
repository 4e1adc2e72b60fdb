"""The fingerprint of a restored state, from which the new cluster gets its ID.

Backups of one state can differ: in their layout, their members, their log position and
the progress of a compaction. The fingerprint covers none of that.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from hashlib import sha256
from itertools import islice, pairwise
from pathlib import Path

import google_crc32c

from revstore.interfaces.backend import Backend
from revstore_member.backup import schema
from revstore_member.backup.bolt.pages import Slice, join_rows
from revstore_member.backup.file import Database, Progress
from revstore_member.backup.load import (
    drop_nospace,
    load_history,
    load_system_rows,
    read_state,
)
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.log_loader import is_same_user_key, sort_keys
from revstore_member.state.mvcc.reads.sorter import Sorter
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CLUSTER, SYSTEM_KEYSPACES, log_key

PUT_KEY_BYTES = len(log_key(0, 0, False))
_BATCH_KEYS = 4096


class FingerprintLoader:
    """Loads a backup for a new cluster, and hashes it in the same pass."""

    def __init__(
        self,
        database: Database,
        scratch: Path,
        progress: Progress,
        bump_revision: int = 0,
    ) -> None:
        self._database = database
        self._scratch = scratch
        self._progress = progress
        self._bump_revision = bump_revision
        self._state = read_state(database)
        self._first_uncompacted = log_key(self._state.compact_revision + 1, 0, False)
        self._hash = sha256()

    def load(self, backend: Backend) -> Store:
        """Fill an empty backend. Raises: StorageError."""
        with Sorter(self._scratch) as replaced:
            if self._state.pending:
                self._find_replaced(replaced)
            history = self._history(_keys(replaced))
            store = load_history(
                history,
                self._state,
                backend,
                self._scratch,
                self._progress,
                self._bump_revision,
            )
        load_system_rows(self._database, store)
        drop_nospace(Alarms(store))
        self._hash.update(b"%d %d" % (store.revision, store.compact_revision))
        for keyspace in SYSTEM_KEYSPACES:
            self._hash.update(keyspace.encode())
            # Of the cluster's rows there is only the record, which members need not share.
            rows = store.system.scan(keyspace) if keyspace != CLUSTER else ()
            for key, row in rows:
                self._hash.update(b"%d %d %b%b" % (len(key), len(row), key, row))
        return store

    def fingerprint(self) -> bytes:
        """Return the fingerprint of the state that ``load`` has loaded."""
        return self._hash.digest()

    def _history(self, replaced: Iterator[bytes]) -> Iterator[RowBatch]:
        """Yield all rows, and hash those that a client can still read."""
        readable = _ReadableRows(self._first_uncompacted, replaced)
        # SHA-256 would slow a restore by a quarter. One CRC is not enough, because it is
        # blind to changes in a value that ends with its own CRC.
        castagnoli = ieee = 0
        for rows in self._database.batches(schema.KEY):
            data = join_rows(readable.select(rows))
            castagnoli = google_crc32c.extend(castagnoli, data)
            ieee = zlib.crc32(data, ieee)
            yield rows
        self._hash.update(b"%08x%08x" % (castagnoli, ieee))

    def _find_replaced(self, replaced: Sorter) -> None:
        """Add the keys of the rows that an unfinished compaction would delete."""
        end = self._first_uncompacted
        with Sorter(self._scratch) as by_user_key:
            for rows in self._database.batches(schema.KEY):
                by_user_key.add(RowBatch(sort_keys(rows, b""), rows.keys))
                if rows.keys[-1] >= end:
                    break
            changes = (pair for rows in by_user_key.batches() for pair in rows.pairs())
            found = (
                (row_key, b"")
                for (key, row_key), (next_key, next_row_key) in pairwise(changes)
                if next_row_key < end and is_same_user_key(key, next_key)
            )
            while pairs := list(islice(found, _BATCH_KEYS)):
                replaced.add(RowBatch.of(pairs))


class _ReadableRows:
    """Leaves out the compacted tombstones and the ``replaced`` row keys, which ascend."""

    def __init__(self, first_uncompacted: bytes, replaced: Iterator[bytes]) -> None:
        self._first_uncompacted = first_uncompacted
        self._replaced = replaced
        self._next_replaced = next(replaced, None)

    def select(self, rows: RowBatch) -> list[Slice]:
        """Return the readable parts of the next batch."""
        has_only_puts = len(rows.keys.data) == PUT_KEY_BYTES * len(rows)
        is_clean = has_only_puts and self._next_replaced is None
        gaps = []
        if not is_clean and rows.keys[0] < self._first_uncompacted:
            gaps = [n for n, key in enumerate(rows.keys.items()) if self._is_gone(key)]
        bounds = pairwise([-1, *gaps, len(rows)])
        return [(rows, gap + 1, stop) for gap, stop in bounds if gap + 1 < stop]

    def _is_gone(self, key: bytes) -> bool:
        if key == self._next_replaced:
            self._next_replaced = next(self._replaced, None)
            return True
        return key < self._first_uncompacted and len(key) != PUT_KEY_BYTES


def _keys(sorter: Sorter) -> Iterator[bytes]:
    for rows in sorter.batches():
        yield from rows.keys.items()
