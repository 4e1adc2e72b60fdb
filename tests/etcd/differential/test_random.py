"""revstore and a real etcd respond identically to thousands of random operations."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.differential.harness import (
    FAILURES,
    SEED_VARIABLE,
    Run,
    get_seed,
    shrink,
)
from tests.support.differential.ops import CloseWatches, Op, Restart
from tests.support.differential.runner import MismatchError
from tests.support.differential.sides import Side
from tests.support.etcd import needs_etcd

OPS, RESTARTS = 2_600, 2
"""Per run; there are two runs per backend."""

OPS_LONG, RESTARTS_LONG = 20_000, 20
SHRINK_RUNS = 60


@needs_etcd
@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.sample("lmdb-1")
@pytest.mark.parametrize("default_seed", [1, 2])
@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_random_operations_match_etcd(
    tmp_path: Path, backend: str, default_seed: int, long_run: bool
) -> None:
    """Responses, events and hashes match etcd across restarts, except as documented."""
    seed = get_seed(default_seed + 10 * len(backend))
    run = Run(backend, tmp_path)
    count, restarts = (OPS_LONG, RESTARTS_LONG) if long_run else (OPS, RESTARTS)
    try:
        run.generate(seed, count, restarts)
    except FAILURES as error:
        pytest.fail(_report(run, seed, error, long_run), pytrace=False)
    assert len(run.ops) >= count
    assert run.final_revision > count // 5
    assert {op.kill for op in run.ops if isinstance(op, Restart)} == {False, True}
    assert run.differences.used["hash revision"] > count // 50
    unused = run.differences.unused()
    assert not unused, f"seed {seed}: differences not exercised: {unused}"


def _report(run: Run, seed: int, error: Exception, long_run: bool) -> str:
    option = " --long" if long_run else ""
    command = (
        f"{SEED_VARIABLE}={seed} pytest -n 0 {__name__.replace('.', '/')}.py"
        f" -k '{run.backend} and 1'{option}"
    )
    kept = shrink(run.ops, run.reproduces, SHRINK_RUNS) if long_run else run.ops
    tail = "\n".join(str(op) for op in kept[-60:])
    return (
        f"operation {len(run.ops)} of seed {seed} differs; rerun with\n  {command}\n"
        f"{error}\nlast of {len(kept)} operations:\n{tail}"
    )


@needs_etcd
@pytest.mark.etcd
@pytest.mark.slow
def test_wrong_response_is_detected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A single mismatch stops the run at that operation."""
    real_call = Side.call

    async def call(side: Side, name: str, request: Any) -> Any:
        response: Any = await real_call(side, name, request)
        if side.name == "revstore" and name == "DeleteRange":
            response.deleted += 1
        return response

    monkeypatch.setattr(Side, "call", call)
    run = Run("memory", tmp_path)
    with pytest.raises(MismatchError, match="deleted: "):
        run.generate(1, 500, 0)
    assert str(run.ops[-1]).startswith("Unary DeleteRange")


def test_shrinking() -> None:
    """A failure that needs two operations shrinks to exactly those two."""
    ops: list[Op] = [CloseWatches(number) for number in range(100)]

    def differs(subset: object) -> bool:
        assert isinstance(subset, list)
        return ops[17] in subset and ops[20] in subset

    assert shrink(ops, differs, 1000) == [ops[17], ops[20]]
    assert len(shrink(ops, differs, 3)) == 50
