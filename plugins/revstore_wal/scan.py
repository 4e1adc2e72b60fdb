"""Scans the log on open and detects a torn write at the end.

Invariants:

1. Only the last file is truncated, and only if the removed data cannot have been
   durable. A batch of records is applied completely or not at all.
2. Each batch starts with a header that gives its length, and is written only after the
   previous batch is durable. An invalid batch must therefore have been durable if it is
   not the last one, or if a later header records it as synced. That indicates
   corruption, so we raise CorruptionError and truncate nothing.
3. Files are zero-filled in advance, so a torn write leaves at least one 512-byte sector
   of zeros. An invalid record without such a sector is corrupt.
4. Other records (file preambles, unsynced hard states, and anything written by etcd)
   are checked one by one, as in etcd.
5. A torn write never shrinks a preallocated file, and never affects data that the
   witness records as durable.
"""

from __future__ import annotations

from contextlib import suppress
from io import BytesIO
from pathlib import Path

import msgspec

from revstore.errors import CorruptionError
from revstore.interfaces.wal import WalRecovery
from revstore.types import Entry, HardState
from revstore_wal.decode import (
    BatchHeader,
    Frame,
    FrameError,
    MalformedError,
    read_batch_header,
    read_entry,
    read_entry_fast,
    read_frame,
    read_snapshot,
    read_state,
)
from revstore_wal.encode import CRC, ENTRY, METADATA, SNAPSHOT, STATE
from revstore_wal.files import Files
from revstore_wal.index import LogIndex, Sample
from revstore_wal.options import SegmentOptions
from revstore_wal.segments import Segment, Witness, corruption_error

SECTOR_BYTES = 512
_ZERO_BLOCK_BYTES = 1 << 16
_HEADER_START = b"\x08\x04\x10"


