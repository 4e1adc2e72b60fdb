"""Zeros are written ahead of the records, where that is useful and harmless."""

import errno
import os
from contextlib import closing
from queue import SimpleQueue
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from revstore.errors import PoisonedError, StorageError
from revstore.types import HardState
from revstore_conformance.simulated_disk import SimulatedFiles
from revstore_wal import files as real_files
from revstore_wal.options import SegmentOptions
from revstore_wal.zeros import ZeroPlanner
from tests.plugins.wal.support import SMALL, make_entries, open_wal, segment_paths

DEFAULT = SegmentOptions()
ZEROED = replace(SMALL, zero_bytes=1024)
TIMEOUT_S = 20.0


class WatchedFiles(SimulatedFiles):
    """Records the pieces of zeros, and can fail a call of one of them."""

    def __init__(self, failing_piece=0, call="", code=0):
        super().__init__()
        self.pieces = []
        self.written = SimpleQueue()
        self._fault = failing_piece, call, code

    def pwrite(self, handle, data, offset):
        if not any(data):
            assert not any(self.read(handle, len(data), offset)), "overwrites a record"
            assert offset + len(data) <= self.size(handle), "extends the file"
            self.pieces.append(range(offset, offset + len(data)))
            self.written.put(None)
            number, call, code = self._fault
            if len(self.pieces) == number:
                self.fail(call, code=code)
        super().pwrite(handle, data, offset)


def write(wal, count, first=1):
    """Append entries one by one, each with a commit index that needs no sync."""
    for entry in make_entries(first, count):
        wal.append(None, [entry])
        wal.sync()
        wal.append(HardState(0, 0, entry.index), [])
        wal.sync()


def covered_share(batch_bytes, sync_s, interval_s):
    """Return the share of a segment's batches that are written over zeros."""
    now = zeroed_to = covered = 0
    planner = ZeroPlanner(DEFAULT.zero_bytes, DEFAULT.segment_bytes, lambda: now)
    ends = range(batch_bytes, DEFAULT.segment_bytes, batch_bytes)
    for end in ends:
        now += interval_s
        covered += end <= zeroed_to
        planner.count_batch(batch_bytes, sync_s)
        if planner.is_due(end):
            piece = planner.take_piece(end)
            zeroed_to = piece.stop
            assert 0 < len(piece) <= DEFAULT.zero_bytes
            assert zeroed_to <= end + 2 * DEFAULT.zero_bytes
    return covered / len(ends) if zeroed_to else None


@pytest.mark.parametrize(
    ("batch_bytes", "sync_s", "interval_s"),
    [(2000, 0.001, 0.01), (4000, 0.001, 0.001), (50_000, 0.003, 0.1)],
    ids=["steady", "small batches without a pause", "large and rare"],
)
def test_zeros_stay_ahead(batch_bytes, sync_s, interval_s):
    """Almost every batch finds zeros, if the disk has room or they save it work."""
    assert covered_share(batch_bytes, sync_s, interval_s) > 0.98


@pytest.mark.parametrize(
    ("batch_bytes", "sync_s", "interval_s"),
    [(50_000, 0.05, 0.05), (50_000, 0.0002, 0.002), (1_000_000, 0.01, 10)],
    ids=["a busy disk", "many bytes", "batches larger than a piece"],
)
def test_no_zeros_without_room(batch_bytes, sync_s, interval_s):
    """Zeros do not compete with a heavy load."""
    assert covered_share(batch_bytes, sync_s, interval_s) is None


def test_zeros_follow_the_load():
    """They stop with the first heavy batch, and resume after it."""
    planner = ZeroPlanner(DEFAULT.zero_bytes, DEFAULT.segment_bytes, lambda: 0.0)
    phases = [(2000, 33, True), (100_000, 1, False), (2000, 33, True)]
    for batch_bytes, count, is_due in phases:
        for _ in range(count):
            planner.count_batch(batch_bytes, 0.001)
        assert planner.is_due(0) == is_due


def test_brief_use_writes_no_zeros():
    """A script that opens a log and writes a little does not wait for zeros."""
    files = WatchedFiles()
    for first in (1, 101):
        with closing(open_wal(files, replace(DEFAULT, segment_bytes=1 << 19))) as wal:
            write(wal, 100, first)
    assert not files.pieces


