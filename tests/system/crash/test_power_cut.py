"""A power cut at every write boundary of several seeded runs.

Unsynced WAL sectors and directory entries are dropped or torn, and the backend is
rolled back as far as its guarantees allow. The runs also include log purges and power
cuts during recovery. ``test_system_calls`` covers cuts in the middle of a backend
write.
"""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest

from revstore_member.state.mvcc.writes.disk_room import DiskRoom
from tests.system.crash.power import PowerRun

POINTS = {"memory": 250, "lmdb": 200, "rocksdb": 150}
"""Power cuts per test; at least 800 for each seed, over all of ``MEMBERS``."""
RUNS_MAX = 5
SEEDS = (1, 1001)
MEMBERS = [(kind, "solo") for kind in sorted(POINTS)] + [("lmdb", "raft")]


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.sample("rocksdb-solo-1", "lmdb-raft-1")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("kind", "consensus"), MEMBERS)
def test_nothing_acknowledged_is_lost(
    tmpfs_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    kind: str,
    consensus: str,
    seed: int,
    long_run: bool,
) -> None:
    """After any power cut, a member recovers a prefix with all acknowledged writes."""
    if kind == "rocksdb":  # Some of these small batches then skip its log.
        monkeypatch.setattr("revstore_rocksdb.journal.TABLE_SHARE_MIN", 1e-4)
    # About every other flush finds no room, and parks its deleted rows.
    disk = Random(seed)
    monkeypatch.setattr(DiskRoom, "fits", lambda room, size: disk.random() < 0.5)
    target = POINTS[kind] * (20 if long_run else 1)
    purges = 0 if kind == "memory" else target // 10
    runs: list[PowerRun] = []
    while (remaining := target - sum(run.points for run in runs)) > 0 or (
        # A seed may draw settings under which a short run never purges its log.
        len(runs) < RUNS_MAX and sum(run.purged for run in runs) < purges
    ):
        workdir = tmpfs_path / str(len(runs))
        workdir.mkdir()
        runs.append(PowerRun(kind, workdir, seed + len(runs), consensus))
        runs[-1].run(remaining if remaining > 0 else target)
    assert sum(run.torn for run in runs) > 0
    assert sum(run.replayed for run in runs) >= target // 4
    assert sum(run.purged for run in runs) >= purges
