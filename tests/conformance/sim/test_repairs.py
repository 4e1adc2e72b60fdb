"""Clusters survive overlapping damage, and each rule of a repair is needed for that."""

from __future__ import annotations

from collections import Counter

import pytest

from revstore_sim.cli import run_seed
from revstore_sim.mutants import is_broken_mutant
from revstore_sim.profile import REPAIRS

pytestmark = pytest.mark.slow

EXERCISED = (
    "repairs: backend copies",
    "repairs: rebuilds",
    "repairs: given up at the limit",
    "repairs: short of space",
    "fault: overlapping damage on two members",
    "fault: crash during a repair",
    "fault: rolled-back directory",
    "changes during a repair",
)
CHECKERS = {
    "outdated-mark-in-backend": "vote restrictions",
    "intact-log-given-up": "intact logs",
    "repair-needs-three-copies": "room for a repair",
    "repair-ignores-space": "room for a repair",
    "restart-resets-repair-limit": "repair limit",
    "damage-escapes-callbacks": "no unexpected exception",
}


@pytest.mark.timeout(0)
@pytest.mark.long
def test_overlapping_faults(long_run):
    """No seed violates a guarantee, and together they run both kinds of repair."""
    total = Counter()
    for seed in range(300 if long_run else 30):
        # Any change to a repair's steps moves the rare events to other seeds.
        if not long_run and seed >= 5 and all(total[name] for name in EXERCISED):
            break
        outcome = run_seed(seed, REPAIRS, "")
        replay = f"replay: revstore sim --seed {seed} --profile repairs --trace"
        assert outcome.ok, f"{outcome.checker}: {outcome.message}\n{replay}"
        total.update(outcome.counters)
    counts = {name: total[name] for name in EXERCISED}
    print(counts)  # noqa: T201 - shown with -s
    assert all(counts.values()), counts


@pytest.mark.sample("intact-log-given-up")
@pytest.mark.parametrize("name", CHECKERS)
def test_mutant_is_caught_by_several_seeds(name, long_run):
    """The rule's own checker catches it; the seeds are simply tried in order."""
    needed = 5 if long_run else 1
    caught = 0
    for seed in range(100 if long_run else 40):
        outcome = run_seed(seed, REPAIRS, name)
        assert not is_broken_mutant(outcome.message), outcome.message
        caught += outcome.checker == CHECKERS[name]
        if caught == needed:
            return
    pytest.fail(f"only {caught} seeds caught {name}")
