"""Backs up a running store in etcd's file format, using a single read view.

Invariants:

1. The backup is a point-in-time copy; writes, flushes and compactions continue.
2. Only a few rows are held in memory and nothing is written locally, so a store
   whose disk is full can still be backed up.
3. Steps may run on any thread, one at a time. They pause regularly (``common.gil``).
4. All rows are verified before the first byte, so a damaged store yields no backup.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Iterator

from revstore.backup.bolt.writer import DatabaseWriter
from revstore.backup.file import DIGEST_BYTES, new_snapshot
from revstore.backup.schema import export_buckets
from revstore.common.gil import pause_if_due
from revstore.common.paths import AnyPath
from revstore.interfaces.backend import Snapshot
from revstore.state.mvcc.checked_view import checked_view, damaged
from revstore.state.mvcc.export_import import StoreView
from revstore.state.mvcc.scrub import check_view

STEP_BYTES = 256 * 1024
BATCHES_PER_STEP = 64
"""Number of row batches processed per step while verifying and sizing."""


class Backup:
    """Produces the bytes of a backup file; the caller must close ``snapshot``."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self.size_bytes = 0
        """File size without the checksum; set before the first non-empty chunk."""

    def steps(self) -> Iterator[bytes]:
        """Yield the file in chunks, each after a bounded amount of work.

        Empty chunks are yielded while the file size is being computed. The last chunk
        is the SHA-256 of everything before it.

        Raises:
            CorruptionError: a row is damaged or missing.
            StorageError: the backend failed.
        """
        view = checked_view(self._snapshot)
        for count, part in enumerate(check_view(view), 1):
            if part.findings:
                raise damaged(view, part.findings[0])
            pause_if_due()
            if count % BATCHES_PER_STEP == 0:
                yield b""
        database = DatabaseWriter(export_buckets(StoreView(view)))
        for count, _ in enumerate(database.measure()):
            pause_if_due()
            if count % BATCHES_PER_STEP == 0:
                yield b""
        self.size_bytes = database.size_bytes
        digest = hashlib.sha256()
        buffer = bytearray()
        for chunk in database.pieces():
            pause_if_due()
            buffer += chunk
            if len(buffer) >= STEP_BYTES:
                digest.update(buffer)
                yield bytes(buffer)
                buffer.clear()
        digest.update(buffer)
        yield bytes(buffer)
        yield digest.digest()


def save_steps(snapshot: Snapshot, path: AnyPath) -> Generator[int, None, None]:
    """Write a backup file; yield 0 after each step, and the file's size at the end.

    The file appears at ``path`` only once it is complete and durable.

    Raises:
        StorageError: the backend failed, or the file cannot be written.
    """
    backup = Backup(snapshot)
    spool = new_snapshot(path)
    try:
        for chunk in backup.steps():
            spool.write(chunk)
            yield 0
        spool.finish()
        spool.commit()
    finally:
        spool.discard()
    yield backup.size_bytes + DIGEST_BYTES
