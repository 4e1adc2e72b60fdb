"""Keeps the commit times of a member's recent entries across restarts.

A restore to a time needs the time of each entry, and Raft's log stores none. So the
times of the *backlog*, the entries in memory that may still need uploading, go to a
local file. It is a series of ``TimeRecord``s of a fixed size, each with a CRC-32.

The file is not synced, and errors are ignored. An entry whose time is lost gets a later
one and is marked as *late*: it may have been committed before its recorded time. A
restore that stops at such an entry warns about it.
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
"""The file is rewritten once it has twice the records that it needs, plus this many."""

_MODE = 0o600
_UNKNOWN_TERM = 0
"""The term of a *placeholder*, a made-up record for entries that the file omits."""
_FIELDS = struct.Struct("<QQQQq?")
_CHECKSUM = struct.Struct("<I")
_RECORD_BYTES = _FIELDS.size + _CHECKSUM.size


class TimeRecord(NamedTuple):
    """The time of the entries with the indexes ``first`` to ``last``.

    The term and revision are those of entry ``last``.
    """

    first: int
    last: int
    term: int
    revision: int
    time_us: int
    is_late: bool


class CommitTimes:
    """Saves the times of the backlog's entries, and restores them after a restart.

    ``with_saved_times`` runs on the member's thread, and ``save`` on any.
    """

    def __init__(self, directory: Path | None, backlog: Backlog) -> None:
        self._path = directory and directory / FILE
        self._backlog = backlog
        self._lock = native.Lock()
        self._records: list[TimeRecord] = []
        """The records that the file had when this process started."""
        with suppress(OSError):
            self._records = list(_decode(self._path.read_bytes())) if self._path else []
        self._count = len(self._records)
        """The number of valid records in the file."""
        self._saved_index = self._records[-1].last if self._records else 0

    def with_saved_times(self, batch: CommittedBatch) -> Iterator[CommittedBatch]:
        """Yield a batch's entries, with the times that an earlier process has saved.

        After a restart, entries come from the log again, without their times and
        revisions. The records supply both. Say that the batch has the entries 1 to 9,
        and the file has records for 1 to 4 and for 5 to 7. This yields three batches: 1
        to 4 and 5 to 7 with their saved times, and 8 to 9 as they came. One would not
        do, because a batch holds only the revision of its last entry.
        """
        records, entries = self._records, batch.entries
        first = batch.end.index + 1 - len(entries)
        if records and first > records[-1].last:
            records.clear()  # The member is past all that the earlier process saw.
        done = 0  # The number of entries that have been yielded.
        for record in _records_from(records, first):
            covered = entries[done : record.last + 1 - first]
            if not covered:
                break  # The batch has ended.
            last, revision = covered[-1], UNKNOWN_REVISION
            # A record's term and revision are those of its last entry. They are of no
            # use if the batch ends before that entry, or in a placeholder.
            if last.index == record.last and record.term != _UNKNOWN_TERM:
                if last.term != record.term:
                    break  # The record is for another entry that had this index.
                revision = record.revision
            if last.index == batch.end.index and batch.end.revision != UNKNOWN_REVISION:
                revision = batch.end.revision
            end = LogPosition(last.index, last.term, revision)
            times_us = [record.time_us] * len(covered)
            late_count = len(covered) if record.is_late else 0
            yield CommittedBatch(covered, times_us, end, late_count)
            done += len(covered)
        # The remaining entries keep the times that they came with.
        if not done:
            yield batch
        elif done < len(entries):
            late = max(batch.late_count - done, 0)
            yield CommittedBatch(entries[done:], batch.times_us[done:], batch.end, late)

    def save(self) -> None:
        """Add the backlog's new entries to the file. A failure only loses times."""
        with self._lock, suppress(OSError):
            if self._path is None or self._backlog.end.index <= self._saved_index:
                return
            is_bloated = self._count > 2 * self._backlog.batch_count + SPARE_RECORDS
            after = 0 if is_bloated else self._saved_index
            batches = self._backlog.batches_after(after)
            records = [record for batch in batches for record in _records_of(batch)]
            if is_bloated:
                self._rewrite(self._path, records)
            else:
                self._append(self._path, [r for r in records if r.last > after])
            if batches:
                self._saved_index = batches[-1].end.index

    def _rewrite(self, path: Path, records: list[TimeRecord]) -> None:
        partial = path.with_suffix(".new")
        partial.unlink(missing_ok=True)  # One left by a crash may have another mode.
        partial.touch(_MODE)
        partial.write_bytes(_encode(records))
        partial.replace(path)
        self._count = len(records)

    def _append(self, path: Path, records: list[TimeRecord]) -> None:
        path.touch(_MODE)
        with path.open("r+b") as file:
            # Cut off whatever a crash has left after the last valid record.
            file.truncate(file.seek(self._count * _RECORD_BYTES))
            file.write(_encode(records))
        self._count += len(records)

    def close(self) -> None:
        """Save once more, and stop, because the directory is about to be unlocked."""
        self.save()
        with self._lock:
            self._path = None


def _records_from(records: list[TimeRecord], index: int) -> Iterator[TimeRecord]:
    """Yield the records from entry ``index`` on, and placeholders between them."""
    start = bisect_left(records, index, key=lambda record: record.last)
    for position in range(start, len(records)):
        record = records[position]
        if record.first > index:
            # These entries have no record. The next time is an upper bound for them.
            yield TimeRecord(
                first=index,
                last=record.first - 1,
                term=_UNKNOWN_TERM,
                revision=UNKNOWN_REVISION,
                time_us=record.time_us,
                is_late=True,
            )
        yield record
        index = record.last + 1


def _records_of(batch: CommittedBatch) -> Iterator[TimeRecord]:
    """Yield one record for each run of entries with the same time."""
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
    packed = (_FIELDS.pack(*record) for record in records)
    return b"".join(each + _CHECKSUM.pack(zlib.crc32(each)) for each in packed)


def _decode(data: bytes) -> Iterator[TimeRecord]:
    """Yield the records up to the first torn or damaged one."""
    for start in range(0, len(data) - _RECORD_BYTES + 1, _RECORD_BYTES):
        record = data[start : start + _FIELDS.size]
        if zlib.crc32(record) != _CHECKSUM.unpack_from(data, start + _FIELDS.size)[0]:
            return
        yield TimeRecord(*_FIELDS.unpack(record))
