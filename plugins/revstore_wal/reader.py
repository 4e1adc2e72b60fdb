"""Reads and verifies entries that are no longer in memory.

A read starts at a sample or where the previous read ended, so a sequential scan
decodes each record only once. Callers must hold the log's read lock.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

import msgspec

from revstore.types import Entry
from revstore_wal.decode import (
    Frame,
    FrameError,
    MalformedError,
    read_entry,
    read_frame,
)
from revstore_wal.encode import CRC, ENTRY
from revstore_wal.files import Files
from revstore_wal.index import Sample
from revstore_wal.segments import corruption_error

_CHUNK_BYTES = 256 * 1024


class _Cursor(NamedTuple):
    """Where the previous read ended; valid until the log's ``epoch`` changes."""

    epoch: int
    position: Sample


class _Window(msgspec.Struct):
    """A sliding read buffer over one file."""

    _files: Files
    _handle: int
    _path: Path
    _start: int
    _data: bytes = b""
    _offset: int = 0

    def next(self, crc: int) -> Frame:
        """Decode the next record, with offsets relative to the file."""
        while True:
            try:
                frame = read_frame(self._data, self._offset, len(self._data), crc)
            except FrameError as error:
                available = len(self._data) - self._offset
                is_incomplete = max(error.size, 8) > available
                if is_incomplete and self._grow(error.size - available):
                    continue
                offset = self._start + self._offset
                raise corruption_error(self._path, offset, error.reason) from None
            self._offset = frame.end
            return frame._replace(
                offset=frame.offset + self._start, end=frame.end + self._start
            )

    def _grow(self, size: int) -> bool:
        """Read at least ``size`` more bytes; return False at the end of the file."""
        remaining = self._data[self._offset :]
        self._start += self._offset
        self._offset = 0
        offset = self._start + len(remaining)
        available = self._files.size(self._handle) - offset
        if size > available or available <= 0:
            return False
        chunk = self._files.read(self._handle, max(_CHUNK_BYTES, size), offset)
        self._data = remaining + chunk
        return bool(chunk)


class Reader(msgspec.Struct):
    """Reads entries from segments, keeping one file open at a time."""

    _files: Files
    _directory: Path
    _handle: int | None = None
    _name: str = ""
    _cursor: _Cursor | None = None

    def read(
        self, name: str, sample: Sample, epoch: int, lo: int, hi: int, bytes_max: int
    ) -> list[Entry]:
        """Read entries lo <= index < hi from the file ``name``, all within one sample.

        Stops after the entry that exceeds ``bytes_max``; 0 means no limit.

        Raises:
            CorruptionError: the file does not contain these entries.
            OSError: the file cannot be read.
        """
        path = self._directory / name
        start = self._start_at(sample, epoch, lo)
        window = _Window(self._files, self._open(name), path, start.offset)
        crc = start.crc
        index = start.entry
        end = start.offset
        data_bytes = 0
        entries: list[Entry] = []
        while index < hi:
            frame = window.next(crc)
            if frame.kind == CRC and frame.crc != crc:
                raise corruption_error(path, frame.offset, "running checksum mismatch")
            if frame.kind == ENTRY:
                if index >= lo:
                    entries.append(self._entry(path, frame, index))
                    data_bytes += len(entries[-1].data)
                index += 1
            crc = frame.crc
            end = frame.end
            if bytes_max and data_bytes > bytes_max:
                break
        self._cursor = _Cursor(epoch, Sample(index, sample.segment, end, crc))
        return entries

    def _entry(self, path: Path, frame: Frame, index: int) -> Entry:
        try:
            entry = read_entry(frame.data)
        except MalformedError as error:
            raise corruption_error(path, frame.offset, str(error)) from None
        if entry.index != index:
            raise corruption_error(path, frame.offset, f"entry {index} is missing")
        return entry

    def _start_at(self, sample: Sample, epoch: int, lo: int) -> Sample:
        cursor = self._cursor
        if (
            cursor is not None
            and cursor.epoch == epoch
            and cursor.position.segment == sample.segment
            and sample.entry < cursor.position.entry <= lo
            and sample.offset < cursor.position.offset
        ):
            return cursor.position
        return sample

    def _open(self, name: str) -> int:
        if self._handle is not None and self._name == name:
            return self._handle
        self.close()
        self._handle = self._files.open(self._directory / name)
        self._name = name
        return self._handle

    def close(self) -> None:
        if self._handle is not None:
            handle, self._handle = self._handle, None
            self._cursor = None
            self._files.close(handle)
