"""Detects that the engine of an ``EngineBackend`` has lost batches.

Batch n adds row n to a reserved keyspace, and deletes row n - 1. The first batch also
adds row 0, which stays. A whole store therefore has row 0 and one other:

- If its oldest batches are lost, row 0 is missing.
- If batches in the middle are lost, the row before them was never deleted.
- If its newest batches are lost, the witness file has a higher number.
"""

from __future__ import annotations

from pathlib import Path

from revstore.common.damage import damaged
from revstore.common.witness import decode_witness, encode_witness
from revstore.errors import FormatError
from revstore.interfaces._engine_files import LOSS_CAUSE, read_witness, write_witness
from revstore.interfaces.backend import KeyspaceBatch, Snapshot

CHAIN_KEYSPACE = "revstore_batches"


class BatchChain:
    """Numbers the batches of one store. Its methods raise OSError."""

    def __init__(self, directory: Path, key_bytes_max: int | None) -> None:
        self._directory = directory
        self._key_limit = key_bytes_max or 0
        self.last = 0
        """The number of the engine's newest batch."""
        self.witnessed = read_witness(directory)
        """The newest batch that was known to be durable when the store was opened."""

    def load(self, snapshot: Snapshot) -> None:
        """Find the last batch. Raises: CorruptionError, FormatError, StorageError."""
        keys = snapshot.scan_keys(CHAIN_KEYSPACE, b"", None, 3)
        if keys:
            first = decode_witness(snapshot.get(CHAIN_KEYSPACE, _key(0)) or b"")
            if first is None or len(keys) != 2:
                raise damaged(self._directory, f"lacks earlier writes: {LOSS_CAUSE}")
            if first[1] != self._key_limit:
                raise FormatError(
                    f"{self._directory} was written with key_bytes_max = "
                    f"{first[1] or None}; open it with a backend that has that limit"
                )
            self.last = int.from_bytes(keys[1])
        if self.last < self.witnessed:
            problem = f"ends at write {self.last} of {self.witnessed}: {LOSS_CAUSE}"
            raise damaged(self._directory, problem)

    def next_link(self) -> KeyspaceBatch:
        """Return the changes that the next batch makes to the reserved keyspace."""
        changes = KeyspaceBatch()
        if self.last:
            changes.deletes.append(_key(self.last))
        else:
            # The witness's checksum tells a damaged row from another key limit.
            changes.puts.append((_key(0), encode_witness(0, self._key_limit)))
        changes.puts.append((_key(self.last + 1), b""))
        return changes

    def record(self) -> None:
        """Write to the witness that the last batch is durable."""
        write_witness(self._directory, self.last)


def _key(number: int) -> bytes:
    return number.to_bytes(8)
