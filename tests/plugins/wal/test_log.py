"""Behavior of the "segment" log that goes beyond the WAL contract."""

from __future__ import annotations

import errno
import os
import stat
import threading
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore.common.witness import WITNESS_NAME
from revstore.errors import ConfigError, CorruptionError, PoisonedError, StorageError
from revstore.types import Entry, HardState, SnapshotMeta
from revstore_conformance.simulated_disk import Operation, SimulatedFiles
from revstore_conformance.wal.simulated import stop_at_sync
from revstore_wal.files import UnsyncedFiles
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions
from tests.plugins.wal.support import (
    DIRECTORY,
    FIRST_SEGMENT,
    SMALL,
    flip,
    make_entries,
    open_wal,
    segment_paths,
)

TIMEOUT_S = 20.0


def take_operations(files: SimulatedFiles) -> list[str]:
    """Return the file operations since the last call, except for the witness's."""
    assert files.trace is not None
    operations = [op.kind for op in files.trace if not op.path.endswith(WITNESS_NAME)]
    files.trace.clear()
    return operations


@pytest.fixture
def files() -> SimulatedFiles:
    disk = SimulatedFiles()
    disk.trace = []
    return disk


def test_appends_share_a_write_and_a_sync(files: SimulatedFiles) -> None:
    """All appends since the last sync share one write and one sync."""
    wal = open_wal(files, SegmentOptions())
    take_operations(files)
    for index in range(1, 100):
        wal.append(HardState(index, 1, 0), make_entries(index, 1))
    wal.sync()
    assert take_operations(files) == ["pwrite", "fdatasync"]
    wal.sync()
    assert take_operations(files) == []
    wal.close()


def test_commit_index_alone_is_not_synced(files: SimulatedFiles) -> None:
    """A new commit index is written without a sync, unlike entries and votes."""
    with closing(open_wal(files)) as wal:
        take_operations(files)
        for state, entries, operations in (
            (HardState(1, 1, 0), make_entries(1, 1), ["pwrite", "fdatasync"]),
            (HardState(1, 1, 1), [], ["pwrite"]),
            (HardState(1, 1, 1), [], []),
            (HardState(1, 2, 1), [], ["pwrite", "fdatasync"]),
        ):
            wal.append(state, entries, on_durable := Mock())
            wal.sync()
            assert take_operations(files) == operations
            on_durable.assert_called_once_with(None)


def test_appends_during_a_sync_share_the_next_one(files: SimulatedFiles) -> None:
    """Entries appended during a sync are batched into the next one."""
    wal = open_wal(files, SegmentOptions(), threaded=True)
    take_operations(files)
    sync_started, continue_sync = threading.Event(), threading.Event()

    def block_sync(operation: Operation) -> None:
        if operation.kind == "fdatasync":
            sync_started.set()
            assert continue_sync.wait(TIMEOUT_S)

    files.before = block_sync
    wal.append(None, make_entries(1, 1))
    assert sync_started.wait(TIMEOUT_S)
    for index in range(2, 50):
        wal.append(None, make_entries(index, 1))
    continue_sync.set()
    wal.sync()
    assert take_operations(files) == ["pwrite", "fdatasync"] * 2
    files.before = None
    wal.close()


def test_new_segment_is_durable_before_it_is_used(files: SimulatedFiles) -> None:
    """A segment is used only after its preamble and directory entry are synced."""
    wal = open_wal(files)
    wal.append(None, make_entries(1, 20))
    wal.append(None, make_entries(21, 20))
    take_operations(files)
    wal.sync()
    assert take_operations(files) == [
        *("pwrite", "fdatasync", "truncate", "fdatasync"),
        *("open", "fallocate", "pwrite", "fdatasync", "rename", "fsync_dir"),
        *("pwrite", "fdatasync"),
    ]
    second = DIRECTORY / "0000000000000001-0000000000000015.wal"
    assert segment_paths(files) == [FIRST_SEGMENT, second]
    wal.close()


def test_next_segment_is_prepared(files: SimulatedFiles) -> None:
    """When a segment is half full, the log's thread creates the next one."""
    prepared = threading.Event()
    wal = open_wal(files, threaded=True)

    files.before = lambda op: prepared.set() if op.kind == "fallocate" else None
    wal.append(None, make_entries(1, 20))
    assert prepared.wait(TIMEOUT_S)
    wal.close()
    assert "0.tmp" not in files.listdir(DIRECTORY)


