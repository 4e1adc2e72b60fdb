"""After a disk failure, requests are rejected and no acknowledged write is lost."""

from __future__ import annotations

import errno
import os
import re
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import pytest

import revstore
from revstore import errors
from revstore.errors import ApiError, PoisonedError, StorageError
from revstore_member.replica.settings import MemberSettings
from revstore_wal.options import SegmentOptions
from tests.system.crash.disk import Machine, Plugins
from tests.system.crash.model import Model, Summary, summarize_recent
from tests.system.crash.power import Member
from tests.system.crash.workload import Workload

SMALL_SEGMENTS = SegmentOptions(
    segment_bytes=6000, tail_bytes_max=1500, sample_bytes=700
)
SETTINGS: dict[str, Any] = {
    "snapshot_count": 5,
    "catchup_entries": 1,
    "compaction_sleep_s": 0.0,
    "flush_interval_s": 1.0,
}
OPS = 25
LOG_FAULTS = [
    ("pwrite", errno.EIO),
    ("pwrite", errno.ENOSPC),
    ("fdatasync", errno.EIO),
    ("fallocate", errno.ENOSPC),
    ("rename", errno.EIO),
    ("fsync_dir", errno.EIO),
    ("truncate", errno.EIO),
    ("remove", errno.EIO),
]


class FailingRun:
    """Runs a workload until a failure, then checks rejection and recovery."""

    def __init__(self, kind: str, workdir: Path) -> None:
        workdir.mkdir()
        self.plugins = Plugins(kind)
        self.machine = Machine(kind, workdir, SMALL_SEGMENTS)
        self.member = Member(self.machine, self.plugins, SETTINGS)
        self.member.shell.settle()
        self._workload = Workload(Random(5), 0, 1)
        self._model = Model()
        self._states: list[Summary] = [summarize_recent(self._model.store)]
        self._acknowledged = 0

    @property
    def failed(self) -> bool:
        """Whether the member has stopped."""
        return self.member.shell.replica.stopped

    def run(self) -> None:
        """Send requests one at a time until the member stops."""
        shell = self.member.shell
        for _ in range(OPS):
            op = self._workload.next(
                self._model.revision, self._model.store.compact_revision
            )
            self._model.apply(op.tag, op.payload)
            self._states.append(summarize_recent(self._model.store))
            results = self.member.propose(op)
            try:
                shell.clock.time += 0.2
                shell.replica.tick()
                shell.settle()
            except StorageError:
                shell.replica.pump()
            assert len(results) == 1, "a request got no response"
            if isinstance(results[0], ApiError):
                assert results[0].code == errors.Code.UNAVAILABLE, results
                assert self.failed
                return
            self._acknowledged += 1
            if self.failed:
                return

    def check_rejected(self) -> None:
        """Check that reads and writes fail with an error naming the root cause."""
        replica = self.member.shell.replica
        results = self.member.shell.put(b"0/late")
        reads: list[ApiError | None] = []
        replica.read(reads.append)
        for response in (*results, *reads):
            assert isinstance(response, ApiError), response
            assert response.code == errors.Code.UNAVAILABLE
            assert "restart the member" in response.message
            assert str(replica.failure) in response.message

    def check_reopened(self, machine: Machine) -> None:
        """Check that acknowledged writes survive; an in-flight write may be lost."""
        member = Member(machine, self.plugins, SETTINGS)
        member.shell.settle()
        actual = summarize_recent(member.store)
        assert member.shell.replica.failure is None
        member.crash()
        assert actual in self._states[self._acknowledged :], actual

    def check_recovery(self) -> None:
        """Check recovery after a process kill and after a power cut."""
        self.machine.files.heal()
        random = Random(1)
        cut = self.machine.power_cut(random)
        killed = self.machine.killed()
        self.member.crash()
        self.check_reopened(cut)
        self.check_reopened(killed)
        self._model.close()


@pytest.mark.slow
@pytest.mark.sample("pwrite-28", "fdatasync-5", "rename-5")
@pytest.mark.parametrize(("kind", "code"), LOG_FAULTS)
def test_wal_failure(tmpfs_path: Path, kind: str, code: int) -> None:
    """No WAL write or sync is attempted after one has failed."""
    failures = 0
    for number in (*range(1, 16), 20, 40):
        run = FailingRun("lmdb", tmpfs_path / str(number))
        files = run.machine.files
        files.fail(kind, count=number, code=code)
        files.trace = []
        run.run()
        if not run.failed:
            run.member.crash()
            break
        failures += 1
        run.check_rejected()
        with pytest.raises(StorageError):
            run.member.shell.replica.wal.sync()
        assert _after_failure(files.trace, kind, number) <= {"remove"}
        run.check_recovery()
    assert failures >= 2, f"{kind} failed only {failures} times"


def _after_failure(trace: list[Any], kind: str, number: int) -> set[str]:
    """Return the kinds of operations that followed the failed one."""
    kinds = [operation.kind for operation in trace]
    positions = [position for position, name in enumerate(kinds) if name == kind]
    return set(kinds[positions[number - 1] + 1 :])


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["memory", "lmdb", "rocksdb"])
def test_backend_failure(tmpfs_path: Path, engine: str) -> None:
    """A failed flush stops the member; acknowledged writes are in the WAL."""
    for number in range(1, 6):
        run = FailingRun(engine, tmpfs_path / str(number))
        backend = run.machine.backend
        assert backend is not None
        backend.writes_left = number - 1
        run.run()
        assert run.failed
        run.check_rejected()
        with pytest.raises(PoisonedError):
            run.member.store.flushes.begin()
        assert backend.writes_left == -1, "a failed write was followed by another"
        run.check_recovery()


def handle_of(path: Path) -> int:
    """Return this process's descriptor for a file."""
    for handle in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            if os.path.samestat(os.fstat(handle), path.stat()):
                return handle
    raise AssertionError(f"{path} is not open")


@pytest.mark.parametrize("flags", [os.O_WRONLY, os.O_RDONLY], ids=["sync", "write"])
def test_embedded_store_reports_failure_to_every_caller(
    tmp_path: Path, flags: int
) -> None:
    """The first call raises the disk error, later ones PoisonedError; close() works."""
    store = revstore.open(tmp_path / "data", backend="lmdb")
    assert store.put(b"kept", b"1").revision == 2
    (segment,) = tmp_path.rglob("*.wal")
    handle, content = handle_of(segment), segment.read_bytes()
    # The null device cannot be synced, and a read-only descriptor cannot be written.
    working, broken = os.dup(handle), os.open(os.devnull, flags)
    os.dup2(broken, handle)
    with pytest.raises(StorageError, match=r"\[Errno \d+\]") as failure:
        store.put(b"lost", b"1")
    os.dup2(working, handle)
    os.close(working)
    os.close(broken)
    (cause,) = set(re.findall(r"Errno \d+", str(failure.value)))
    for _ in range(2):
        with pytest.raises(PoisonedError, match=cause):
            store.put(b"rejected", b"1")
    store.close()
    assert segment.read_bytes() == content, "the log was written after the failure"
    with revstore.open(tmp_path / "data") as store:
        assert store.get(b"kept") is not None
        assert store.get(b"rejected") is None


def test_settings_are_regular_member_settings() -> None:
    """The settings that force frequent purges here are not test-only."""
    assert set(SETTINGS) <= set(MemberSettings.__struct_fields__)
