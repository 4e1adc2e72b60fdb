"""Writes batches to the newest segment, and switches to the next one.

I/O errors propagate as ``OSError`` and are never retried; the writer must not be used
after one. The exception is a full disk during work in advance, which the log can do
without.
"""

from __future__ import annotations

import errno
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec

from revstore.errors import InvariantViolation, StorageError
from revstore.interfaces.plugin_tools import (
    DISK_BOUNDS_S,
    WITNESS_NAME,
    Histogram,
    encode_witness,
    native,
)
from revstore.interfaces.wal import OnDurable
from revstore_wal.creation import create_segment, preallocate_segment
from revstore_wal.encode import OFFSET_MAX, EncodedRecords, encode_batch_header
from revstore_wal.files import Files, NamedFiles
from revstore_wal.index import LogIndex, Sample
from revstore_wal.options import SegmentOptions
from revstore_wal.segments import PREPARED_NAME, Segment
from revstore_wal.syncer import Syncer
from revstore_wal.zeros import ZeroPlanner

REPAIR_CHUNK_BYTES = 1 << 20
EARLY_BYTES_MAX = 1 << 20
"""Limit for ``BatchWriter.start_early``, whose caller copies the records."""


class Item(msgspec.Struct, eq=False):
    """A queued item: records, a switch to the next segment, or just a callback."""

    must_sync: bool = False
    on_durable: OnDurable | None = None
    encoded: EncodedRecords | None = None
    first: int = 0
    """Index of the first entry; 0 if there is none."""
    replaces: bool = False
    """True if the first entry replaces an existing one."""
    resets_log: bool = False
    """True if this is a snapshot marker that resets the log."""
    cut: tuple[Segment, bytes] | None = None
    """The next segment and its preamble."""


class BatchWriter(msgspec.Struct, eq=False):
    """Writes queued items in order, one batch per segment. Not thread-safe."""

    _writer: SegmentWriter
    _index: LogIndex
    _lock: native.Lock
    _sample_bytes: int
    _sampled_at: int | None = None
    _early_offset: int | None = None
    """Where the next item's records are being written, after ``start_early``."""

    def start_early(self, item: Item) -> None:
        """Post the next item as a batch of its own, unless that needs I/O first."""
        encoded = item.encoded
        if (
            self._early_offset is None
            and item.must_sync
            and encoded is not None
            and encoded.size <= EARLY_BYTES_MAX
            and self._writer.has_begun
        ):
            self._early_offset = self._writer.post(
                encoded.pieces, encoded.size, encoded.start_crc
            )

    def write(self, items: list[Item]) -> None:
        """Write ``items`` and run their callbacks, stopping at the first exception."""
        if (offset := self._early_offset) is not None:
            self._early_offset = None
            self._writer.finish()
            self._complete(items[:1], offset)
            items = items[1:]
            if not items:
                return  # The loop is waking up, and needs the GIL.
        start = 0
        for position, item in enumerate(items):
            if item.cut is not None:
                self._write_batch(items[start:position])
                start = position
                self._writer.cut(*item.cut)
                self._sampled_at = None
        self._write_batch(items[start:] if start else items)

    def _write_batch(self, items: list[Item]) -> None:
        """Write one batch to the newest segment, then run its callbacks."""
        pieces: list[bytes | memoryview] = []
        size = 0
        must_sync = False
        crc = None
        for item in items:
            encoded = item.encoded
            if encoded is not None:
                if crc is None:
                    crc = encoded.start_crc
                pieces += encoded.pieces
                size += encoded.size
                must_sync = must_sync or item.must_sync
        offset = 0 if crc is None else self._writer.write(pieces, size, crc, must_sync)
        self._complete(items, offset)

    def _complete(self, items: list[Item], offset: int) -> None:
        """Index a batch whose records start at ``offset``, and run its callbacks."""
        with self._lock:
            for item in items:
                if item.encoded is not None:
                    self._sample(item, item.encoded, offset)
                    offset += item.encoded.size
        # Run callbacks without the lock. Clear each one first, so that after a failure
        # only the remaining ones receive the error.
        for item in items:
            on_durable = item.on_durable
            if on_durable is not None:
                item.on_durable = None
                on_durable(None)

    def _sample(self, item: Item, encoded: EncodedRecords, offset: int) -> None:
        """Record the offsets of an item's entries."""
        index = self._index
        segment = self._writer.segment.sequence
        if item.resets_log:
            index.clear_samples()
            self._sampled_at = None
        if not item.first:
            return
        if (
            item.replaces
            or self._sampled_at is None
            or offset - self._sampled_at >= self._sample_bytes
        ):
            index.add_sample(Sample(item.first, segment, offset, encoded.start_crc))
            self._sampled_at = offset
        for entry_index, relative_offset, crc in encoded.samples:
            index.add_sample(
                Sample(entry_index, segment, offset + relative_offset, crc)
            )
            self._sampled_at = offset + relative_offset