@pytest.mark.parametrize(
    "harm",
    [
        "deleted",
        "emptied",
        "copy",
        "junk",
        "linked",
        "hard link",
        "symlink",
        "dangling",
        "loop",
    ],
)
def test_prepared_segment_may_be_lost(tmp_path: Path, harm: str) -> None:
    """A job that cleans up or deduplicates files neither stops the log nor loses entries."""
    directory, other = tmp_path / "wal", tmp_path / "other"
    prepared, path = threading.Event(), directory / "0.tmp"
    entries, zeros = make_entries(1, 41), bytes(SMALL.segment_bytes)

    class Files(UnsyncedFiles):
        def fallocate(self, handle: int, size: int) -> None:
            super().fallocate(handle, size)
            if path.exists():
                prepared.set()

    with closing(SegmentWal(directory, b"", True, SMALL, Files())) as wal:
        prepared.clear()
        wal.append(None, entries[:20])
        assert prepared.wait(TIMEOUT_S)
        if harm == "linked":
            other.hardlink_to(path)
        other.write_bytes(zeros)
        if harm not in ("emptied", "linked"):
            path.unlink()
        contents = {"emptied": b"", "copy": zeros, "junk": b"?" * len(zeros)}
        targets = {"symlink": other, "dangling": tmp_path / "missing", "loop": path}
        if harm in contents:
            path.write_bytes(contents[harm])
        elif harm == "hard link":
            path.hardlink_to(other)
        elif harm in targets:
            path.symlink_to(targets[harm])
        wal.append(None, entries[20:])
        wal.sync()
        assert sorted(directory.glob("*.wal"))[1].stat().st_size == len(zeros)
    assert other.read_bytes() == zeros
    with closing(SegmentWal(directory, b"", False, SMALL, Files())) as wal:
        assert wal.read(1, 42) == entries


def test_marker_is_durable_before_a_purge(files: SimulatedFiles) -> None:
    """Files are removed only after the snapshot marker is durable."""
    wal = open_wal(files)
    for first in range(1, 101, 10):
        wal.append(None, make_entries(first, 10))
    wal.sync()
    take_operations(files)
    wal.save_snapshot(SnapshotMeta(100, 1))
    assert take_operations(files) == ["pwrite", "fdatasync"]
    wal.purge_to(100)
    assert take_operations(files) == ["remove", "fsync_dir"] * 3
    wal.close()


def test_full_disk_stops_the_log(files: SimulatedFiles) -> None:
    """ENOSPC fails the pending appends, but durable entries survive a restart."""
    wal = open_wal(files)
    wal.append(None, make_entries(1, 20))
    wal.sync()
    files.fail("fallocate", code=errno.ENOSPC, persistent=True)
    results: list[StorageError | None] = []
    wal.append(None, make_entries(21, 20), results.append)
    with pytest.raises(StorageError, match="No space left"):
        wal.sync()
    assert isinstance(results[0], StorageError)
    with pytest.raises(PoisonedError, match="repair the disk and restart"):
        wal.append(None, make_entries(41, 1))
    with pytest.raises(StorageError):
        wal.close()
    wal.close()
    files.heal()
    wal = open_wal(files)
    assert wal.last_index() == 20
    wal.append(None, make_entries(21, 20))
    wal.close()


def test_failed_sync_is_not_retried(files: SimulatedFiles) -> None:
    """A second sync could succeed after data was lost, so all further calls fail."""
    wal = open_wal(files, threaded=True)
    files.fail("fdatasync")
    results: SimpleQueue[StorageError | None] = SimpleQueue()
    wal.append(None, make_entries(1, 1), results.put)
    try:
        wal.append(None, make_entries(2, 1), results.put)
    except PoisonedError as error:
        results.put(error)
    for _ in range(2):
        assert isinstance(results.get(timeout=TIMEOUT_S), StorageError)
    with pytest.raises(StorageError):
        wal.close()


def test_recovered_entries_are_durable(files: SimulatedFiles) -> None:
    """Opening the log syncs entries that a killed process left in the page cache."""
    wal = open_wal(files)
    wal.append(None, make_entries(1, 5))
    files.before = stop_at_sync
    with pytest.raises(StorageError):
        wal.sync()
    files.before = None
    files.kill()
    assert open_wal(files).last_index() == 5
    files.crash(Random(1), keep=0.0)
    with closing(open_wal(files)) as wal:
        assert wal.read(1, 6) == make_entries(1, 5)


def test_recovery_rewrites_pages_after_a_failed_sync(files: SimulatedFiles) -> None:
    """Regression: pages marked clean by a failed sync were lost in a power cut."""
    wal = open_wal(files)
    wal.append(HardState(1, 1, 0), make_entries(1, 1, size=600))
    wal.sync()
    wal.append(None, make_entries(2, 1, size=600))
    files.fail("fdatasync")
    with pytest.raises(StorageError):
        wal.sync()
    files.kill()
    wal = open_wal(files)
    index = wal.last_index() + 1
    wal.append(None, make_entries(index, 1, size=600))
    wal.sync()
    files.crash(Random(1), keep=0.0)
    assert open_wal(files).last_index() == index


def test_torn_batch_is_removed_by_the_first_write(files: SimulatedFiles) -> None:
    """Opening changes nothing; the next write zero-fills the rest of the file."""
    wal = open_wal(files)
    wal.append(None, make_entries(1, 1))
    wal.sync()
    witness = files.content(DIRECTORY / WITNESS_NAME)
    wal.append(None, make_entries(2, 1, size=2000))
    wal.close()
    torn = bytearray(files.content(FIRST_SEGMENT))
    torn[1024:1536] = bytes(512)
    files.replace(FIRST_SEGMENT, bytes(torn))
    files.replace(DIRECTORY / WITNESS_NAME, witness)
    before = files.contents(DIRECTORY)
    open_wal(files).close()
    assert files.contents(DIRECTORY) == before
    with closing(open_wal(files)) as wal:
        assert wal.recovery().truncated_bytes > 1000
        assert wal.last_index() == 1
        wal.append(None, make_entries(2, 1))
    assert not any(files.content(FIRST_SEGMENT)[512:])


