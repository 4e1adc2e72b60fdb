"""Reads a keyspace in batches, which need no Python object per row.

Invariants:

1. A batch owns its bytes, and its rows have passed the checks of ``checked_view``.
2. A batch ends with the row that reaches a limit, with or without the kernels.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate, chain, compress, pairwise, starmap
from typing import TypeVar

import google_crc32c
import msgspec

from revstore.common.gil import pause_if_due
from revstore.common.steps import Job, Steps
from revstore.interfaces.backend import Pair
from revstore_member.state.mvcc.checks.checked_view import CHECKS, CheckedView, damaged
from revstore_member.state.mvcc.checks.checksums import (
    EMPTY,
    Tally,
    checksums,
    mask_of,
    seed_of,
    size_of_values,
)
from revstore_member.state.mvcc.checks.findings import row_finding, tally_finding
from revstore_member.state.mvcc.tables import META

T = TypeVar("T")

BATCH_ROWS = 4096
BATCH_BYTES = 1 << 20
"""The default limits of a batch."""
JOB_S = 0.02
"""The longest that a job should take, since other jobs and a shutdown wait for it."""
_FIRST_JOB_ROWS = 64
_FIRST_LOOKUP_ROWS = 4
_UNCONFIRMED = -2
"""The kernel's code for a miss that only the view can confirm."""
_CHUNK_ROWS = 64
"""Rows that an engine returns at a time; about 100 MB with maximum-size values."""


class Column(msgspec.Struct, frozen=True, gc=False):
    """Byte strings in the layout of Arrow's binary arrays; see ``columns.pxd``."""

    offsets: bytes
    """Native 32-bit integers: 0, then the end of each item in ``data``."""
    data: bytes

    @classmethod
    def of(cls, items: Sequence[bytes]) -> Column:
        """Return the column of these items.

        Kernel: ``checks_kernel.pack`` (tests/system/kernels/compare_history.py).
        """
        if CHECKS.code is not None:
            return cls(*CHECKS.code.pack(items))
        offsets = array("i", accumulate(map(len, items), initial=0))
        return cls(offsets.tobytes(), b"".join(items))

    def __len__(self) -> int:
        return len(self._bounds()) - 1

    def __getitem__(self, index: int) -> bytes:
        bounds = self._bounds()
        return self.data[bounds[:-1][index] : bounds[1:][index]]

    def items(self) -> list[bytes]:
        data = self.data
        return [data[start:end] for start, end in pairwise(self._bounds())]

    def _bounds(self) -> memoryview:
        return memoryview(self.offsets).cast("i")


class RowBatch(msgspec.Struct, frozen=True, gc=False):
    """Consecutive rows, without their checksums."""

    keys: Column
    values: Column

    @classmethod
    def of(cls, pairs: Sequence[Pair]) -> RowBatch:
        keys = Column.of([key for key, _ in pairs])
        return cls(keys, Column.of([value for _, value in pairs]))

    def __len__(self) -> int:
        return len(self.keys)

    @property
    def size_bytes(self) -> int:
        return len(self.keys.data) + len(self.values.data)

    def pairs(self) -> list[Pair]:
        return list(zip(self.keys.items(), self.values.items(), strict=True))

    def extend_crc(self, crc: int) -> int:
        """Continue a CRC-32C with the key and the value of each row.

        Kernel: ``checks_kernel.extend_crc`` (tests/system/kernels/compare_history.py).
        """
        if CHECKS.code is not None:
            return CHECKS.code.extend_crc(self, crc)
        data = b"".join(chain.from_iterable(self.pairs()))
        return int(google_crc32c.extend(crc, data))


Scanned = tuple[RowBatch, bytes | None]
"""A batch, and the key to resume from if it has reached a limit."""


