"""Short simulator runs; use ``revstore sim`` for long ones."""

from __future__ import annotations

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from revstore_member.state.mvcc import store
from revstore_member.state.mvcc.writes import write
from revstore_member.state.mvcc.writes.tombstones import RangeTombstone
from revstore_sim.profile import CALM, PROFILES, STANDARD
from revstore_sim.run import Run

pytestmark = pytest.mark.slow

# For each profile: seeds, overrides, and a counter that must be nonzero.
RUNS: dict[str, tuple[range, dict[str, float], str]] = {
    "standard": (range(12), {"operations_min": 300}, "elections won"),
    "harsh": (range(3), {"operations_min": 100}, "checked: operations"),
    "framed": (range(3), {"operations_min": 200}, "links with framing grpc"),
    "batched": (range(2), {"operations_min": 300}, "calls served in batches"),
    "losses": (range(1, 3), {"lost_disk_every_s": 0.5}, "fault: lost disk"),
    "damage": (range(2), {"damage_every_s": 0.2}, "members that detected damage"),
    "stalls": (
        range(1, 2),
        {"fault_phase_s": 60.0, "stall_s": 5.0},
        "checked: handovers",
    ),
    "elections": (range(1), {}, "leadership transfers"),
    "solo": (range(3), {"fault_phase_s": 15.0}, "checked: operations"),
}
SHORT = {"fault_phase_s": 20.0, "operations_min": 200, "fault_phase_max_s": 30.0}


@pytest.mark.sample("*-1", "elections-0", "standard-[02]")
@pytest.mark.parametrize(
    ("name", "seed"), [(name, seed) for name in RUNS for seed in RUNS[name][0]]
)
def test_profile(name: str, seed: int) -> None:
    """The cluster upholds its guarantees under faults and recovers afterwards."""
    _, overrides, counter = RUNS[name]
    outcome = Run(seed, replace(PROFILES[name], **SHORT | overrides)).run()
    replay = f"replay: revstore sim --seed {seed} --profile {name} --trace"
    assert outcome.ok, f"{outcome.checker}: {outcome.message}\n{replay}"
    assert outcome.counters[counter] > 0
    assert name == "solo" or outcome.counters["checked: digests compared"] > 0


@pytest.mark.parametrize("name", PROFILES)
def test_most_seeds_run_in_a_servers_mode(name: str) -> None:
    """Every profile gives its members a server's mode for most seeds."""
    worlds = [Run(seed, PROFILES[name]).world for seed in range(12)]
    assert sum(world.profile.batching for world in worlds) > 6


def test_range_tombstones(monkeypatch: pytest.MonkeyPatch, long_run: bool) -> None:
    """The guarantees also hold if every lease expiry creates a range tombstone."""
    created = Mock(wraps=RangeTombstone)
    monkeypatch.setattr(write, "RangeTombstone", created)
    for module in (store, write):
        monkeypatch.setattr(module, "PAGE_ROWS", 1)
    for seed in range(40 if long_run else 2):
        outcome = Run(seed, replace(STANDARD, **SHORT)).run()
        assert outcome.ok, f"seed {seed}: {outcome.checker}: {outcome.message}"
        assert created.called
        created.reset_mock()


def test_solo_and_raft_return_the_same_results() -> None:
    """Without faults, a single member behaves the same under either plugin."""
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
        assert outcome.ok, outcome.message
        history = run.clients[0].history
        histories.append(
            [(op.then, op.compares, op.succeeded, op.seen) for op in history]
        )
    common = min(map(len, histories))
    assert common > 20
    assert histories[0][:common] == histories[1][:common]


def test_every_operation_completes_without_faults() -> None:
    """The calm profile injects no faults, so no result is unknown."""
    profile = replace(CALM, fault_phase_s=8.0, operations_min=100)
    outcome = Run(1, profile).run()
    assert outcome.ok, outcome.message
    assert not [name for name in outcome.counters if name.startswith("fault:")]
    assert outcome.counters.get("operations with unknown outcome", 0) == 0


SCRIPT = """
import hashlib, msgspec
from revstore_sim.profile import STANDARD
from revstore_sim.run import Run
digest = hashlib.sha256()
profile = msgspec.structs.replace(STANDARD, fault_phase_s=12.0, operations_min=0)
Run(3, profile, lambda line: digest.update(line.encode())).run()
print(digest.hexdigest())
"""


def test_transcript_is_reproducible_across_processes() -> None:
    """The transcript does not depend on hash values, which differ between processes."""
    command = [sys.executable, "-c", SCRIPT]
    first, second = (
        subprocess.check_output(
            command, env=os.environ | {"PYTHONHASHSEED": seed}, timeout=120
        )
        for seed in ("1", "2")
    )
    assert first == second
