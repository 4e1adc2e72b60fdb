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
from revstore_archive.backlog import UNKNOWN_REVISION, Backlog

FILE = "archive.times"
SPARE_RECORDS = 10_000
"""The file is rewritten once it has this many more than twice the records that it needs."""

_FIELDS = struct.Struct("<QQQQq?")
_CHECKSUM = struct.Struct("<I")
_RECORD_BYTES = _FIELDS.size + _CHECKSUM.size


class TimeRecord(NamedTuple):
    """Consecutive entries with one time. The term and revision are the last one's."""

    first: int
    last: int
    term: int
    revision: int
    time_us: int
    is_late: bool


class CommitTimes:
    """``recall`` runs on the member's thread, and ``save`` on any."""

    def __init__(self, directory: Path | None, backlog: Backlog) -> None:
        self._path = directory and directory / FILE
        self._backlog = backlog
        self._lock = native.Lock()
        self._records: list[TimeRecord] = []
        with suppress(OSError):
            self._records = list(_decode(self._path.read_bytes())) if self._path else []
        self._count = len(self._records)
        self._saved_index = self._records[-1].last if self._records else 0

    def restore_times(self, batch: CommittedBatch) -> Iterator[CommittedBatch]:
        """Yield a batch in parts, with the times that an earlier process has saved."""
        records, entries, done = self._records, batch.entries, 0
        first = batch.end.index + 1 - len(entries)
        if records and first > records[-1].last:
            records.clear()
        position = bisect_left(records, first, key=lambda record: record.last)
        while done < len(entries) and position < len(records):
            record = records[position]
            if record.first > first + done:  # Only a later entry's time is known.
                record = TimeRecord(
                    0, record.first - 1, 0, UNKNOWN_REVISION, record.time_us, True
                )
            else:
                position += 1
            part = entries[done : record.last + 1 - first]
            last, revision = part[-1], UNKNOWN_REVISION
            if last.index == record.last and record.term:
                if last.term != record.term:
                    break
                revision = record.revision
            if last.index == batch.end.index:
                revision = batch.end.revision or revision
            end = LogPosition(last.index, last.term, revision)
            times_us = [record.time_us] * len(part)
            yield CommittedBatch(part, times_us, end, len(part) * record.is_late)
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
            is_rewrite = self._count > 2 * self._backlog.batch_count + SPARE_RECORDS
            batches = self._backlog.batches_after(
                0 if is_rewrite else self._saved_index
            )
            records = [record for batch in batches for record in _records_of(batch)]
            if is_rewrite:
                (partial := path.with_suffix(".new")).write_bytes(_encode(records))
                partial.replace(path)
                self._count = 0
            else:
                records = [
                    record for record in records if record.last > self._saved_index
                ]
                path.touch(0o600)
                with path.open("r+b") as file:
                    file.truncate(file.seek(self._count * _RECORD_BYTES))
                    file.write(_encode(records))
            self._count += len(records)
            self._saved_index = batches[-1].end.index if batches else self._saved_index

    def close(self) -> None:
        """Save once more, and stop, because the directory is about to be unlocked."""
        self.save()
        with self._lock:
            self._path = None


def _records_of(batch: CommittedBatch) -> Iterator[TimeRecord]:
    done = 0
    for time_us, run in groupby(batch.times_us):
        entries = batch.entries[done : done + len(list(run))]
        first, last = entries[0].index, entries[-1]
        revision = (
            batch.end.revision if last.index == batch.end.index else UNKNOWN_REVISION
        )
        is_late = done < batch.late_count
        yield TimeRecord(first, last.index, last.term, revision, time_us, is_late)
        done += len(entries)


def _encode(records: list[TimeRecord]) -> bytes:
    records = (_FIELDS.pack(*record) for record in records)
    return b"".join(each + _CHECKSUM.pack(zlib.crc32(each)) for each in records)


def _decode(data: bytes) -> Iterator[TimeRecord]:
    for start in range(0, len(data) - _RECORD_BYTES + 1, _RECORD_BYTES):
        record = data[start : start + _FIELDS.size]
        if zlib.crc32(record) != _CHECKSUM.unpack_from(data, start + _FIELDS.size)[0]:
            return
        yield TimeRecord(*_FIELDS.unpack(record))