def read_batch(
    view: CheckedView,
    keyspace: str,
    lo: bytes,
    hi: bytes | None,
    rows: int,
    bytes_max: int = BATCH_BYTES,
) -> Scanned:
    """Return the first rows with lo <= key < hi. Raises: StorageError.

    Kernel: ``checks_kernel.read_batch`` (tests/system/kernels/compare_history.py).
    """
    if scanned := read_in_place(view, keyspace, lo, hi, rows, bytes_max):
        return scanned
    keys: list[bytes] = []
    values: list[bytes] = []
    size = 0
    parts = view.scan_range(keyspace, lo, hi, rows, min(rows, _CHUNK_ROWS))
    for more_keys, more_values in parts:
        keys += more_keys
        values += more_values
        size += _total_size(more_keys) + _total_size(more_values)
        if size >= bytes_max:
            # Drop the rows after the one that has reached the limit.
            while len(keys) > 1 and size - len(keys[-1]) - len(values[-1]) >= bytes_max:
                size -= len(keys.pop()) + len(values.pop())
            break
    return _with_resume(RowBatch(Column.of(keys), Column.of(values)), rows, bytes_max)


def _total_size(items: list[bytes]) -> int:
    """Return the sum of the lengths.

    Kernel: ``checks_kernel.total_size`` (tests/system/kernels/compare_history.py).
    """
    if CHECKS.code is not None:
        return CHECKS.code.total_size(items)
    return sum(map(len, items))


def read_in_place(
    view: CheckedView,
    keyspace: str,
    lo: bytes,
    hi: bytes | None,
    rows: int,
    bytes_max: int,
) -> Scanned | None:
    """Like ``read_batch``, from a mapped file and without the GIL; or return None.

    The checks of the pages also prove that a lookup finds each row.
    """
    if CHECKS.code is None or not view.has_trees:
        return None
    if not lo and view.get(keyspace, b"") is not None:
        return None  # The empty key is not in the tree.
    read = partial(CHECKS.code.read_batch, lo or b"\0", hi, rows, bytes_max)
    if columns := view.read_trees([keyspace], CHECKS, read):
        return _with_resume(RowBatch(*starmap(Column, columns)), rows, bytes_max)
    return None


def _with_resume(batch: RowBatch, rows: int, bytes_max: int) -> Scanned:
    is_full = len(batch) == rows or batch.size_bytes >= bytes_max
    return batch, batch.keys[-1] + b"\0" if is_full else None


def add_to_tally(tally: Tally, keyspace: str, batch: RowBatch) -> Tally:
    """Return a tally with a batch's rows added.

    Kernel: ``checks_kernel.sum_checksums`` (tests/system/kernels/compare_history.py).
    """
    if CHECKS.code is not None:
        added = CHECKS.code.sum_checksums(batch, seed_of(keyspace), mask_of(keyspace))
        return Tally(tally.rows + len(batch), tally.checksum_sum + added)
    return tally.plus(checksums(keyspace, batch.pairs()))


def find_checksums(
    view: CheckedView, keyspace: str, keys: Sequence[bytes]
) -> tuple[Sequence[bytes], list[int], int]:
    """Return those keys that have a row, the rows' checksums, and their values' size.

    Raises: StorageError.

    Kernel: ``checks_kernel.find_checksums`` (tests/system/kernels/compare_history.py).
    """
    present: list[bytes] = []
    sums: list[int] = []
    size = 0
    if CHECKS.code is not None and view.has_trees and keys:
        find = partial(CHECKS.code.find_checksums, Column.of(keys))
        if found := view.read_trees([keyspace], CHECKS, find):
            codes = array("q", found).tolist()
            size = codes.pop()
            if min(codes) >= 0:
                return keys, codes, size
            present = [key for key, code in zip(keys, codes, strict=True) if code >= 0]
            sums = [code for code in codes if code >= 0]
            keys = list(compress(keys, map(_UNCONFIRMED.__eq__, codes)))
    for stored in _look_up(view, keyspace, keys):
        pairs = [(key, row) for key, row in stored if row is not None]
        present += [key for key, _ in pairs]
        sums += checksums(keyspace, pairs)
        size += size_of_values(pairs)
    return present, sums, size


