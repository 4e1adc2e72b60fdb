"""Runs a sample of the mutants; ``revstore sim --mutants`` tests all of them."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

import pytest

from revstore_member.replica.serving.forwarding import Forwarding
from revstore_sim.checkers import DIGESTS
from revstore_sim.cli import run_seed
from revstore_sim.mutants import MUTANTS, Mutant, is_broken_mutant
from revstore_sim.profile import PROFILES

QUICK = (
    "vote-not-persisted",
    "conflicts-kept",
    "acknowledged-before-sync",
    "applied-index-first",
    "resumed-watch-skips",
    "snapshot-without-members",
    "exact-deadlines",
    "lost-logs-campaign",
    "new-log-counts-at-once",
    "parked-row-is-live",
)
SEEDS_TO_REACH_A_PATCH = 10


@pytest.mark.slow
@pytest.mark.sample(every=2)
@pytest.mark.parametrize("name", QUICK)
def test_mutant_is_caught(name: str) -> None:
    """A checker reports a violation within a few seeds."""
    mutant = MUTANTS[name]
    for seed in (*mutant.seeds, *range(4)):
        outcome = run_seed(seed, PROFILES[mutant.profile], name)
        if not outcome.ok:
            assert not is_broken_mutant(outcome.message), outcome.message
            return
    pytest.fail(f"{name} was not caught; {mutant.patches.__doc__}")


@pytest.mark.slow
def test_members_report_a_divergence() -> None:
    """The members' own comparison catches a bug, before the final checks do."""
    name = "one-member-skips-compactions"
    outcomes = (run_seed(seed, PROFILES["standard"], name) for seed in range(4))
    assert DIGESTS in (outcome.checker for outcome in outcomes)


def _stale(*arguments: object, **options: object) -> None:
    raise AttributeError("renamed")


@pytest.mark.slow
@pytest.mark.sample("rebuild-without-fence", "log-without-sync")
@pytest.mark.parametrize("name", MUTANTS)
def test_stale_patch_is_reported(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each patched function runs, and its error counts even if a member catches it."""
    mutant = MUTANTS[name]
    for owner, attribute, replacement in mutant.patches():
        if not inspect.isfunction(replacement):
            continue
        stale = [(owner, attribute, _stale)]
        monkeypatch.setitem(MUTANTS, "stale", Mutant(stale.copy))
        seeds = (*mutant.seeds, *range(SEEDS_TO_REACH_A_PATCH))
        outcomes = (run_seed(seed, PROFILES[mutant.profile], "stale") for seed in seeds)
        failure = next((outcome for outcome in outcomes if not outcome.ok), None)
        assert failure is not None, f"the patch of {attribute} never runs"
        assert failure.message == "AttributeError: renamed", attribute
        assert is_broken_mutant(failure.message)


@pytest.mark.slow
def test_bug_in_a_peer_call_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    """The member only logs the error and sends it to its peer."""
    monkeypatch.setattr(Forwarding, "_serve_batch", _stale)
    assert run_seed(0, PROFILES["standard"], "").message == "AttributeError: renamed"


def test_mutants_are_described() -> None:
    """Each mutant's docstring describes its bug."""
    assert len(MUTANTS) >= 15
    assert all(str(m.patches.__doc__).endswith(".") for m in MUTANTS.values())


def _parameters(function: Callable[..., Any]) -> list[tuple[object, str]]:
    """Return the kinds of all parameters, and the names of keyword-only ones."""
    keyword = inspect.Parameter.KEYWORD_ONLY
    return [
        (parameter.kind, parameter.name if parameter.kind is keyword else "")
        for parameter in inspect.signature(function).parameters.values()
    ]


@pytest.mark.parametrize("name", MUTANTS)
def test_patches(name: str) -> None:
    """Patches keep the original signature, and are undone even after an exception."""
    for owner, attribute, replacement in MUTANTS[name].patches():
        original = vars(owner)[attribute]
        if inspect.isfunction(original):
            assert _parameters(replacement) == _parameters(original), attribute
        with pytest.raises(ZeroDivisionError), MUTANTS[name].applied(print):
            raise ZeroDivisionError
        assert vars(owner)[attribute] is original
