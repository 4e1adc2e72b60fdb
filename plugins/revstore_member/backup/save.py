"""Backs up a running store in etcd's file format, using a single read view.

Invariants:

1. The backup is a point-in-time copy; writes, flushes and compactions continue.
2. Only a few rows are held in memory and nothing is written locally, so a store
   whose disk is full can still be backed up.
3. Steps may run on any thread, one at a time.
4. All rows are verified before the first byte. If they contradict each other, the file
   ends without its checksum. So a damaged store yields no backup.
"""

from __future__ import annotations

import hashlib
from collections.abc import Generator, Iterable, Iterator

from revstore.common.paths import AnyPath
from revstore.interfaces.backend import Snapshot
from revstore_member.backup.bolt.writer import BucketRows, DatabaseWriter
from revstore_member.backup.file import DIGEST_BYTES
from revstore_member.backup.new_file import new_snapshot
from revstore_member.backup.schema import KEY, system_buckets
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.checks.checked_view import CheckedView, checked_view
from revstore_member.state.mvcc.checks.scrub import verify_view
from revstore_member.state.mvcc.history.changes_reader import log_batches
from revstore_member.state.mvcc.tables import (
    CHANGES,
    CURRENT,
    REPLACED,
    SUPERSEDED,
    log_key,
)

STEP_BYTES = 256 * 1024
STEP_ROWS = 1024
"""On a cold disk each row costs a seek, and other work waits for the step."""
_LOG_KEY_BYTES_MAX = len(log_key(0, 0, True))
_TOMBSTONE_GROWTH_BYTES = 4
"""The most by which a tombstone exceeds its value in CHANGES; both contain the key."""


class Backup:
    """Produces the bytes of a backup file; the caller must close ``snapshot``."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self.size_bytes = 0
        """File size without the checksum; set before the first non-empty chunk."""

    def steps(self) -> Iterator[bytes]:
        """Yield the file in chunks, each after a bounded amount of work.

        Empty chunks are yielded while the rows are being verified. The last chunk
        is the SHA-256 of everything before it.

        Raises:
            CorruptionError: a row is damaged or missing.
            StorageError: the backend failed.
        """
        view = checked_view(self._snapshot)
        history = yield from _verify_history(view)
        system = system_buckets(StoreView(view))
        buckets = {name: BucketRows.of(pairs) for name, pairs in system.items()}
        database = DatabaseWriter({KEY: history, **buckets})
        self.size_bytes = database.size_bytes
        digest = hashlib.sha256()
        for chunk in _chunks(database.pieces()):
            digest.update(chunk)
            yield chunk
        yield digest.digest()


def _verify_history(view: CheckedView) -> Generator[bytes, None, BucketRows]:
    """Verify all rows in steps; return the history, with the bounds that they give.

    The exact size would take a second walk through the history, with its random reads.
    """
    changes = size = 0
    for keyspace, rows in verify_view(view):
        if keyspace in (CHANGES, SUPERSEDED):
            changes += len(rows)
        if keyspace in (CURRENT, REPLACED, CHANGES, SUPERSEDED):
            size += len(rows.values.data)
        yield b""
    size += changes * (_LOG_KEY_BYTES_MAX + _TOMBSTONE_GROWTH_BYTES)
    batches = log_batches(view, STEP_ROWS, STEP_BYTES)
    return BucketRows(batches, changes, size, _LOG_KEY_BYTES_MAX)


def _chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join pieces until they reach ``STEP_BYTES``."""
    pending: list[bytes] = []
    size = 0
    for piece in pieces:
        pending.append(piece)
        size += len(piece)
        if size >= STEP_BYTES:
            yield b"".join(pending)
            pending = []
            size = 0
    yield b"".join(pending)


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
