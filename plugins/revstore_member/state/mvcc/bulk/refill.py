"""Replaces a backend's contents with sorted rows, for restores and snapshots.

Invariants:

1. Nothing else writes to the backend in the meantime.
2. META is deleted first and written last, so a backend that has a state row has all its
   rows. This also holds after a crash, because batches are persisted in order (B-07).
3. Each keyspace's keys ascend. So no row replaces another, the tallies need no reads,
   and the engine only appends.
"""

from __future__ import annotations

from operator import lt
from typing import TYPE_CHECKING

from revstore.common.kernels import Kernel
from revstore.common.steps import Steps
from revstore.errors import CorruptionError, FormatError
from revstore.interfaces.backend import Backend, Durability, Pair, WriteBatch
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.checksums import (
    CHECKSUM_BYTES,
    EMPTY,
    SIZED_KEYSPACES,
    Tally,
    checksums,
    encode_checksum,
    mask_of,
    seed_of,
)
from revstore_member.state.mvcc.rows.meta_row import (
    PLAIN_FORMAT,
    STATE_KEY,
    StoreState,
    encode_state,
)
from revstore_member.state.mvcc.tables import META, ROW_KEYSPACES

if TYPE_CHECKING:
    from revstore_member.state.mvcc.bulk import load_kernel


LOAD: Kernel[load_kernel.Code] = Kernel("revstore_member.state.mvcc.bulk", "load")
BATCH_BYTES = 4 << 20
"""Approximate size of one write."""
_ROW_OVERHEAD_BYTES = 64


class Refill:
    """Call ``clear``, then ``add``, then ``finish``. All raise StorageError."""

    def __init__(self, backend: Backend) -> None:
        self.backend = checked(backend)
        self._ordered = min(Durability.ORDERED, backend.capabilities.durability_max)
        self._parts: list[_StoredRows] = []
        self._batch_bytes = 0
        self._tallies: dict[str, Tally] = {}
        self._value_bytes = dict.fromkeys(SIZED_KEYSPACES, 0)
        self._floors: dict[str, bytes] = {}
        """By keyspace, the lowest key that may come next."""

    def clear(self) -> Steps[None]:
        """Delete all rows, with one write per step."""
        self.backend.begin_replace(self._ordered)
        yield
        for keyspace in ROW_KEYSPACES:
            batch = WriteBatch()
            batch.delete_range(keyspace, b"", None)
            self.backend.write(batch, self._ordered)
            yield

    def add(self, keyspace: str, rows: RowBatch) -> bool:
        """Add a keyspace's next rows; return True if that caused a write.

        Raises:
            CorruptionError: the keys do not ascend.
        """
        if not rows:
            return False
        has_suffix = not self.backend.capabilities.checksums
        floor = self._floors.get(keyspace, b"")
        part = _StoredRows(keyspace, rows, floor, has_suffix)
        self._floors[keyspace] = rows.keys[-1] + b"\0"
        old = self._tallies.get(keyspace, EMPTY)
        self._tallies[keyspace] = Tally(
            old.rows + len(rows), old.checksum_sum + part.checksum_sum
        )
        if keyspace in SIZED_KEYSPACES:
            self._value_bytes[keyspace] += len(rows.values.data)
        self._parts.append(part)
        self._batch_bytes += rows.size_bytes + _ROW_OVERHEAD_BYTES * len(rows)
        return self._batch_bytes >= BATCH_BYTES and self.flush()

    def flush(self) -> bool:
        """Write the rows that are still in memory; return False if there are none."""
        if not self._parts:
            return False
        self.backend.append(
            self._parts, self._tallies, self._value_bytes, self._ordered
        )
        self._parts = []
        self._batch_bytes = 0
        return True

    def finish(self, state: StoreState, durability: Durability) -> None:
        """Write the state row, as durably as asked if the backend supports that.

        Raises:
            FormatError: the rows have an older layout; see ``migrations.copies``.
        """
        if state.format < PLAIN_FORMAT:
            raise FormatError(f"rows in data format {state.format} need a conversion")
        self.flush()
        batch = WriteBatch()
        batch.put(META, STATE_KEY, encode_state(state))
        level = min(durability, self.backend.capabilities.durability_max)
        self.backend.write(batch, level)


class _StoredRows:
    """Rows as the engine stores them; see ``SortedRows``."""

    def __init__(
        self, keyspace: str, rows: RowBatch, floor: bytes, has_suffix: bool
    ) -> None:
        self.keyspace = keyspace
        self._rows = rows
        examined = _examine(keyspace, rows, floor)
        suffixes, self.checksum_sum, self.key_bytes_min, self.key_bytes_max = examined
        self._suffixes = suffixes if has_suffix else b""
        self.size_bytes = rows.size_bytes + len(self._suffixes)

    def pairs(self, prefix: bytes = b"") -> list[Pair]:
        """Return the rows, with a prefix before each key.

        Kernel: ``load_kernel.stored_pairs`` (tests/system/kernels/compare_load.py).
        """
        suffixes = self._suffixes
        if LOAD.code is not None:
            return LOAD.code.stored_pairs(self._rows, prefix, suffixes)
        starts = range(0, CHECKSUM_BYTES * len(self._rows), CHECKSUM_BYTES)
        return [
            (prefix + key, value + suffixes[start : start + CHECKSUM_BYTES])
            for (key, value), start in zip(self._rows.pairs(), starts, strict=True)
        ]


def _examine(
    keyspace: str, rows: RowBatch, floor: bytes
) -> tuple[bytes, int, int, int]:
    """Check that keys ascend from ``floor``.

    Returns the encoded checksums, their sum, and the least and the greatest key size.

    Kernel: ``load_kernel.examine`` (tests/system/kernels/compare_load.py).
    """
    if LOAD.code is not None:
        result = LOAD.code.examine(rows, floor, seed_of(keyspace), mask_of(keyspace))
        if not isinstance(result, str):
            return result
        LOAD.decline(result)
    pairs = rows.pairs()
    keys = [key for key, _ in pairs]
    if keys[0] < floor or not all(map(lt, keys, keys[1:])):
        raise CorruptionError(f"the rows of keyspace {keyspace!r} are out of order")
    sums = checksums(keyspace, pairs)
    encoded = b"".join(map(encode_checksum, sums))
    return encoded, sum(sums), min(map(len, keys)), max(map(len, keys))
