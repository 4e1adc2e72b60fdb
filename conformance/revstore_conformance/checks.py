"""Runs a single check and explains any failure to the plugin's author.

A check's docstring has the form "B-01, B-05: requirement", optionally followed by a
paragraph that starts with "Usual cause:".
"""

from __future__ import annotations

import inspect
import linecache
import re
import textwrap
import time
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import zip_longest
from reprlib import Repr

from msgspec.structs import replace

from revstore_conformance.causes import CAUSES
from revstore_conformance.deadline import MORE_TIME, CallTimeoutError, run_with_deadline
from revstore_conformance.failures import (
    ClauseError,
    NotRun,
    Unsupported,
    bug_location,
    is_reportable,
    plugin_location,
    summarize,
)
from revstore_conformance.harness import (
    Check,
    PluginUnderTest,
    clause_texts,
    short_name,
)
from revstore_conformance.recorder import recording
from revstore_conformance.verdict import Explanation, Outcome, Verdict

STEPS_TITLE = "Steps:"
"""Marks an exception note that lists the steps leading up to a failure."""
EVIDENCE_TITLE = "Evidence:"
"""Marks a note, before the steps, with findings that replace the usual cause."""
BUG_CAUSE = "a bug at this line; the contract does not allow this exception"
TRACE_CHARACTERS_MAX = 4000
RERUN_S_MAX = 3.0
"""A check that fails within this time is rerun to record its calls."""
_repr = Repr()
_repr.maxstring = _repr.maxother = 200
_repr.maxlist = _repr.maxtuple = 8

_last_comparison: list[tuple[object, object]] = []


def run_check(check: Check, harness: PluginUnderTest, reraise: bool = False) -> Outcome:
    """Run a check. With ``reraise``, a failure is raised with an explanatory note."""
    start = time.monotonic()
    error = _attempt(check, harness)
    outcome = make_outcome(check, Verdict.FAIL, time.monotonic() - start)
    if error is None:
        clauses = (*outcome.clauses, harness.hang_clause)
        return replace(outcome, verdict=Verdict.PASS, clauses=clauses)
    if isinstance(error, Unsupported):
        return replace(outcome, verdict=Verdict.UNSUPPORTED, reason=str(error))
    if isinstance(error, NotRun):
        return replace(outcome, verdict=Verdict.NOT_RUN, reason=str(error))
    explanation = _explain(check, harness, error)
    if isinstance(error, CallTimeoutError):
        if not error.is_idle:
            outcome = replace(outcome, clauses=(harness.hang_clause,))
            explanation = replace(explanation, cause=CAUSES[harness.hang_clause])
        cause = f"{MORE_TIME}; if it never finishes, {explanation.cause}"
        explanation = replace(explanation, cause=f"a slow call or a stuck one; {cause}")
    elif not explanation.steps and outcome.seconds <= RERUN_S_MAX:
        explanation = replace(explanation, steps=_record_steps(check, harness))
    if explanation.location:
        outcome = replace(outcome, failed_clauses=outcome.clauses[:1])
    elif isinstance(error, ClauseError) and error.clause:
        outcome = replace(outcome, failed_clauses=(error.clause,))
    outcome = replace(outcome, explanation=explanation).redacted()
    if reraise:
        error.add_note(outcome.failure_text(clause_texts(harness.subject.kind)))
        raise error
    return outcome


def make_outcome(check: Check, verdict: Verdict, seconds: float = 0.0) -> Outcome:
    clauses, requirement, _ = parse_docstring(check)
    return Outcome(short_name(check), clauses, requirement, verdict, round(seconds, 3))


def parse_docstring(check: Check) -> tuple[tuple[str, ...], str, str]:
    """Return a check's clause numbers, its requirement and its usual failure cause."""
    numbers, _, text = (inspect.getdoc(check) or "").partition(":")
    clauses = tuple(numbers.split(", "))
    cause = " ".join(text.partition("Usual cause:")[2].split()) or CAUSES[clauses[0]]
    return clauses, " ".join(text.partition("\n\n")[0].split()), cause


