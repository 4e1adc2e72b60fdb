"""Keeps the times of a member's recent entries across restarts; its log has none.

The file is not synced. An entry whose time is lost is marked as late, so a restore says
that its time is uncertain.
"""

from __future__ import annotations

import struct
import zlib
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from revstore.interfaces.listener import CommittedBatch, LogPosition
from revstore.interfaces.plugin_tools import native
from revstore_archive.backlog import UNKNOWN, Backlog

FILE = "archive.times"
SPARE_MARKS = 10_000
"""The file is rewritten once it has this many more than twice the marks that it needs."""

_MARK = struct.Struct("<QQQQq?")
_CHECKSUM = struct.Struct("<I")
_RECORD_BYTES = _MARK.size + _CHECKSUM.size


class Mark(NamedTuple):
    """Consecutive entries with one time. The term and revision are the last one's."""

    first: int
    last: int
    term: int
    revision: int
    time_us: int
    is_late: bool


class Journal:
    """``recall`` runs on the member's thread, and ``save`` on any."""

    def __init__(self, directory: Path | None, backlog: Backlog) -> None:
        self._path = directory and directory / FILE
        self._backlog = backlog
        self._lock = native.Lock()
        self._marks: list[Mark] = []
        with suppress(OSError):
            self._marks = list(_decode(self._path.read_bytes())) if self._path else []
        self._count = len(self._marks)
        self._saved_index = self._marks[-1].last if self._marks else 0

    def recall(self, batch: CommittedBatch) -> Iterator[CommittedBatch]:
        """Yield a batch in parts, with the times that an earlier process has saved."""
        marks, entries, done = self._marks, batch.entries, 0
        first = batch.end.index + 1 - len(entries)
        if marks and first > marks[-1].last:
            marks.clear()
        position = bisect_left(marks, first, key=lambda mark: mark.last)
        while done < len(entries) and position < len(marks):
            mark = marks[position]
            if mark.first > first + done:  # Only a later entry's time is known.
                mark = Mark(0, mark.first - 1, 0, UNKNOWN, mark.time_us, True)
            else:
                position += 1
            part = entries[done : mark.last + 1 - first]
            last, revision = part[-1], UNKNOWN
            if last.index == mark.last and mark.term:
                if last.term != mark.term:
                    break
                revision = mark.revision
            if last.index == batch.end.index:
                revision = batch.end.revision or revision
            end = LogPosition(last.index, last.term, revision)
            times_us = [mark.time_us] * len(part)
            yield CommittedBatch(part, times_us, end, len(part) * mark.is_late)
            done += len(part)
        if not done:
            yield batch
        elif done < len(entries):
            late = max(batch.late_count - done, 0)
            yield CommittedBatch(entries[done:], batch.times_us[done:], batch.end, late)

    def save(self) -> None:
        """Add the backlog's new entries to the file. A failure only loses times."""
        with self._lock, suppress(OSError):
            if (path := self._path) is None:
                return
            if self._backlog.end.index <= self._saved_index:
                return
            is_rewrite = self._count > 2 * self._backlog.batch_count + SPARE_MARKS
            batches = self._backlog.batches_after(
                0 if is_rewrite else self._saved_index
            )
            marks = [mark for batch in batches for mark in _marks_of(batch)]
            if is_rewrite:
                (partial := path.with_suffix(".new")).write_bytes(_encode(marks))
                partial.replace(path)
                self._count = 0
            else:
                marks = [mark for mark in marks if mark.last > self._saved_index]
                path.touch(0o600)
                with path.open("r+b") as file:
                    file.truncate(file.seek(self._count * _RECORD_BYTES))
                    file.write(_encode(marks))
            self._count += len(marks)
            self._saved_index = batches[-1].end.index if batches else self._saved_index

    def close(self) -> None:
        """Save once more, and stop, because the directory is about to be unlocked."""
        self.save()
        with self._lock:
            self._path = None


def _marks_of(batch: CommittedBatch) -> Iterator[Mark]:
    done = 0
    for time_us, run in groupby(batch.times_us):
        entries = batch.entries[done : done + len(list(run))]
        first, last = entries[0].index, entries[-1]
        revision = batch.end.revision if last.index == batch.end.index else UNKNOWN
        is_late = done < batch.late_count
        yield Mark(first, last.index, last.term, revision, time_us, is_late)
        done += len(entries)


def _encode(marks: list[Mark]) -> bytes:
    records = (_MARK.pack(*mark) for mark in marks)
    return b"".join(each + _CHECKSUM.pack(zlib.crc32(each)) for each in records)


def _decode(data: bytes) -> Iterator[Mark]:
    for start in range(0, len(data) - _RECORD_BYTES + 1, _RECORD_BYTES):
        record = data[start : start + _MARK.size]
        if zlib.crc32(record) != _CHECKSUM.unpack_from(data, start + _MARK.size)[0]:
            return
        yield Mark(*_MARK.unpack(record))
