"""A power cut between any two system calls made by a store or its backend.

A child writes to an embedded store under strace. Its calls are replayed on a simulated
disk, where a power cut may keep or drop each unsynced sector and directory entry. The
resulting directory is then opened.

Covered: the data directory and its manifest, the WAL and its zeros, LMDB's file (meta
pages and torn commits), RocksDB's log, tables and manifests, purging, compaction,
shrinking and closing. As on a journaling file system, directory entries persist in order
and a torn append leaves a prefix of the data. RocksDB relies on that for its manifest;
our WAL does not (``test_power_cut`` tears it sector by sector).

Not covered: disks that lie about syncs. No file on the disk is written through a map.
"""

from __future__ import annotations

import shutil
from fnmatch import fnmatch
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

import revstore
from revstore_conformance.replay import Replay
from revstore_conformance.simulated_disk import (
    EVERYTHING,
    METADATA_ONLY,
    write_contents,
)
from revstore_conformance.system_calls import (
    parse_trace,
    record,
    unavailable_reason,
)
from revstore_member.replica.startup.open_marker import remove_marker
from tests.system.crash.child import Plan
from tests.system.crash.frames import Begin, Done, Failed, Frame, split_frames
from tests.system.crash.model import Model, Summary, summarize_recent

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(bool(unavailable_reason()), reason=unavailable_reason()),
]

POINTS_MIN = 250
SETTINGS: dict[str, Any] = {
    "flush_interval_s": 0.0,
    "snapshot_count": 6,
    "catchup_entries": 1,
    "compaction_sleep_s": 0.0,
    "compaction_batch_limit": 10,
}
WAL_OPTIONS = {"segment_bytes": 20_000, "zero_bytes": 4096}
BACKEND_OPTIONS: dict[str, dict[str, Any]] = {
    "lmdb": {},
    "rocksdb": {"write_buffer_bytes": 64 * 1024},
}


class Recording:
    """A child's system calls, and the expected state after each of its requests."""

    def __init__(
        self, root: Path, backend: str, seed: int, path: str = "plain"
    ) -> None:
        root.mkdir()
        self.root = root
        self.backend = backend
        self.plan = Plan(
            directory=str(root / "data"),
            backend=backend,
            run=1,
            seed=seed,
            known=1,
            ops=45,
            ingests=path == "ingests",
            has_passes=path == "passes",
            skips_log=path == "skips_log",
            shrinks=2 if path == "shrinks" else 0,
            settings=SETTINGS,
            backend_options=BACKEND_OPTIONS[backend],
            wal_options=WAL_OPTIONS,
        )
        self.trace = root.with_name("trace")
        command = ["tests.system.crash.child", msgspec.json.encode(self.plan).decode()]
        record(command, self.trace)
        replay = Replay(root)
        for call in parse_trace(self.trace):
            replay.apply(call)
        self.states = _states(list(split_frames(bytes(replay.output))))

    def has_zeros_in_log(self) -> bool:
        """Return whether a whole piece of zeros was written ahead of the records."""
        piece = [bytes(WAL_OPTIONS["zero_bytes"])]
        writes = (call for call in parse_trace(self.trace) if call.name == "pwrite64")
        return any(call.strings() == piece for call in writes)

    def check_cut(self, replay: Replay, random: Random, workdir: Path) -> None:
        """Cut the power now, and check that the store recovers a prefix."""
        replay.files.crashed(random, in_order=True).dump(self.root, workdir)
        self._check(replay, workdir)

    def check_gap(self, replay: Replay, workdir: Path) -> bool:
        """Cut the power and drop the older log's tail; return whether there are two."""
        everything = replay.files.after_cut(EVERYTHING).contents(self.root)
        synced = replay.files.after_cut(METADATA_ONLY).contents(self.root)
        logs = sorted(name for name in everything if fnmatch(name, "*/[0-9]*.log"))
        if len(logs) < 2:
            return False
        if everything[logs[-2]] != synced[logs[-2]]:
            write_contents(everything | {logs[-2]: synced[logs[-2]]}, workdir)
            self._check(replay, workdir)
        return True

    def _check(self, replay: Replay, workdir: Path) -> None:
        """Open the surviving files and verify their state."""
        frames = list(split_frames(bytes(replay.output)))
        done = sum(isinstance(frame, Done) for frame in frames)
        begun = sum(isinstance(frame, Begin) for frame in frames)
        # The files were copied to another disk, so bypass the copy check.
        remove_marker(workdir / "data")
        with revstore.open(
            workdir / "data",
            backend=self.backend,
            backend_options=self.plan.backend_options,
            wal_options=WAL_OPTIONS,
        ) as store:
            actual = store.run(lambda replica: summarize_recent(replica.store))
            allowed = self.states[done : begun + 1]
            assert actual in allowed, (
                f"found {actual}\nafter {done} of {begun}: {allowed}"
            )
            assert store.put(b"0/after", b"").revision == actual.revision + 1
            if self.backend == "rocksdb":
                assert store.run(lambda replica: replica.backend.verify()) == []
        shutil.rmtree(workdir)


def _states(frames: list[Frame]) -> list[Summary]:
    """Return the expected state after each prefix of the requests."""
    model = Model()
    states = [summarize_recent(model.store)]
    for frame in frames:
        assert not isinstance(frame, Failed), frame
        if isinstance(frame, Begin):
            model.apply(frame.tag, frame.payload)
            states.append(summarize_recent(model.store))
    model.close()
    return states


@pytest.mark.sample("lmdb-shrinks", "rocksdb-ingests")
@pytest.mark.parametrize(
    ("backend", "path"),
    [
        ("lmdb", "plain"),
        ("lmdb", "passes"),
        ("lmdb", "shrinks"),
        *(("rocksdb", path) for path in ("plain", "ingests", "skips_log", "shrinks")),
    ],
)
def test_nothing_acknowledged_is_lost(
    tmpfs_path: Path, backend: str, path: str, long_run: bool
) -> None:
    """Acknowledged writes survive a power cut between any two system calls."""
    recording = Recording(tmpfs_path / "root", backend, seed=3, path=path)
    has_ingested = any(call.name == "link" for call in parse_trace(recording.trace))
    assert has_ingested == (path == "ingests")
    assert recording.has_zeros_in_log()
    random = Random(3)
    replay = Replay(recording.root)
    points = 0
    for call in parse_trace(recording.trace):
        before = replay.files.operation_count()
        replay.apply(call)
        if replay.files.operation_count() == before:
            continue
        points += 1
        # Each cut opens the store, so a short run cuts at a third of the points.
        if not long_run and random.randrange(3):
            continue
        try:
            recording.check_cut(replay, random, tmpfs_path / "cut")
        except Exception as error:
            raise AssertionError(f"cut after {call.name}, {points}: {error}") from error
    assert points >= POINTS_MIN


def test_no_gap_between_rocksdb_logs(tmpfs_path: Path) -> None:
    """RocksDB rotates logs without syncing, and would replay past a resulting gap."""
    recording = Recording(tmpfs_path / "root", "rocksdb", seed=3)
    replay, has_rotated = Replay(recording.root), False
    for call in parse_trace(recording.trace):
        replay.apply(call)
        if call.name in ("write", "pwrite64"):
            has_rotated |= recording.check_gap(replay, tmpfs_path / "cut")
    assert has_rotated