def record_comparison(operator: str, left: object, right: object) -> None:
    """Remember a failed comparison. Called from pytest's rewritten assertions."""
    if operator == "==":
        _last_comparison[:] = [(left, right)]


@contextmanager
def keeping_comparison() -> Iterator[None]:
    """Keep the comparisons that fail in this block out of the report."""
    kept = _last_comparison[:]
    yield
    _last_comparison[:] = kept


def _attempt(check: Check, harness: PluginUnderTest) -> BaseException | None:
    def perform() -> None:
        harness.prepare()
        harness.perform(check)

    error = run_with_deadline(perform, harness.call_timeout_s)
    if isinstance(error, CallTimeoutError):
        harness.abandon()
    return error


def _record_steps(check: Check, harness: PluginUnderTest) -> tuple[str, ...]:
    with recording() as calls:
        steps = tuple(calls) if _attempt(check, harness) is not None else ()
    while steps and steps[-1].endswith(".close()"):
        steps = steps[:-1]  # Drop the cleanup that followed the failure.
    return steps


def _explain(check: Check, harness: PluginUnderTest, exc: BaseException) -> Explanation:
    actual, expected = _difference(exc)
    location = bug_location(actual)
    notes, _, steps = "\n".join(getattr(exc, "__notes__", [])).partition(STEPS_TITLE)
    notes, _, evidence = notes.partition(EVIDENCE_TITLE)
    usual_cause = "" if evidence else parse_docstring(check)[2]
    if shrunk := re.search(r"Falsifying example:?\n(.*?)(?:\n\n|\Z)", notes, re.DOTALL):
        steps = textwrap.dedent(shrunk[1]).replace("state.teardown()", "")
    elif notes and not isinstance(exc, CallTimeoutError):
        actual = f"{actual}\n{notes.rstrip()}"
    return Explanation(
        call=_failed_statement(exc),
        found=actual,
        expected=expected,
        steps=tuple(steps.strip().splitlines()),
        cause=BUG_CAUSE if location else usual_cause,
        evidence=tuple(evidence.strip().splitlines()),
        location=location,
        replay=harness.subject.replay_command(check),
        trace="".join(traceback.format_exception(exc))[-TRACE_CHARACTERS_MAX:],
    )


def _failed_statement(error: BaseException) -> str:
    """Return the innermost suite statement in the traceback."""
    if isinstance(error, ClauseError):
        return ""  # The statement would just be the ``raise`` itself.
    if isinstance(error, CallTimeoutError):
        return error.statement
    frames = traceback.walk_tb(error.__traceback__)
    depth = max(n for n, (frame, _) in enumerate(frames) if is_reportable(frame))
    inner = traceback.extract_tb(error.__traceback__)[depth]
    lines, first = linecache.getlines(inner.filename), inner.lineno or 1
    return textwrap.dedent(
        "".join(lines[first - 1 : inner.end_lineno or first])
    ).strip()


def _difference(error: BaseException) -> tuple[str, str]:
    """Return the actual and expected values."""
    if isinstance(error, ClauseError):
        return error.found, error.expected
    text = str(error) or type(error).__name__
    if not isinstance(error, AssertionError) or plugin_location(error):
        return summarize(error), ""
    if not _last_comparison or "==" not in text:
        # pytest repeats the expression after the check's own message.
        return text.removeprefix("assert ").partition("\nassert ")[0], ""
    actual, expected = _last_comparison.pop()
    if isinstance(actual, list) and isinstance(expected, list):
        pairs = enumerate(zip_longest(actual, expected, fillvalue="nothing"))
        first = next((n for n, (left, right) in pairs if left != right), 0)
        if first > _repr.maxlist // 2:
            start = first - 1
            return (
                f"from index {start} of {len(actual)}: {_repr.repr(actual[start:])}",
                f"from index {start} of {len(expected)}: {_repr.repr(expected[start:])}",
            )
    return _repr.repr(actual), _repr.repr(expected)