def test_exception_in_a_callback_stops_the_log(files: SimulatedFiles) -> None:
    """If a callback raises, the writer thread survives but all further calls fail."""
    wal = open_wal(files, threaded=True)

    wal.append(None, make_entries(1, 1), Mock(side_effect=RuntimeError("a bug")))
    with pytest.raises(StorageError, match="a bug"):
        wal.sync()
    with pytest.raises(PoisonedError):
        wal.append(None, make_entries(2, 1))
    with pytest.raises(StorageError):
        wal.close()


def test_reads_detect_corruption(files: SimulatedFiles) -> None:
    """Entries that are read from disk are verified."""
    wal = open_wal(files)
    for first in range(1, 61, 10):
        wal.append(None, make_entries(first, 10))
        wal.sync()
    files.replace(FIRST_SEGMENT, flip(files.content(FIRST_SEGMENT), 700, 1))
    with pytest.raises(CorruptionError, match="offset"):
        wal.read(1, 61)
    assert wal.read(55, 61) == make_entries(55, 6)
    wal.close()


def test_missing_segment_is_detected(files: SimulatedFiles) -> None:
    """A missing first segment or a gap between segments is reported as corruption."""
    wal = open_wal(files)
    for first in range(1, 101, 10):
        wal.append(None, make_entries(first, 10))
    wal.close()
    assert len(segment_paths(files)) == 4
    for path in segment_paths(files)[:2]:
        crashed_files = files.crashed(Random(1), keep=1.0)
        crashed_files.remove(path)
        with pytest.raises(CorruptionError, match="missing"):
            open_wal(crashed_files)


def test_file_permissions(tmp_path: Path) -> None:
    """Directories have mode 0700, and files 0600. Segments are preallocated."""
    wal = SegmentWal(tmp_path / "a" / "wal", b"", False, SMALL)
    path = tmp_path / "a" / "wal" / "0000000000000000-0000000000000000.wal"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700
    assert path.stat().st_size == SMALL.segment_bytes
    wal.close()


def test_invalid_options_are_rejected(files: SimulatedFiles) -> None:
    """The error names the option and its valid range."""
    invalid = {
        "segment_bytes": 100,
        "tail_bytes_max": -1,
        "sample_bytes": 0,
        "zero_bytes": -1,
    }
    for name, value in invalid.items():
        with pytest.raises(ConfigError, match=f"{name} must be between"):
            open_wal(files, replace(SMALL, **{name: value}))


def test_unsafe_no_fsync_disables_syncs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is synced, but callbacks still run."""
    calls: list[int] = []
    monkeypatch.setattr(os, "fdatasync", calls.append, raising=False)
    monkeypatch.setattr(os, "fsync", calls.append)
    options = SegmentOptions(unsafe_no_fsync=True)
    wal = SegmentWal(tmp_path / "wal", b"meta", False, options)
    results: list[object] = []
    wal.append(HardState(1, 1, 0), [Entry(1, 1, b"x")], results.append)
    wal.sync()
    wal.close()
    assert results == [None]
    assert calls == []


def test_concurrent_syncs_write_in_order(files: SimulatedFiles) -> None:
    """Regression: two threads writing at the same time corrupted the file."""
    wal = open_wal(files)
    results: list[int] = []

    def append(index: int) -> None:
        entries = make_entries(index, 1, size=1500)
        wal.append(HardState(1, 1, 0), entries, lambda _: results.append(index))

    second_sync = threading.Thread(target=wal.sync)

    def start_second_sync(operation: Operation) -> None:
        if operation.kind == "fdatasync":
            files.before = None
            append(3)
            append(4)
            second_sync.start()
            second_sync.join(0.1)

    append(1)
    append(2)
    files.before = start_second_sync
    wal.sync()
    second_sync.join(TIMEOUT_S)
    assert results == [1, 2, 3, 4]
    wal.close()
    with closing(open_wal(files)) as wal:
        assert [entry.index for entry in wal.read(1, 5)] == [1, 2, 3, 4]


def test_sync_reports_a_concurrent_failure(
    files: SimulatedFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: sync succeeded if the write failed just after its initial check."""
    wal = open_wal(files, threaded=True)
    files.fail("fdatasync")
    failed = threading.Event()
    wal.append(None, make_entries(1, 1), lambda error: failed.set())
    assert failed.wait(TIMEOUT_S)
    with wal._drain_lock:  # Wait for the writer thread to go idle.
        monkeypatch.setattr(wal, "_check_usable", lambda: None)
    for call in (wal.sync, wal.close):
        with pytest.raises(StorageError):
            call()
