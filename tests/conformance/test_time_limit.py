"""The time limit of a conformance run, with scripted checks on virtual time."""

import asyncio
from functools import partial

import pytest

from revstore_conformance.checks import make_outcome
from revstore_conformance.harness import find
from revstore_conformance.runner import Runner
from revstore_conformance.verdict import Verdict
from tests.support.virtual_loop import VirtualLoop

PASS, FAIL, NOT_RUN = Verdict.PASS, Verdict.FAIL, Verdict.NOT_RUN


@pytest.fixture
def run(monkeypatch):
    """Return a function that does a quick run of checks given as (seconds, verdict)."""

    def run_virtually(coroutine):
        with asyncio.Runner(loop_factory=VirtualLoop) as loop:
            loop.run(coroutine)

    def run(script, timeout_s=0.0):
        subject = find("lmdb", quick=True)
        checks = dict(list(subject.checks().items())[: len(script)])
        runner = Runner(subject, list(checks), timeout_s)
        monkeypatch.setattr(
            runner, "_run_workers", partial(work, runner, checks, script)
        )
        return runner.run(jobs=1)

    async def work(runner, checks, script, root):
        for check, (seconds, verdict) in zip(checks.values(), script, strict=True):
            await asyncio.sleep(seconds)
            runner._record(make_outcome(check, verdict))

    monkeypatch.setattr(asyncio, "run", run_virtually)
    return run


def verdicts(outcomes):
    return [outcome.verdict for outcome in outcomes]


@pytest.mark.parametrize("seconds", [1, 11, 47])
@pytest.mark.parametrize("verdict", [PASS, Verdict.UNSUPPORTED, NOT_RUN])
def test_slow_machine_changes_no_verdict(run, seconds, verdict):
    """A run goes on for as long as its checks finish without a failure."""
    script = [(seconds, verdict)] * 6 + [(seconds, PASS)]
    assert verdicts(run(script)) == [verdict] * 6 + [PASS]


def test_run_without_progress_ends(run):
    """A check that never finishes ends the run, which says why."""
    outcomes = run([(30.2, PASS), (1000, PASS)])
    assert verdicts(outcomes) == [PASS, NOT_RUN]
    assert "no check finished for 48 s" in outcomes[1].reason


def test_failure_limits_the_whole_run(run):
    """After a failure, checks that pass grant no more time."""
    outcomes = run([(5, FAIL), (5, PASS), (5, PASS)])
    assert verdicts(outcomes) == [FAIL, PASS, NOT_RUN]
    assert "timed out after 12 s" in outcomes[2].reason


def test_given_limit_holds_for_the_whole_run(run):
    """``--timeout`` is never extended."""
    assert verdicts(run([(40, PASS)] * 3, timeout_s=100)) == [PASS, PASS, NOT_RUN]
