"""The "segment" write-ahead log.

Invariants:

1. ``append`` validates and encodes entries on the caller's thread, and queues the
   bytes. The log's thread, or ``sync``, writes them in order. All bytes that are queued
   for a segment become one batch, which takes one write and one sync, after which the
   callbacks run. With the kernel, ``append`` may post a first batch by itself.
2. ``_lock`` protects the queue and the index, and is never held during I/O.
   ``_read_lock`` protects the reader. ``_drain_lock`` is held while the queue is being
   drained, or its first item is being posted.
3. A batch that only changes the commit index is written without a sync, and becomes
   durable with the next sync. Its callbacks run after the write. The batch is safe to
   lose in a crash, because consensus recovers the commit index.
4. After the first failure, the log is poisoned: pending callbacks receive the error,
   and nothing more is written.
5. Zeros are written ahead only right after the queue was drained, under the same hold
   of ``_drain_lock``, so no batch is on its way to the file.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from revstore.errors import (
    InvariantViolation,
    PoisonedError,
    StorageError,
    UsageError,
)
from revstore.interfaces.plugin_tools import damaged, native
from revstore.interfaces.wal import (
    OnDurable,
    Wal,
    WalCapabilities,
    WalRecovery,
    WalStats,
)
from revstore.types import Entry, HardState, SnapshotMeta
from revstore_wal.creation import create_log, make_durable_dir
from revstore_wal.encode import (
    HEADER_BYTES_MAX,
    SNAPSHOT,
    STATE,
    EncodedRecords,
    encode_entries,
    encode_preamble,
    encode_snapshot,
    encode_state,
)
from revstore_wal.files import Files, OsFiles, UnsyncedFiles
from revstore_wal.index import LogIndex, Sample
from revstore_wal.options import SegmentOptions
from revstore_wal.reader import Reader
from revstore_wal.scan import Scanner
from revstore_wal.segments import LOCK_NAME, Segment, list_segments, read_witness
from revstore_wal.syncer import make_syncer
from revstore_wal.writer import BatchWriter, Item, SegmentWriter


class SegmentWal(Wal):
    """A log in etcd's file format; see docs/design/wal-format.md.

    Raises:
        LockedError: the directory is open elsewhere.
        CorruptionError: the log is corrupt.
        ConfigError: an option is out of range.
        StorageError: an I/O error.
    """

    capabilities = WalCapabilities(persistent=True)

    def __init__(
        self,
        directory: Path,
        metadata: bytes,
        threaded: bool,
        options: SegmentOptions | None = None,
        files: Files | None = None,
    ) -> None:
        self._options = options or SegmentOptions()
        self._options.check()
        unsafe = self._options.unsafe_no_fsync
        self._files = files or (UnsyncedFiles() if unsafe else OsFiles())
        self._directory = directory
        self._lock = native.Lock()
        self._read_lock = native.Lock()
        self._drain_lock = native.Lock()
        self._index = LogIndex(self._options.tail_bytes_max)
        self._reader = Reader(self._files, directory)
        self._queue: list[Item] = []
        self._poison: BaseException | None = None
        self._closed = False
        self._syncer = make_syncer(self._files, threaded=threaded)
        with self._storage_errors("open"):
            self._open(metadata)
        self._thread: native.Thread | None = None
        self._closing = False
        self._busy = False
        if threaded:
            self._thread = native.Thread(
                target=self._run, name=f"wal-{directory.name}", daemon=True
            )
            self._thread.start()

    # Opening.

    def _open(self, metadata: bytes) -> None:
        files = self._files
        make_durable_dir(files, self._directory)
        self._directory_lock = files.lock(self._directory / LOCK_NAME)
        try:
            self._recover(metadata)
        except BaseException:
            self._directory_lock.release()
            raise

    def _recover(self, metadata: bytes) -> None:
        files = self._files
        directory = self._directory
        witness = read_witness(files, directory)
        self._segments = list_segments(files, directory, witness)
        is_new, size = not self._segments, self._options.segment_bytes
        if is_new:
            self._segments = [create_log(files, directory, metadata, size)]
        scanner = Scanner(files, directory, self._index, self._options, witness)
        end = scanner.run(self._segments)
        self._recovery = scanner.recovery(end)
        self._writer = SegmentWriter(
            files, self._syncer, directory, self._segments[-1], end, self._options
        )
        try:
            self._writer.make_durable(scanner.synced)
            # The caller may still reject this log, so leave any evidence in place
            # until the first write.
            is_clean = witness is not None and not self._recovery.truncated_bytes
            if is_new or (is_clean and self._writer.is_allocated()):
                self._writer.begin()
        except BaseException:
            self._writer.close()
            raise
        assert scanner.crc is not None
        self._batches = BatchWriter(
            self._writer, self._index, self._lock, self._options.sample_bytes
        )
        self._metadata = self._recovery.metadata
        self._hard_state = scanner.hard_state
        self._crc = scanner.crc
        self._used_bytes = end
        """Upper bound on the newest segment's length once the queue is drained."""
        self._preamble_bytes = end
        """Preamble length. A segment that holds nothing else never counts as full."""

    def recovery(self) -> WalRecovery:
        return self._recovery

    def stats(self) -> WalStats:
        return WalStats(
            syncs=self._writer.syncs,
            writes=self._writer.writes,
            segment_bytes=self._options.segment_bytes,
            spare_bytes=self._writer.spare_bytes(),
        )

    # Appending.

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        self._enqueue(hard_state, entries, on_durable)
        if self._thread is not None:
            if self._syncer.writes_on_wake:
                self._start_early()
            self._syncer.wake()

    def _start_early(self) -> None:
        """Post the first queued item, unless the queue is being drained."""
        if not self._drain_lock.acquire(blocking=False):
            return
        try:
            if self._queue and self._poison is None:
                self._batches.start_early(self._queue[0])
        finally:
            self._drain_lock.release()

    def append_here(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        self._enqueue(hard_state, entries, on_durable)
        if self._thread is None:
            return
        if self._drain_lock.acquire(blocking=False):
            try:
                self._drain()
            finally:
                self._drain_lock.release()
            if not (self._writer.needs_zeros() or self._writer.needs_next_segment()):
                return
        # The writer thread is either busy or has work to do in advance. It checks the
        # queue before it sleeps.
        self._syncer.wake()

    def _enqueue(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None,
    ) -> None:
        self._check_usable()
        index = self._index
        state = None if hard_state == self._hard_state else hard_state
        must_sync = bool(entries) or (state is not None and self._must_sync(state))
        item = Item(must_sync, on_durable)
        if entries:
            item.first = start = entries[0].index
            item.replaces = start <= index.last
            if start > index.last + 1 or start < index.first:
                raise InvariantViolation(
                    f"cannot append at {start} to a log spanning {index.first} "
                    f"to {index.last}"
                )
        if must_sync or state is not None:
            item.encoded = self._encode(entries, state)
        with self._lock:
            if entries and item.encoded is not None:
                index.append(entries, item.encoded.terms, item.encoded.data_bytes)
            self._queue.append(item)

    def _must_sync(self, state: HardState) -> bool:
        """Return True if the term or vote has changed."""
        previous = self._hard_state
        if state.term < previous.term or state.commit < previous.commit:
            raise InvariantViolation(
                f"the hard state regressed from {previous} to {state}"
            )
        return state.term != previous.term or state.vote != previous.vote

    def _encode(
        self, entries: Sequence[Entry], state: HardState | None
    ) -> EncodedRecords:
        """Encode records for the newest segment, starting a new one if it is full."""
        while True:
            encoded = encode_entries(entries, self._crc, self._options.sample_bytes)
            if state is not None:
                encoded.add(STATE, encode_state(state))
            size = encoded.size + HEADER_BYTES_MAX
            if not self._maybe_cut(size):
                break
        if state is not None:
            self._hard_state = state
        self._crc = encoded.crc
        self._used_bytes += size
        return encoded

    def _maybe_cut(self, size: int) -> bool:
        """Start a new segment and return True if ``size`` more bytes do not fit."""
        fits = self._used_bytes + size <= self._options.segment_bytes
        if fits or self._used_bytes <= self._preamble_bytes:
            return False
        segment = Segment(self._segments[-1].sequence + 1, self._index.last + 1)
        preamble, crc = encode_preamble(
            self._crc, self._metadata, self._hard_state, self._index.snapshot
        )
        item = Item(must_sync=True, cut=(segment, preamble))
        self._crc = crc
        self._used_bytes = self._preamble_bytes = len(preamble)
        with self._lock:
            self._segments.append(segment)
            self._queue.append(item)
        return True

    # Writing, on the log's thread or the caller's.

    def _run(self) -> None:
        while True:
            with self._drain_lock:
                closing = self._closing
                had_items = self._drain()
                if not closing:
                    self._maybe_write_zeros()
                    self._writer.maybe_prepare()
            if had_items:
                continue
            if closing:
                return
            self._syncer.wait()

    def _drain(self) -> bool:
        """Write queued items and run their callbacks; return False if there are none.

        Never raises. The caller must hold ``_drain_lock``.
        """
        with self._lock:
            items, self._queue = self._queue, []
            self._busy = bool(items)
        if not items:
            return False
        try:
            if self._poison is not None:
                raise PoisonedError(self._poison_message()) from self._poison
            self._batches.write(items)
        except Exception as error:
            self._fail(error, items)
        else:
            if self._index.needs_trim():
                with self._lock:
                    queued = [item.first for item in self._queue if item.first]
                    self._index.trim(min(queued, default=self._index.last + 1))
        self._busy = False
        return True

    def _maybe_write_zeros(self) -> None:
        """Write a piece of zeros if one is due; see invariant 5. Never raises."""
        if self._poison is None and self._writer.needs_zeros():
            try:
                self._writer.write_zeros()
            except Exception as error:
                self._fail(error, [])

    def _fail(self, error: Exception, items: list[Item]) -> None:
        """Poison the log, and pass the error to all pending callbacks."""
        with self._lock:
            if self._poison is None:
                self._poison = error
            items = items + self._queue
            self._queue = []
        error = self._wrap(error)
        for item in items:
            on_durable, item.on_durable = item.on_durable, None
            if on_durable is not None:
                on_durable(error)

    def sync(self) -> None:
        self._check_usable()
        if self._thread is None:
            with self._drain_lock:
                self._drain()
                self._maybe_write_zeros()
        else:
            with self._lock:
                # The last write may have failed since the check above.
                if not self._queue and not self._busy and self._poison is None:
                    return
                done = native.Event()
                self._queue.append(Item(on_durable=lambda _error: done.set()))
            self._syncer.wake()
            done.wait()
        if self._poison is not None:
            raise self._wrap(self._poison)

    # Snapshot markers and purging.

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        self._check_usable()
        index = self._index
        if meta.index < index.snapshot.index:
            self.sync()
            return
        item = self._encode_marker(meta)
        with self._lock:
            item.resets_log = index.mark_snapshot(meta)
            self._queue.append(item)
        if self._thread is not None:
            self._syncer.wake()
        self.sync()

    def _encode_marker(self, meta: SnapshotMeta) -> Item:
        data = encode_snapshot(meta)
        self._maybe_cut(len(data) + 2 * HEADER_BYTES_MAX)
        encoded = EncodedRecords(self._crc, self._crc)
        encoded.add(SNAPSHOT, data)
        self._crc = encoded.crc
        self._used_bytes += encoded.size + HEADER_BYTES_MAX
        return Item(must_sync=True, encoded=encoded)

    def purge_to(self, index: int) -> None:
        self._check_usable()
        if index > self._index.snapshot.index:
            raise InvariantViolation(
                f"cannot purge to {index}, which is past the snapshot marker at "
                f"{self._index.snapshot.index}"
            )
        self.sync()
        with self._read_lock, self._storage_errors("purge"):
            while len(self._segments) > 1:
                oldest = self._segments[0]
                if self._segments[1].first > index + 1:
                    return
                with self._lock:
                    self._segments.pop(0)
                    self._index.free_segments(oldest.sequence)
                self._reader.close()
                try:
                    with suppress(FileNotFoundError):
                        self._files.remove(self._directory / oldest.name)
                    self._files.fsync_dir(self._directory)
                except OSError as error:
                    self._poison = error
                    raise

    # Reading.

    def first_index(self) -> int:
        return self._index.first

    def last_index(self) -> int:
        return self._index.last

    def term(self, index: int) -> int | None:
        with self._lock:
            snapshot = self._index.snapshot
            if index == snapshot.index:
                return snapshot.term
            return self._index.entry_term(index)

    def read(self, lo: int, hi: int, bytes_max: int = 0) -> list[Entry]:
        with self._read_lock:
            while True:
                with self._lock:
                    epoch = self._index.epoch
                    self._check_range(lo, hi)
                entries = self._read(lo, hi, bytes_max, epoch)
                if epoch == self._index.epoch:
                    return entries

    def _check_range(self, lo: int, hi: int) -> None:
        index = self._index
        if not index.first <= lo <= hi <= index.last + 1:
            raise UsageError(
                f"entries {lo} to {hi - 1} are not within {index.first} to {index.last}"
            )

    def _read(self, lo: int, hi: int, bytes_max: int, epoch: int) -> list[Entry]:
        """Read from disk and memory, stopping early if entries are replaced."""
        entries: list[Entry] = []
        remaining = bytes_max
        while lo < hi:
            with self._lock:
                if self._index.epoch != epoch:
                    break
                tail_first = self._index.tail_first
                if lo >= tail_first:
                    part = self._index.tail[lo - tail_first : hi - tail_first]
                    location = None
                else:
                    location = self._index.find_sample(lo)
            if location is not None:
                part = self._read_disk(
                    lo, min(hi, tail_first), epoch, *location, remaining
                )
            if not part:
                break
            for entry in part if bytes_max else ():
                remaining -= len(entry.data)
                if remaining < 0 and (entries or entry is not part[0]):
                    return entries + part[: entry.index - part[0].index]
            entries += part
            lo += len(part)
            if bytes_max and remaining <= 0:
                break
        return entries

    def _read_disk(
        self, lo: int, hi: int, epoch: int, sample: Sample, stop: int, bytes_max: int
    ) -> list[Entry]:
        name = self._segments[sample.segment - self._segments[0].sequence].name
        with self._storage_errors("read"):
            return self._reader.read(name, sample, epoch, lo, min(hi, stop), bytes_max)

    # Closing and errors.

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if self._thread is not None:
            with self._lock:
                self._closing = True
            self._syncer.wake()
            self._thread.join()
        else:
            with self._drain_lock:
                self._drain()
        with self._storage_errors("close"), ExitStack() as cleanup:
            cleanup.callback(self._directory_lock.release)
            cleanup.callback(self._writer.close)
            try:
                if self._poison is None:
                    self._writer.sync()
            finally:
                with self._read_lock:
                    self._reader.close()
        if self._poison is not None:
            raise self._wrap(self._poison)

    def _check_usable(self) -> None:
        if self._poison is not None:
            raise PoisonedError(self._poison_message()) from self._poison
        if self._closed:
            raise UsageError(f"the log in {self._directory} is closed")

    def _poison_message(self) -> str:
        return (
            f"the log in {self._directory} is unusable because an earlier write "
            f"failed ({self._poison}); repair the disk and restart"
        )

    def _wrap(self, error: BaseException) -> StorageError:
        if isinstance(error, StorageError):
            return error
        wrapped = StorageError(f"writing the log in {self._directory}: {error}")
        wrapped.__cause__ = error
        return wrapped

    @contextmanager
    def _storage_errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if action == "read" and error.errno in (errno.ENOENT, errno.EIO):
                raise damaged(self._directory, f"cannot be read: {error}") from error
            raise StorageError(f"cannot {action} the log in {self._directory}: {error}")
