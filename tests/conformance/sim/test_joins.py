"""Members with ``--auto-membership`` scale and lose disks, under the usual faults."""

from __future__ import annotations

from collections import Counter

import pytest

from revstore_sim.cli import run_seed
from revstore_sim.mutants import MUTANTS
from revstore_sim.profile import JOINS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

CHECKERS = {
    "every-member-founds": "one cluster",
    "silent-peer-is-empty": "one cluster",
    "founder-trusts-its-roster": "one cluster",
    "one-survey-is-enough": "one cluster",
    "seat-taken-without-fence": "members stop only after faults",
    "learner-promoted-early": "promotions",
    "founder-serves-alone": "redundancy",
    "silent-member-removed": "removals",
    "removal-ignores-health": "removals",
}


@pytest.mark.sample(every=2)
@pytest.mark.parametrize("first", range(0, 300, 75))
def test_one_cluster(first, long_run):
    """There is never a second cluster, and the first ends with the wanted members."""
    counters = Counter()
    for seed in range(first, first + (75 if long_run else 1)):
        outcome = run_seed(seed, JOINS, "")
        replay = f"replay: revstore sim --seed {seed} --profile joins --trace"
        assert outcome.ok, f"{outcome.checker}: {outcome.message}\n{replay}"
        counters.update(outcome.counters)
    assert counters["joins: members that took a new seat"]
    if long_run:
        assert counters["joins: reused volumes"]
        assert counters["fault: lost disk"]
        assert counters["fault: one survivor, changing"]


@pytest.mark.long
@pytest.mark.parametrize("name", CHECKERS)
def test_each_rule_is_needed(name):
    """Breaking a rule leads to the harm that the rule prevents."""
    seeds = (*MUTANTS[name].seeds, *range(60))
    assert CHECKERS[name] in (run_seed(seed, JOINS, name).checker for seed in seeds)
