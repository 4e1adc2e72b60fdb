"""Sorts any number of rows in bounded memory, with an external merge sort.

Rows are collected up to ``RUN_BYTES``, sorted, and written to a temporary file: a run.
Reading merges the runs. The files have no names, so a crash leaves nothing behind, and
they shrink as they are read, so the rows never take their disk space twice.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import reduce
from itertools import chain
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING

from google_crc32c import extend

from revstore.common.closing import Closing
from revstore.common.kernels import Kernel
from revstore.errors import StorageError
from revstore.interfaces.backend import Pair
from revstore_member.state.mvcc.bulk.batches import Column, RowBatch

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer
    from revstore_member.state.mvcc.reads import sort_kernel


SORT: Kernel[sort_kernel.Code] = Kernel("revstore_member.state.mvcc.reads", "sort")
RUN_BYTES = 12 << 20
BATCH_ROWS = 2048
BATCH_BYTES = 256 << 10
MERGED_RUNS_MAX = 48
"""This many runs of one size become one run, since a merge holds a batch of each."""
_TRUNCATE_BYTES = 2 << 20
_ROW_OVERHEAD_BYTES = 64
"""Counted for each row: the sort's index in memory, or the offsets in a file."""
_ENCODED_GROWTH_MAX = 2
"""Layers add a few KiB to a batch (Y-04), and all but a run's last one are far larger."""


class Sorter(Closing):
    """Sorts rows as Python sorts pairs. Its methods raise StorageError."""

    def __init__(self, scratch: Path, layers: Layer | None = None) -> None:
        """``scratch`` is an existing directory for the temporary files."""
        self._scratch = scratch
        self._layers = layers
        self._unsorted: list[RowBatch] = []
        self._unsorted_bytes = 0
        self._runs: list[_Run] = []
        """Oldest first, so their levels never increase."""

    def add(self, rows: RowBatch) -> None:
        """Add rows in any order."""
        if not rows:
            return
        self._unsorted.append(rows)
        self._unsorted_bytes += rows.size_bytes + _ROW_OVERHEAD_BYTES * len(rows)
        if self._unsorted_bytes >= RUN_BYTES:
            self._spill()

    def batches(self) -> Iterator[RowBatch]:
        """Return all rows in order, in non-empty batches. Call it only once."""
        if not self._runs:
            return self._take_sorted()
        return _merge([self._take_sorted(), *(run.read() for run in self._runs)])

    def close(self) -> None:
        """Delete the files; idempotent."""
        for run in self._runs:
            run.close()

    def _take_sorted(self) -> Iterator[RowBatch]:
        unsorted, self._unsorted = self._unsorted, []
        self._unsorted_bytes = 0
        return _sort(unsorted)

    def _spill(self) -> None:
        self._new_run(self._unsorted_bytes, 0).write(self._take_sorted())
        while len(newest := self._runs[-MERGED_RUNS_MAX:]) == MERGED_RUNS_MAX:
            if newest[0].level != newest[-1].level:
                break
            size = sum(run.bytes_max for run in newest)
            merged = self._new_run(size, newest[0].level + 1)
            merged.write(_merge([run.read() for run in newest]))
            self._runs = [run for run in self._runs if run not in newest]

    def _new_run(self, bytes_max: int, level: int) -> _Run:
        self._runs.append(_Run(self._scratch, self._layers, bytes_max, level))
        return self._runs[-1]


class _Run:
    """Sorted batches in a file, stored backward so that reading can truncate it."""

    def __init__(
        self, scratch: Path, layers: Layer | None, bytes_max: int, level: int
    ) -> None:
        self.bytes_max = bytes_max
        self._layers = layers
        self._end = bytes_max if layers is None else _ENCODED_GROWTH_MAX * bytes_max
        """The position behind the first batch. Space that is not used stays a hole."""
        self.level = level
        """The number of merges that the rows have been through."""
        self._scratch = scratch
        self._batches: list[tuple[int, list[int], int]] = []
        """Each batch's position, the sizes of its buffers, and their CRC."""
        with self._storage_errors():
            self._file = TemporaryFile(dir=scratch)  # noqa: SIM115 - see close

    def write(self, batches: Iterable[RowBatch]) -> None:
        position = self._end
        for rows in batches:
            keys, values = rows.keys, rows.values
            buffers = [keys.offsets, keys.data, values.offsets, values.data]
            if self._layers is not None:
                place = b"run %d" % len(self._batches)
                buffers[-1] = self._layers.encode(bytes(values.data), place)
            sizes = list(map(len, buffers))
            position -= sum(sizes)
            self._batches.append((position, sizes, reduce(extend, buffers, 0)))
            with self._storage_errors():
                self._file.seek(position)
                self._file.writelines(buffers)
                self._file.flush()

    def read(self) -> Iterator[RowBatch]:
        """Yield the batches, and close the file."""
        end = self._end
        for number, (position, sizes, crc) in enumerate(self._batches):
            with self._storage_errors():
                self._file.seek(position)
                buffers = [self._file.read(size) for size in sizes]
                if end - position >= _TRUNCATE_BYTES:
                    end = self._file.truncate(position)
            # The rows get their checksums only later, which would hide this damage.
            if reduce(extend, buffers, 0) != crc:
                raise StorageError(
                    f"a temporary file in {self._scratch} was damaged; check the disk"
                )
            if self._layers is not None:
                buffers[-1] = self._layers.decode(buffers[-1], b"run %d" % number)
            yield RowBatch(Column(*buffers[:2]), Column(*buffers[2:]))
        self.close()

    def close(self) -> None:
        with suppress(OSError):  # Closing repeats the error of a failed write.
            self._file.close()

    @contextmanager
    def _storage_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            raise StorageError(
                f"the rows cannot be sorted in {self._scratch}: {exc}"
            ) from exc


def _sort(batches: list[RowBatch]) -> Iterator[RowBatch]:
    """Sort rows in memory.

    Kernel: ``sort_kernel.Sort`` (tests/system/kernels/compare_load.py).
    """
    if SORT.code is not None:
        return iter(SORT.code.Sort(batches, BATCH_ROWS, BATCH_BYTES).next_batch, None)
    return _pack(sorted(_unpack(batches)))


def _merge(runs: list[Iterator[RowBatch]]) -> Iterator[RowBatch]:
    """Merge sorted runs.

    Kernel: ``sort_kernel.Merge`` (tests/system/kernels/compare_load.py).
    """
    if SORT.code is not None:
        return iter(SORT.code.Merge(runs, BATCH_ROWS, BATCH_BYTES).next_batch, None)
    return _pack(heapq.merge(*map(_unpack, runs)))


def _unpack(batches: Iterable[RowBatch]) -> Iterator[Pair]:
    return chain.from_iterable(map(RowBatch.pairs, batches))


def _pack(pairs: Iterable[Pair]) -> Iterator[RowBatch]:
    """Yield batches that end with the row that reaches a limit."""
    batch: list[Pair] = []
    size = 0
    for pair in pairs:
        batch.append(pair)
        size += len(pair[0]) + len(pair[1])
        if len(batch) == BATCH_ROWS or size >= BATCH_BYTES:
            yield RowBatch.of(batch)
            batch = []
            size = 0
    if batch:
        yield RowBatch.of(batch)
