"""Short runs of the simulator; use ``revstore sim`` for long ones."""

from __future__ import annotations

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore.state.mvcc import store, write
from revstore.state.mvcc.tombstones import RangeTombstone
from revstore_sim.profile import (
    BATCHED,
    CALM,
    FRAMED,
    HARSH,
    LOSSES,
    SOLO,
    STANDARD,
    Profile,
)
from revstore_sim.run import Run

# Profile, seeds, changed settings, and a counter that must not be 0.
RUNS = (
    (STANDARD, range(12), {"operations_min": 300}, "elections won"),
    (HARSH, range(3), {"operations_min": 100}, "checked: operations"),
    (FRAMED, range(3), {"operations_min": 200}, "links with framing grpc"),
    (BATCHED, range(1), {"operations_min": 300}, "checked: operations"),
    (LOSSES, range(1, 3), {"lost_disk_every_s": 0.5}, "fault: lost disk"),
    (SOLO, range(3), {"fault_phase_s": 15.0}, "checked: operations"),
)
SHORT = {"fault_phase_s": 20.0, "operations_min": 200, "fault_phase_max_s": 30.0}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("profile", "seed", "counter"),
    [
        pytest.param(
            replace(profile, **SHORT | settings),
            seed,
            counter,
            id=f"{profile.name}-{seed}",
        )
        for profile, seeds, settings, counter in RUNS
        for seed in seeds
    ],
)
def test_profile(profile: Profile, seed: int, counter: str) -> None:
    """The cluster keeps its guarantees under faults, and recovers afterwards."""
    outcome = Run(seed, profile).run()
    replay = f"replay: revstore sim --seed {seed} --profile {profile.name} --trace"
    assert outcome.ok, f"{outcome.checker}: {outcome.text}\n{replay}"
    assert outcome.counters[counter] > 0


@pytest.mark.slow
def test_range_tombstones(monkeypatch: pytest.MonkeyPatch, long_run: bool) -> None:
    """The guarantees also hold if every lease ends with a range tombstone."""
    created = Mock(wraps=RangeTombstone)
    monkeypatch.setattr(write, "RangeTombstone", created)
    for module in (store, write):
        monkeypatch.setattr(module, "PAGE_ROWS", 1)
    for seed in range(40 if long_run else 2):
        outcome = Run(seed, replace(STANDARD, **SHORT)).run()
        assert outcome.ok, f"seed {seed}: {outcome.checker}: {outcome.text}"
        assert created.called
        created.reset_mock()


@pytest.mark.slow
def test_solo_and_raft_return_the_same_results() -> None:
    """Without faults, a single member responds equally with both consensus plugins."""
    histories = []
    for consensus in ("solo", "raft"):
        profile = replace(
            CALM,
            sizes=(1,),
            consensus=consensus,
            kv_clients=1,
            lease_clients=0,
            watch_clients=0,
            fault_phase_s=10.0,
            operations_min=0,
        )
        run = Run(5, profile)
        outcome = run.run()
        assert outcome.ok, outcome.text
        history = run.clients[0].history
        histories.append(
            [(op.then, op.compares, op.succeeded, op.seen) for op in history]
        )
    common = min(map(len, histories))
    assert common > 20
    assert histories[0][:common] == histories[1][:common]


@pytest.mark.slow
def test_every_operation_completes_without_faults() -> None:
    """The calm profile injects no faults, so no result is unknown."""
    profile = replace(CALM, fault_phase_s=8.0, operations_min=100)
    outcome = Run(1, profile).run()
    assert outcome.ok, outcome.text
    assert not [name for name in outcome.counters if name.startswith("fault:")]
    assert outcome.counters.get("operations of unknown outcome", 0) == 0