class SegmentWriter:
    """Appends to the newest segment. Not thread-safe."""

    def __init__(
        self,
        files: Files,
        syncer: Syncer,
        directory: Path,
        segment: Segment,
        offset: int,
        options: SegmentOptions,
    ) -> None:
        self.segment = segment
        self.offset = offset
        self._opened_at = offset
        self.synced = offset
        """Durable length of the segment."""
        self.syncs = Histogram(DISK_BOUNDS_S)
        self.writes = Histogram(DISK_BOUNDS_S)
        self._posted_at = 0.0
        self._files = files
        self._syncer = syncer
        self._directory = directory
        self._segment_bytes = segment_bytes = options.segment_bytes
        self._zeros = ZeroPlanner(
            options.zero_bytes, segment_bytes, native.perf_counter
        )
        self._prepared_handle: int | None = None
        self._next_bytes = 0
        """The next segment's size, from before it is allocated until it is in use."""
        self._prepare_threshold = segment_bytes // 2
        self._witness_handle: int | None = None
        """None until ``begin``."""
        self._witness_is_synced = True
        self._handle = files.open(directory / segment.name)

    def make_durable(self, synced: int) -> None:
        """Make the tail of the log durable, without changing a byte.

        Data after ``synced`` may only be in the page cache. After a failed sync, the
        kernel considers these pages clean and will not write them again, so we rewrite
        them here.
        """
        files = self._files
        for start in range(synced, self.offset, REPAIR_CHUNK_BYTES):
            size = min(REPAIR_CHUNK_BYTES, self.offset - start)
            files.pwrite(self._handle, files.read(self._handle, size, start), start)
        files.fdatasync(self._handle)
        files.fsync_dir(self._directory)

    def is_allocated(self) -> bool:
        """Return True if ``begin`` would not change the segment's length."""
        return self._files.size(self._handle) == max(self._segment_bytes, self.offset)

    @property
    def has_begun(self) -> bool:
        return self._witness_handle is not None

    def begin(self) -> None:
        """Prepare for writing: discard anything after the tail, and open the witness."""
        files = self._files
        if files.size(self._handle) != self.offset:
            files.truncate(self._handle, self.offset)
        files.fallocate(self._handle, max(self._segment_bytes, self.offset))
        files.fdatasync(self._handle)
        is_new = WITNESS_NAME not in files.listdir(self._directory)
        self._witness_handle = files.open(self._directory / WITNESS_NAME, is_new)
        if is_new:
            self._sync_witness()
            files.fsync_dir(self._directory)

    def _sync_witness(self) -> None:
        assert self._witness_handle is not None
        data = encode_witness(self.segment.sequence, self.synced)
        self._files.pwrite(self._witness_handle, data, 0)
        self._files.fdatasync(self._witness_handle)
        self._witness_is_synced = True

    def write(
        self, pieces: list[bytes | memoryview], size: int, crc: int, must_sync: bool
    ) -> int:
        """Write records and return their offset; ``crc`` is the running checksum.

        With ``must_sync`` they get a batch header and one ``fdatasync``.
        """
        if self._witness_handle is None:
            self.begin()
        if must_sync:
            start = self.post(pieces, size, crc)
            self.finish()
        else:
            start = self._reserve(size)
            self._files.pwrite(self._handle, b"".join(pieces), start)
        return start

    def post(self, pieces: list[bytes | memoryview], size: int, crc: int) -> int:
        """Pass a batch to the syncer, and return the offset of its records.

        This does no I/O. Call it after ``begin``, and call ``finish`` next.
        """
        assert self._witness_handle is not None
        header = encode_batch_header(self.synced, self.offset, size, crc)
        data = b"".join([header, *pieces])
        offset = self._reserve(len(data))
        witness = encode_witness(self.segment.sequence, self.offset)
        self._posted_at = native.perf_counter()
        self._syncer.post(self._handle, data, offset, self._witness_handle, witness)
        return offset + len(header)

    def finish(self) -> None:
        """Wait until the posted batch is durable."""
        sync_s = self._syncer.finish()
        duration_s = native.perf_counter() - self._posted_at
        self.syncs.observe(sync_s)
        self.writes.observe(duration_s - sync_s)
        self._zeros.count_batch(self.offset - self.synced, duration_s)
        self.synced = self.offset
        self._witness_is_synced = False

    def _reserve(self, size: int) -> int:
        start = self.offset
        if start + size > OFFSET_MAX:
            raise StorageError(f"a batch of {size} bytes is too large for the log")
        self.offset += size
        return start

    def sync(self) -> None:
        """Sync any records that are not durable yet, and the witness."""
        self._sync_records()
        if not self._witness_is_synced:
            self._sync_witness()

    def _sync_records(self) -> None:
        if self.synced != self.offset:
            self._files.fdatasync(self._handle)
            self.synced = self.offset

    def needs_zeros(self) -> bool:
        return self._zeros.is_due(self.offset)

    def write_zeros(self) -> None:
        """Write and sync the next piece of zeros. No batch may be posted."""
        files = self._files
        if not files.suits_zeros(self._directory):
            self._zeros.skip_segment()
            return
        # A failed sync drops all unsynced data, so the zeros must be alone in theirs.
        self._sync_records()
        piece = self._zeros.take_piece(self.offset)
        if piece.start < self.offset:
            raise InvariantViolation(f"zeros at {piece.start} would overwrite a record")
        try:
            files.pwrite(self._handle, bytes(len(piece)), piece.start)
            files.fdatasync(self._handle)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            self._zeros.skip_segment()

    def cut(self, segment: Segment, preamble: bytes) -> None:
        """Switch to a new segment that starts with ``preamble``."""
        if self._witness_handle is None:
            self.begin()
        self._files.truncate(self._handle, self.offset)
        self._files.fdatasync(self._handle)
        path, size = self._directory / segment.name, self._segment_bytes
        self._next_bytes = size
        prepared = self._take_prepared()
        handle = create_segment(self._files, path, preamble, size, prepared)
        previous_handle, self._handle = self._handle, handle
        self._files.close(previous_handle)
        self._files.fsync_dir(self._directory)
        self._prepare_threshold = size // 2
        self._zeros.start_segment()
        self.segment = segment
        self.offset = self.synced = len(preamble)
        self._next_bytes = 0
        self._sync_witness()

    def _take_prepared(self) -> int | None:
        """Return the prepared file, unless another program has changed or linked it.

        Writing to a linked file could overwrite the segment of another log.
        """
        files = self._files
        if (handle := self._prepared_handle) is not None:
            path = self._directory / PREPARED_NAME
            is_intact = (
                isinstance(files, NamedFiles)
                and (found := files.identify(path)) is not None
                and found == files.identify(handle)
                and files.size(handle) == self._segment_bytes
            )
            self._prepared_handle = None
            if is_intact:
                return handle
            files.close(handle)
        return None

    def spare_bytes(self) -> int:
        """Return the preallocated space after the records. Any thread may ask."""
        return self._next_bytes + max(self._segment_bytes - self.offset, 0)

    def needs_next_segment(self) -> bool:
        if self._prepared_handle is not None or self.offset == self._opened_at:
            return False
        return self.offset > self._prepare_threshold

    def maybe_prepare(self) -> None:
        """Create the next segment if this one is half full. Never raises.

        If this fails, ``cut`` tries again later and raises any error.
        """
        if self.needs_next_segment():
            try:
                self.prepare()
            except OSError:
                self._prepare_threshold = OFFSET_MAX

    def prepare(self) -> None:
        """Create the next segment in advance, so that ``cut`` is fast."""
        if self._prepared_handle is not None:
            return
        self._next_bytes = self._segment_bytes
        try:
            self._prepared_handle = preallocate_segment(
                self._files, self._directory, self._segment_bytes
            )
        except OSError:
            self._next_bytes = 0
            raise

    def close(self) -> None:
        """Close the files without writing."""
        prepared, self._prepared_handle = self._prepared_handle, None
        with ExitStack() as cleanup:
            for handle in (self._handle, self._witness_handle, prepared):
                if handle is not None:
                    cleanup.callback(self._files.close, handle)
        if prepared is not None:
            with suppress(FileNotFoundError):
                self._files.remove(self._directory / PREPARED_NAME)
