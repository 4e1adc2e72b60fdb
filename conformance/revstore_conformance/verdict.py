"""Verdicts for checks, clauses and plugins.

A check is skipped only if the plugin declares that it lacks the capability. A check
that cannot run for any other reason leaves the plugin INCOMPLETE.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Mapping
from enum import StrEnum

import msgspec

from revstore.redaction import redact, redact_all


class Verdict(StrEnum):
    """The result of a check or clause, worst first."""

    FAIL = "fail"
    NOT_RUN = "not run"
    PASS = "pass"
    UNSUPPORTED = "unsupported"


class Explanation(msgspec.Struct, frozen=True):
    call: str
    """The failing statement in the check."""
    found: str
    expected: str = ""
    """Empty if ``found`` is an error."""
    steps: tuple[str, ...] = ()
    """The calls leading up to the failure."""
    cause: str = ""
    location: str = ""
    """The plugin line that raised an unexpected exception, if any."""
    also_failed: tuple[str, ...] = msgspec.field(default=(), name="also")
    """Other checks that failed with the same exception."""
    replay: str = ""
    trace: str = ""
    evidence: tuple[str, ...] = ()
    """After a power failure: the files and directories whose loss fails the check."""

    def sections(self) -> dict[str, str]:
        """Return the non-empty parts, keyed by heading."""
        sections = {
            "call": self.call,
            "found": self.found,
            "expected": self.expected,
            "evidence": "\n".join(self.evidence),
            "steps": "\n".join(self.steps),
            "cause": self.cause and f"usually: {self.cause}",
            "also in": ", ".join(self.also_failed),
            "replay": self.replay,
        }
        return {heading: text for heading, text in sections.items() if text}


class Outcome(msgspec.Struct, frozen=True):
    check: str
    clauses: tuple[str, ...]
    requirement: str
    verdict: Verdict
    seconds: float = 0.0
    reason: str = ""
    """Set if the check is unsupported or was not run."""
    explanation: Explanation | None = None
    failed_clauses: tuple[str, ...] = ()
    """The violated clauses; empty if it could be any of ``clauses``."""

    def redacted(self) -> Outcome:
        """Return a copy whose messages contain no secrets."""
        parts = redact_all(msgspec.to_builtins(self.explanation))
        explanation = parts and msgspec.convert(parts, Explanation)
        reason = redact(self.reason)
        return msgspec.structs.replace(self, reason=reason, explanation=explanation)

    def tested_clauses(self) -> tuple[str, ...]:
        return self.failed_clauses or self.clauses

    def failure_text(self, clause_texts: Mapping[str, str]) -> str:
        assert self.explanation is not None
        clauses = {number: clause_texts[number] for number in self.tested_clauses()}
        return "\n".join(
            f"{heading + ':':<10}{textwrap.indent(text, ' ' * 10).strip()}"
            for heading, text in (clauses | self.explanation.sections()).items()
        )


def clause_verdicts(
    clauses: Mapping[str, str], outcomes: Iterable[Outcome]
) -> dict[str, Verdict]:
    """Give each clause the worst verdict among its checks.

    A single plugin bug that fails several checks is counted only once.
    """
    verdicts_by_clause: dict[str, set[Verdict]] = {number: set() for number in clauses}
    locations = set[str]()
    for outcome in outcomes:
        location = outcome.explanation.location if outcome.explanation else ""
        if location in locations:
            continue
        locations |= {location} - {""}
        for number in outcome.tested_clauses():
            verdicts_by_clause[number].add(outcome.verdict)
    return {
        number: next((v for v in Verdict if v in verdicts), Verdict.NOT_RUN)
        for number, verdicts in verdicts_by_clause.items()
    }


def overall_verdict(verdicts: Iterable[Verdict]) -> str:
    distinct = set(verdicts)
    if Verdict.FAIL in distinct:
        return "FAIL"
    return "INCOMPLETE" if Verdict.NOT_RUN in distinct or not distinct else "PASS"