def read_rows(
    view: CheckedView, keyspace: str, keys: Sequence[bytes]
) -> Iterator[list[Pair]]:
    """Yield the rows with these keys, in chunks of about ``BATCH_BYTES``.

    Raises:
        CorruptionError: a row is damaged or missing.
        StorageError: the backend failed.
    """
    for stored in _look_up(view, keyspace, keys):
        pairs: list[Pair] = []
        for key, row in stored:
            if row is None:
                raise damaged(view, row_finding(keyspace, key, "the row is missing"))
            pairs.append((key, row))
        yield pairs


def _look_up(
    view: CheckedView, keyspace: str, keys: Sequence[bytes]
) -> Iterator[Iterable[tuple[bytes, bytes | None]]]:
    """Yield keys with their values, in chunks that follow the size of the last one."""
    count = _FIRST_LOOKUP_ROWS
    done = 0
    while part := keys[done : done + count]:
        rows = view.get_many(keyspace, part)
        yield zip(part, rows, strict=True)
        done += len(part)
        size = sum(map(len, filter(None, rows)))
        count = min(fitting_rows(len(part), size, BATCH_BYTES), 2 * count, _CHUNK_ROWS)
        pause_if_due()


class KeyspaceReader:
    """Reads a whole keyspace, and compares it with its tally at the end."""

    def __init__(self, view: CheckedView, keyspace: str) -> None:
        self._view = view
        self._keyspace = keyspace
        self._position: bytes | None = b""
        self._tally = EMPTY
        self._fitting_rows = BATCH_ROWS

    @property
    def is_done(self) -> bool:
        return self._position is None

    def read(self, rows: int, bytes_max: int = BATCH_BYTES) -> RowBatch:
        """Return the next batch, of which the last may be empty. Raises: StorageError."""
        view = self._view
        name = self._keyspace
        assert self._position is not None
        rows = min(rows, self._fitting_rows)
        batch, resume = read_batch(view, name, self._position, None, rows, bytes_max)
        self._position = resume
        self._fitting_rows = fitting_rows(len(batch), batch.size_bytes, bytes_max)
        self._tally = add_to_tally(self._tally, name, batch)
        expected = view.ledger.tally(name)
        if resume is None and name != META and self._tally != expected:
            raise damaged(view, tally_finding(name, self._tally, expected))
        return batch


def scan_batches(
    view: CheckedView,
    keyspace: str,
    rows: int = BATCH_ROWS,
    bytes_max: int = BATCH_BYTES,
) -> Iterator[RowBatch]:
    """Yield a whole keyspace in non-empty batches.

    Raises:
        CorruptionError: a row is damaged or, at the end, missing.
        StorageError: the backend failed.
    """
    reader = KeyspaceReader(view, keyspace)
    while not reader.is_done:
        if batch := reader.read(rows, bytes_max):
            yield batch


def fitting_rows(rows: int, size: int, bytes_max: int) -> int:
    """Estimate how many rows reach ``bytes_max``; any more would be read in vain."""
    return bytes_max * rows // size + 1 if size else BATCH_ROWS


class BatchJobs:
    """Reads batches off the loop, with as many rows as fit into ``JOB_S``.

    A row takes a microsecond from the page cache, and milliseconds from a disk.
    """

    def __init__(self, rows_max: int = BATCH_ROWS) -> None:
        self._rows_max = rows_max
        self._rows = min(_FIRST_JOB_ROWS, rows_max)

    def run(self, work: Callable[[int], T]) -> Steps[T]:
        """Return the result of ``work(rows)``."""
        job = Job(partial(work, self._rows))
        yield job
        rows = 2 * self._rows
        if 2 * job.seconds > JOB_S:
            rows = max(int(self._rows * JOB_S / job.seconds), _FIRST_JOB_ROWS)
        self._rows = min(rows, self._rows_max)
        return job.result()
