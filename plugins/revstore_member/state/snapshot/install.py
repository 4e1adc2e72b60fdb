"""Replaces a backend's contents with a snapshot.

Invariants:

1. Each step writes one bounded batch; nothing else may write to the backend in the
   meantime.
2. A backend with the snapshot's state row has all its rows; see ``mvcc.bulk.refill``.
3. The last batch is durable by the time the install finishes.
4. An interrupted installation restarts from scratch, regardless of what the backend
   contains. The snapshot must therefore stay on disk until the install completes.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, BinaryIO

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Backend, Durability
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, StoreState, decode_state
from revstore_member.state.mvcc.tables import META
from revstore_member.state.snapshot.reader import SnapshotReader, verify_snapshot

if TYPE_CHECKING:
    from revstore_member.state.mvcc.bulk.refill import Refill


class Installation:
    """Installs a snapshot step by step. Close it, even after an error."""

    def __init__(
        self, backend: Backend, file: BinaryIO, refill_type: type[Refill] | None = None
    ) -> None:
        """Verify the snapshot and take ownership of ``file``. Writes nothing.

        A stored snapshot may be of any release, and needs a ``ConvertingRefill``.

        Raises: the same errors as ``verify_snapshot`` and ``SnapshotReader``.
        """
        from revstore_member.state.mvcc.bulk.refill import (
            Refill,  # Not needed at startup.
        )

        self._file = file
        self._refill = (refill_type or Refill)(backend)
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
        refill = self._refill
        for _ in refill.clear():
            yield False
        meta_rows: dict[bytes, bytes] = {}
        for keyspace, rows in self._reader.batches():
            if keyspace == META:
                meta_rows.update(rows.pairs())
            elif refill.add(keyspace, rows):
                yield False
        state = self._check_rows(meta_rows)
        if refill.flush():
            yield False
        refill.finish(state, Durability.SYNC)

    def _check_rows(self, meta_rows: dict[bytes, bytes]) -> StoreState:
        rows_read = self._reader.rows
        if rows_read != self._expected_rows:
            raise CorruptionError(
                f"the snapshot has {rows_read} rows instead of {self._expected_rows}"
            )
        state = decode_state(meta_rows.get(STATE_KEY, b""))
        if state.applied_index != self.header.index:
            raise CorruptionError(
                f"the snapshot is for entry {self.header.index}, but its rows are at "
                f"entry {state.applied_index}"
            )
        return state