class Scanner(msgspec.Struct):
    """Reads a log's segments in order and fills a ``LogIndex``."""

    _files: Files
    _directory: Path
    _index: LogIndex
    _options: SegmentOptions
    _witness: Witness | None
    metadata: bytes | None = None
    hard_state: HardState = msgspec.field(default_factory=HardState)
    crc: int | None = None
    synced: int = 0
    """Durable length of the current file. Later data may only be in the page cache."""
    content_end: int = 0
    """Offset after the current file's last non-zero byte."""
    _segment: Segment = Segment(0, 0)
    _sampled_at: int | None = None
    _data: bytes = b""
    _batch_end: int | None = None
    _batch_crc: int = 0
    _has_headers: bool = False

    def run(self, segments: list[Segment]) -> int:
        """Read all files; return the end of the valid records in the last one.

        Raises:
            CorruptionError: the log is corrupt.
            OSError: a file cannot be read.
        """
        offset = 0
        self._index.reset(max(segments[0].first, 1))
        for segment in segments:
            offset = self._read_segment(segment, segment is segments[-1])
        if (
            self._witness is not None
            and (self._segment.sequence, offset) < self._witness
        ):
            raise self._corrupt(
                offset,
                f"it was durable up to offset {self._witness[1]}, so it has been cut "
                "short, overwritten or replaced by an older copy",
            )
        self._finish_snapshot()
        if self.metadata is None or self.crc is None:
            raise self._corrupt(0, "the file has no metadata")
        return offset

    def recovery(self, end: int) -> WalRecovery:
        """Return the recovered state, given the result of ``run``."""
        assert self.metadata is not None
        return WalRecovery(
            metadata=self.metadata,
            hard_state=self.hard_state,
            snapshot=self._index.snapshot,
            first_index=self._index.first,
            last_index=self._index.last,
            truncated_bytes=max(self.content_end - end, 0),
        )

    def _path(self) -> Path:
        return self._directory / self._segment.name

    def _corrupt(self, offset: int, reason: str) -> CorruptionError:
        return corruption_error(self._path(), offset, reason)

    def _read_segment(self, segment: Segment, is_last: bool) -> int:
        """Read one file; return the offset after its valid records."""
        self._segment = segment
        self._sampled_at = None
        self._has_headers = False
        self.synced = 0
        handle = self._files.open(self._path())
        try:
            self._data, self.content_end = _read_sparsely(self._files, handle)
        finally:
            self._files.close(handle)
        offset = self._check_preamble()
        while offset < self.content_end:
            try:
                offset = self._read_next(offset)
            except FrameError as error:
                if is_last and self._is_torn(error, offset):
                    return offset
                raise self._corrupt(error.offset, error.reason) from None
        return offset

    def _check_preamble(self) -> int:
        """Check the checksum and metadata records at the start of a file.

        A file gets its final name only after its preamble is durable, so an invalid
        preamble indicates corruption.
        """
        try:
            frame = read_frame(self._data, 0, len(self._data), 0)
            if frame.kind != CRC:
                raise FrameError(
                    0, frame.end, "the file does not start with a checksum"
                )
            # Checksums do not cover the record type, so check it explicitly.
            metadata_frame = read_frame(
                self._data, frame.end, len(self._data), frame.crc
            )
            if metadata_frame.kind != METADATA:
                raise FrameError(frame.end, 0, "the metadata record is missing")
        except FrameError as error:
            raise self._corrupt(error.offset, error.reason) from None
        if self.crc is not None and frame.crc != self.crc:
            raise self._corrupt(0, "checksum does not match the previous file")
        self.crc = frame.crc
        return frame.end

    def _read_next(self, offset: int) -> int:
        """Apply the record or batch at ``offset`` atomically; return its end."""
        crc = self.crc or 0
        self._batch_end = None
        frame = read_frame(self._data, offset, len(self._data), crc)
        if frame.kind != CRC:
            self._apply(frame, crc, in_batch=False)
            self.crc = frame.crc
            return frame.end
        if frame.crc != crc:
            size = frame.end - offset
            raise FrameError(offset, size, "running checksum mismatch")
        header = read_batch_header(frame)
        if header is None:
            return frame.end
        self._has_headers = True
        end = self._batch_end = frame.end + header.length
        for position, previous, record in self._read_batch(frame.end, end, crc):
            if isinstance(record, Entry):
                self._apply_entry(record, position, previous)
            else:
                self._apply(record, previous, in_batch=True)
        self.crc = self._batch_crc
        self.synced = header.synced
        return end

    def _read_batch(
        self, position: int, end: int, crc: int
    ) -> list[tuple[int, int, Entry | Frame]]:
        """Return a batch's records, each with its offset and preceding checksum."""
        data = self._data
        if end > len(data):
            raise FrameError(position, end - position, "the batch is truncated")
        records: list[tuple[int, int, Entry | Frame]] = []
        while position < end:
            entry_record = read_entry_fast(data, position, end, crc)
            if entry_record is not None:
                records.append((position, crc, entry_record[2]))
                position, crc, _ = entry_record
                continue
            frame = read_frame(data, position, end, crc)
            if frame.kind == CRC:
                raise FrameError(position, 0, "nested batch")
            records.append((position, crc, frame))
            position, crc = frame.end, frame.crc
        self._batch_crc = crc
        return records

    def _apply(self, frame: Frame, crc: int, in_batch: bool) -> None:
        try:
            if frame.kind == ENTRY:
                self._apply_entry(read_entry(frame.data), frame.offset, crc)
            elif frame.kind == STATE:
                self._apply_state(frame)
            elif frame.kind == SNAPSHOT:
                self._apply_snapshot(frame, in_batch)
            elif frame.kind == METADATA:
                if self.metadata not in (None, frame.data):
                    raise MalformedError(
                        "the metadata differs from the previous file's"
                    )
                self.metadata = frame.data
            else:
                raise MalformedError(f"unknown record type {frame.kind}")
        except MalformedError as error:
            raise self._corrupt(frame.offset, str(error)) from None

    def _apply_entry(self, entry: Entry, offset: int, crc: int) -> None:
        index = self._index
        is_next = entry.index == index.last + 1
        if not is_next:
            self._handle_gap(entry.index, offset)
        if (
            not is_next
            or self._sampled_at is None
            or offset - self._sampled_at >= self._options.sample_bytes
        ):
            index.add_sample(Sample(entry.index, self._segment.sequence, offset, crc))
            self._sampled_at = offset
        if is_next:
            index.append_one(entry)
        else:
            index.append((entry,), ((entry.index, entry.term),), len(entry.data))
        if index.needs_trim():
            index.trim(entry.index + 1)

    def _handle_gap(self, entry_index: int, offset: int) -> None:
        """Handle an entry that replaces others, or follows a snapshot marker."""
        index = self._index
        if entry_index == index.snapshot.index + 1 > index.last:
            index.clear_samples()
            index.reset(entry_index)
        elif not 0 < entry_index <= index.last + 1:
            reason = f"entry {entry_index} leaves a gap after {index.last}"
            raise self._corrupt(offset, reason)

    def _apply_state(self, frame: Frame) -> None:
        state = read_state(frame.data)
        previous = self.hard_state
        if state.term < previous.term or state.commit < previous.commit:
            raise MalformedError("the term or commit index went backwards")
        self.hard_state = state

    def _apply_snapshot(self, frame: Frame, in_batch: bool) -> None:
        """Apply a snapshot marker.

        A marker outside of a batch is a copy in a file preamble, or was written by
        etcd. Whether it resets the log depends on the next entry or, if there is none,
        on where the log ends.
        """
        meta = read_snapshot(frame.data)
        if in_batch:
            if self._index.mark_snapshot(meta):
                self._index.clear_samples()
                self._sampled_at = None
        elif meta.index >= self._index.snapshot.index:
            self._index.snapshot = meta

    def _finish_snapshot(self) -> None:
        """Ensure that there is no gap between the snapshot marker and the log."""
        index = self._index
        marker = index.snapshot.index
        if marker > index.last:
            index.clear_samples()
            index.reset(marker + 1)
        elif index.first > marker + 1:
            raise self._corrupt(
                0, f"entries {marker + 1} to {index.first - 1} are missing"
            )

    def _is_torn(self, error: FrameError, start: int) -> bool:
        """Return True if the invalid data may be a torn write."""
        size = len(self._data)
        runs_past_eof = error.offset + max(error.size, 8) > size
        if runs_past_eof and self._has_headers and size < self._options.segment_bytes:
            return False  # Invariant 5.
        if self._batch_end is not None:
            end = self._batch_end
            if self.content_end > end:
                return False
        elif self._was_durable(start):
            return False
        else:
            end = size
        if error.size == 0 and error.offset + 8 <= size:
            return self._is_zero(error.offset, _sector_end(error.offset))
        stop = error.offset + error.size
        if error.offset + 8 > size:
            return True
        if stop > size:
            return self._is_torn_at_eof(end)
        if stop > end:
            return False
        position = error.offset + 8
        while position < stop:
            if self._is_zero(position, min(_sector_end(position), stop)):
                return True
            position = _sector_end(position)
        return False

    def _is_torn_at_eof(self, end: int) -> bool:
        """Return True if a record that runs past EOF may be a torn write.

        In a file with headers, records outside of batches are short. etcd's records may
        be long, and written before the file is extended.
        """
        if self._batch_end is not None:
            return end > len(self._data)
        data_reaches_eof = len(self._data) - self.content_end < SECTOR_BYTES
        return data_reaches_eof or not self._has_headers

    def _is_zero(self, start: int, stop: int) -> bool:
        part = self._data[start:stop]
        return part.count(0) == len(part)

    def _was_durable(self, offset: int) -> bool:
        """Return True if a later header proves that ``offset`` had been synced."""
        header = find_header(self._data, offset, self.content_end)
        while header is not None and header.synced <= offset:
            header = find_header(self._data, header.offset, self.content_end)
        return header is not None


