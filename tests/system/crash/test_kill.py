"""SIGKILL at random points, reopening the same directory each time.

Anything written to a file survives a kill, so this test covers the loss of in-memory
state, kills during recovery, and files left half-updated between two calls. See
``test_power_cut`` and ``test_system_calls`` for power cuts.

Either the parent kills the child after a random amount of output, or the child kills
itself after a random number of function calls while opening, writing or closing.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.system.crash.kills import KillLoop, Zygote

KILLS = 50
"""Each check reads the whole history, so many short runs are cheaper than few long."""
SEEDS = range(1, 7)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.sample("lmdb-1")
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_nothing_acknowledged_is_lost(
    tmp_path: Path, tmpfs_path: Path, backend: str, seed: int, long_run: bool
) -> None:
    """Acknowledged writes survive each of 50 kills (3,000 per backend if long)."""
    # A kill has the same effect on any file system, so only one seed uses a real disk.
    workdir = tmp_path if seed == SEEDS[0] else tmpfs_path
    with Zygote() as zygote:
        loop = KillLoop(zygote, workdir / "data", backend, seed)
        loop.run(KILLS * 10 if long_run else KILLS)
    assert loop.kills_in_open >= loop.kills // 10
    assert loop.checked >= loop.kills // 2
