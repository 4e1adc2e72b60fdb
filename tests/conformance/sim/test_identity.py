"""Copied disks and forced recoveries in the simulator."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from revstore_sim.cli import run_seed
from revstore_sim.mutants import MUTANTS
from revstore_sim.profile import COPIES, FORCING, PROFILES

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

CHECKERS = {
    "original-not-recognized": "copies",
    "copy-trusts-silence": "copies",
    "forced-copy-keeps-its-urls": "copies",
    "returning-member-serves": "returning members",
    "running-majority-gives-way": "running majority",
    "restart-forgets-the-majority": "running majority",
    "silent-survivor-is-believed": "running majority",
    "returning-member-drops-writes": "acknowledged writes",
}


def run_seeds(profile, seeds):
    counters = Counter()
    for seed in seeds:
        outcome = run_seed(seed, profile, "")
        replay = f"replay: revstore sim --seed {seed} --profile {profile.name} --trace"
        assert outcome.ok, f"{outcome.checker}: {outcome.message}\n{replay}"
        counters.update(outcome.counters)
    return counters


def test_copies_leave_the_originals_alone(long_run):
    """No copy that can know what it is calls a peer, and no original stops."""
    profile = COPIES if long_run else replace(COPIES, operations_min=0)
    kinds = {"deployment", "address", "same flags", "forced"}
    counters = Counter()
    # Any change to the members' messages changes what a seed covers.
    for seed in range(100 if long_run else 6):
        counters += run_seeds(profile, [seed])
        missing = {kind for kind in kinds if not counters[f"copies: {kind}"]}
        if not missing and not long_run:
            break
    assert not missing
    assert counters["checked: copies"]


def test_members_after_a_forced_recovery(long_run):
    """Returning members give way and keep their writes; a running majority goes on."""
    counters = run_seeds(FORCING, range(300) if long_run else (0, 1, 6))
    assert counters["forcing: members that kept their data"]
    assert counters["forcing: majorities that went on"]


@pytest.mark.sample(every=3)
@pytest.mark.parametrize("name", CHECKERS)
def test_each_rule_is_needed(name):
    """Breaking a rule leads to the harm that the rule prevents."""
    mutant = MUTANTS[name]
    profile, seeds = PROFILES[mutant.profile], (*mutant.seeds, *range(20))
    assert CHECKERS[name] in (run_seed(seed, profile, name).checker for seed in seeds)