def test_zeros_change_no_byte():
    """Every reader, such as etcd or an older release, finds the same files."""
    contents = []
    for options in (ZEROED, replace(ZEROED, zero_bytes=0)):
        files = WatchedFiles()
        for first in (1, 41):
            with closing(open_wal(files, options)) as wal:
                for entry in make_entries(first, 40):
                    wal.append(None, [entry])
                    wal.sync()
        contents.append([files.content(path) for path in segment_paths(files)])
        zeroed_segments = sum(p.stop == SMALL.segment_bytes for p in files.pieces)
        assert zeroed_segments >= 3 if options.zero_bytes else not files.pieces
    assert contents[0] == contents[1]


@pytest.mark.parametrize("method", ["append", "append_here"])
def test_the_thread_writes_zeros(method):
    """It does so even if the caller syncs every batch itself."""
    files = WatchedFiles()
    with closing(open_wal(files, ZEROED, threaded=True)) as wal:
        for entry in make_entries(1, 5):
            getattr(wal, method)(None, [entry])
            wal.sync()
        files.written.get(timeout=TIMEOUT_S)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.parametrize("call", ["pwrite", "fdatasync"])
def test_full_disk_fails_no_write(call, code):
    """Whichever piece finds no space, all writes succeed and survive a power cut."""
    for number in range(1, 7):
        files = WatchedFiles(number, call, code)
        with closing(open_wal(files, ZEROED)) as wal:
            write(wal, 45)
            after = files.crashed(Random(0), keep=0.0)
        # The next piece is in the next segment.
        assert files.pieces[number].start < ZEROED.zero_bytes
        with closing(open_wal(after, ZEROED)) as wal:
            assert wal.read(1, 46) == make_entries(1, 45)


def test_failed_sync_of_zeros_drops_no_record():
    """A record that needs no sync may precede a piece, and is not lost with it."""
    files = WatchedFiles(1, "fdatasync", errno.ENOSPC)
    with closing(open_wal(files, ZEROED)) as wal:
        wal.append(None, make_entries(1, 5))
        wal._drain()
        wal.append(HardState(0, 0, 5), [])
        wal.sync()
        assert files.pieces
        after = files.crashed(Random(0), keep=0.0)
    with closing(open_wal(after, ZEROED)) as wal:
        assert wal.recovery().hard_state.commit == 5


@pytest.mark.parametrize("call", ["pwrite", "fdatasync"])
def test_failing_disk_poisons_the_log(call):
    """An I/O error is not overlooked because it hit zeros, and nothing follows it."""
    files = WatchedFiles(1, call, errno.EIO)
    wal = open_wal(files, ZEROED)
    with pytest.raises(StorageError, match=os.strerror(errno.EIO)):
        write(wal, 5)
    files.trace = []
    with pytest.raises(PoisonedError):
        write(wal, 1, wal.last_index() + 1)
    with pytest.raises(StorageError):
        wal.close()
    assert not files.trace


def test_unsuitable_disk_gets_no_zeros():
    """The log asks before each piece, because a disk can fill up."""
    files = WatchedFiles()
    files.suits_zeros = lambda _: not files.pieces
    with closing(open_wal(files, ZEROED)) as wal:
        write(wal, 45)
    assert len(files.pieces) == 1


@pytest.mark.parametrize(
    ("kind", "free_mib", "suits"),
    [
        ("ext4", 64, True),
        ("xfs", 64, True),
        ("ext4", 63, False),
        ("btrfs", 1000, False),
        ("zfs", 1000, False),
        (None, 1000, False),
    ],
)
def test_suitable_disks(tmp_path, monkeypatch, request, kind, free_mib, suits):
    """Zeros need free space, and a file system that is known to overwrite in place."""
    device = tmp_path.stat().st_dev
    if kind:
        (tmp_path / "mounts").write_text(
            "1 0 999:1 / /a\r rw - ext4 /dev/root rw\n"
            f"2 1 {os.major(device)}:{os.minor(device)} / /a\\040b rw shared:1"
            f" - {kind} /dev/data rw\n"
        )
    monkeypatch.setattr(real_files, "MOUNTS", tmp_path / "mounts")
    usage = SimpleNamespace(f_bavail=free_mib * 256, f_frsize=4096)
    monkeypatch.setattr(os, "statvfs", lambda _: usage)
    real_files._file_system_type.cache_clear()
    request.addfinalizer(real_files._file_system_type.cache_clear)
    assert real_files.OsFiles().suits_zeros(tmp_path) == suits
    assert not real_files.UnsyncedFiles().suits_zeros(tmp_path)
