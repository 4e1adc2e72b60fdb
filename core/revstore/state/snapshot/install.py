"""Replaces a backend's contents with a snapshot.

Invariants:

1. Each step writes one bounded batch; nothing else may write to the backend in the
   meantime.
2. META is deleted first and written last, so an interrupted install leaves no state
   row, and the presence of the snapshot's state row implies a complete install. This
   also holds after a crash, because batches are persisted in order (B-07).
3. The last batch is durable by the time the install finishes.
4. An interrupted installation restarts from scratch, regardless of what the backend
   contains. The snapshot must therefore stay on disk until the install completes.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import BinaryIO

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability, WriteBatch
from revstore.state.mvcc.checked import checked
from revstore.state.mvcc.meta_row import (
    PLAIN_FORMAT,
    STATE_KEY,
    StoreState,
    decode_state,
)
from revstore.state.mvcc.tables import KEYSPACES, META
from revstore.state.snapshot.reader import SnapshotReader, verify_snapshot

BATCH_BYTES = 4 << 20
"""Approximate size of one batch."""


class Installation:
    """Installs a snapshot step by step. Close it, even after an error."""

    def __init__(self, backend: Backend, file: BinaryIO) -> None:
        """Verify the snapshot and take ownership of ``file``. Writes nothing.

        Raises: the same errors as ``verify_snapshot`` and ``SnapshotReader``.
        """
        self._file = file
        self._backend = checked(backend)
        level = backend.capabilities.durability_max
        self._ordered = min(Durability.ORDERED, level)
        self._sync = min(Durability.SYNC, level)
        try:
            self._expected_rows = verify_snapshot(file)
            self._reader = SnapshotReader(file)
        except BaseException:
            file.close()
            raise
        self.header = self._reader.header
        self._steps = self._run()

    def step(self) -> bool:
        """Write one batch and return whether it was the last. Raises: StorageError."""
        return next(self._steps, True)

    def close(self) -> None:
        """Close the file."""
        self._steps.close()
        self._reader.close()
        self._file.close()

    def _run(self) -> Generator[bool, None, None]:
        """Yield False after each batch but the last."""
        backend = self._backend
        backend.begin_replace(self._ordered)
        yield False
        for keyspace in (name for name in KEYSPACES if name != META):
            batch = WriteBatch()
            batch.delete_range(keyspace, b"", None)
            backend.write(batch, self._ordered)
            yield False
        final_batch = WriteBatch()
        batch, size = WriteBatch(), 0
        for keyspace, pairs in self._reader.batches():
            if keyspace == META:
                final_batch.keyspace(META).puts.extend(pairs)
                continue
            batch.keyspace(keyspace).puts.extend(pairs)
            size += self._reader.batch_bytes
            if size >= BATCH_BYTES:
                backend.write(batch, self._ordered)
                batch, size = WriteBatch(), 0
                yield False
        state = self._check_rows(final_batch)
        if batch.keyspaces:
            backend.write(batch, self._ordered)
            yield False
        if state.format < PLAIN_FORMAT:
            # The sender is running an older version of revstore.
            from revstore.state.mvcc.upgrade import convert_format_1

            convert_format_1(backend, state)
        else:
            backend.write(final_batch, self._sync)

    def _check_rows(self, final_batch: WriteBatch) -> StoreState:
        rows_read = self._reader.rows
        if rows_read != self._expected_rows:
            raise CorruptionError(
                f"the snapshot has {rows_read} rows instead of {self._expected_rows}"
            )
        rows = dict(final_batch.keyspace(META).puts)
        state = decode_state(rows.get(STATE_KEY, b""))
        if state.applied_index != self.header.index:
            raise CorruptionError(
                f"the snapshot is for entry {self.header.index}, but its rows are at "
                f"entry {state.applied_index}"
            )
        return state