def find_header(data: bytes, after: int, end: int) -> BatchHeader | None:
    """Return the first valid batch header between two offsets."""
    match = data.find(_HEADER_START, after + 9, end)
    while match >= 0:
        if match % 8 == 0:
            with suppress(FrameError):
                if header := read_batch_header(
                    read_frame(data, match - 8, len(data), 0)
                ):
                    return header
        match = data.find(_HEADER_START, match + 1, end)
    return None


def _read_sparsely(files: Files, handle: int) -> tuple[bytes, int]:
    """Return a file's bytes, and the offset after the last one that is not zero.

    Most of a preallocated file is zeros. Their memory stays untouched, which saves a
    page fault for each page.
    """
    size = files.size(handle)
    data = BytesIO(bytes(size))
    zeros = bytes(_ZERO_BLOCK_BYTES)
    last_offset, last_block = 0, b""
    for offset in range(0, size, len(zeros)):
        block = files.read(handle, min(len(zeros), size - offset), offset)
        if not zeros.startswith(block):
            data.seek(offset)
            data.write(block)
            last_offset, last_block = offset, block
    return data.getvalue(), last_offset + len(last_block.rstrip(b"\0"))


def _sector_end(offset: int) -> int:
    return offset - offset % SECTOR_BYTES + SECTOR_BYTES
