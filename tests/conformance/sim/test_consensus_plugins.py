"""The simulator runs any installed consensus plugin, within its capabilities."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from revstore.cli.main import main
from revstore_sim.consensus import plugins, with_consensus
from revstore_sim.profile import FORCING, STANDARD
from revstore_sim.run import Run
from tests.support.plugins.distributions import Site, site
from tests.support.plugins.viewstamped import Viewstamped

__all__ = ["site"]

SHORT = replace(STANDARD, operations_min=0, kv_clients=5)


@pytest.fixture(autouse=True)
def installed(site: Site) -> Iterator[None]:
    """Install Viewstamped Replication and the example plugin."""
    modules = {
        "viewstamped": "tests.support.plugins.viewstamped",
        "single": "revstore_single.plugin",
    }
    site.distribution("other-consensus", modules)
    plugins.cache_clear()
    yield
    plugins.cache_clear()


@pytest.mark.slow
def test_another_protocol_runs() -> None:
    """Viewstamped Replication survives faults, snapshots and membership changes."""
    missing = {"snapshots installed", "members added", "leadership transfers"}
    # Any change to the members' messages changes what a seed covers.
    for seed in range(6):
        outcome = Run(seed, with_consensus(SHORT, "viewstamped", {})).run()
        assert outcome.ok, outcome
        assert "joint changes proposed" not in outcome.counters
        missing = {name for name in missing if not outcome.counters.get(name)}
        if not missing:
            break
    assert not missing


@pytest.mark.slow
def test_forced_recovery_is_noticed_without_rebuild() -> None:
    """The members that return must stop, whatever their consensus can do."""
    outcome = Run(0, with_consensus(FORCING, "viewstamped", {})).run()
    assert outcome.ok, outcome


@pytest.mark.slow
def test_single_member_plugin_runs_alone() -> None:
    """A plugin without ``multi_member`` gets a cluster of one."""
    outcome = Run(0, with_consensus(SHORT, "single", {})).run()
    assert outcome.ok, outcome
    assert outcome.counters["clusters of 1"] == 1


@pytest.mark.slow
def test_fault_in_a_plugin_is_reported(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A primary that commits alone is caught, and the command repeats that run."""
    monkeypatch.setattr(
        Viewstamped, "reached_by_quorum", lambda self, values: values.get(self.id, 0)
    )
    assert main(["sim", "--seed", "0", "--consensus", "viewstamped"]) == 1
    output = capsys.readouterr().out
    assert "failed check: commit durability" in output
    assert "--profile standard --consensus viewstamped --trace" in output


def test_options_reach_the_plugin() -> None:
    """Members are started with the plugin's options."""
    run = Run(0, with_consensus(SHORT, "raft", {"pre_vote": "false"}))
    run.cluster.start()
    assert not run.cluster.nodes[0].replica.consensus._raft.config.pre_vote


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ("--consensus postgres", "revstore conformance run postgres"),
        ("--consensus paxos", "no consensus plugin 'paxos'"),
        ("--consensus viewstamped --profile damage", "capability 'rebuild'"),
        ("--consensus solo --profile forcing", "capability 'multi_member'"),
        ("--consensus solo --mutants", "mutants cannot be run"),
        ("--option speed=1", "no option 'speed'"),
        ("--seed 0 --option inflight_messages_max=0", "must be at least 1"),
        ("--option speed", "is not KEY=VALUE"),
    ],
)
def test_impossible_run_is_refused(
    arguments: str, reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """The error says why, before any run starts."""
    assert main(["sim", *arguments.split()]) != 0
    assert reason in capsys.readouterr().err
