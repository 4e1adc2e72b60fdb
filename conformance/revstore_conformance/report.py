"""The conformance report and its text, JSON, JUnit and badge formats."""

from __future__ import annotations

import os
import platform
from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from importlib.metadata import version
from textwrap import shorten
from xml.etree import ElementTree

import msgspec
from msgspec.structs import replace

from revstore.hookspecs import API_VERSION
from revstore_conformance.harness import Subject, clause_texts
from revstore_conformance.verdict import (
    Outcome,
    Verdict,
    clause_verdicts,
    overall_verdict,
)

COLORS = {"PASS": "#1a7f37", "FAIL": "#cf222e", "INCOMPLETE": "#9a6700"}


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The results of a run. The JSON output has exactly these fields."""

    schema: int = 1
    verdict: str
    """PASS, FAIL or INCOMPLETE."""
    subject: Subject
    contract_version: int = API_VERSION
    clauses: Mapping[str, Verdict]
    outcomes: Sequence[Outcome]
    seconds: float
    time: str
    versions: Mapping[str, str]
    machine: str

    def failures(self) -> list[Outcome]:
        """Return the failed checks, merging those caused by the same plugin bug."""
        groups: dict[str, list[Outcome]] = {}
        for outcome in self.outcomes:
            if outcome.explanation is not None:
                key = outcome.explanation.location or outcome.check
                groups.setdefault(key, []).append(outcome)
        return [_merge(*group) for group in groups.values()]

    def headline(self) -> str:
        counts = Counter(self.clauses.values())
        totals = ", ".join(f"{counts[v]} {v}" for v in Verdict if counts[v])
        quick = ", quick run" if self.subject.quick else ""
        return f"{self.verdict}: {totals} of {len(self.clauses)} clauses{quick}"

    def to_json(self) -> bytes:
        return msgspec.json.format(msgspec.json.encode(self))

    def to_text(self) -> str:
        """Return one line per clause, followed by the failures."""
        texts = clause_texts(self.subject.kind)
        tested = {number for outcome in self.outcomes for number in outcome.clauses}
        is_complete = len(self.outcomes) == len(self.subject.checks())
        lines = [
            f"{verdict.upper():<12}{number}  {shorten(texts[number], 78)}"
            for number, verdict in self.clauses.items()
            if is_complete or number in tested
        ]
        reasons = Counter(f"{o.verdict}: {o.reason}" for o in self.outcomes if o.reason)
        lines += [f"{count} checks {reason}" for reason, count in reasons.items()]
        for outcome in self.failures():
            lines += ["", f"FAILED {outcome.check}", outcome.failure_text(texts)]
        return "\n".join(["", *lines, "", f"{self.headline()} in {self.seconds} s"])

    def to_junit(self) -> bytes:
        kind, name = self.subject.kind, self.subject.name
        counts = Counter(outcome.verdict for outcome in self.outcomes)
        suite = ElementTree.Element(
            "testsuite",
            name=f"revstore {kind} {name}",
            tests=str(counts.total()),
            time=str(self.seconds),
            timestamp=self.time,
            failures=str(counts[Verdict.FAIL]),
            errors=str(counts[Verdict.NOT_RUN]),
        )
        for outcome in self.outcomes:
            case = ElementTree.SubElement(suite, "testcase", classname=f"{kind}.{name}")
            case.attrib.update(name=outcome.check, time=str(outcome.seconds))
            if outcome.explanation is not None:
                message = _xml_safe(outcome.explanation.found[:200])
                failure = ElementTree.SubElement(case, "failure", message=message)
                failure.text = _xml_safe(outcome.failure_text(clause_texts(kind)))
            elif outcome.verdict is not Verdict.PASS:
                tag = "error" if outcome.verdict is Verdict.NOT_RUN else "skipped"
                ElementTree.SubElement(case, tag, message=_xml_safe(outcome.reason))
        return bytes(ElementTree.tostring(suite, "utf-8", xml_declaration=True))

    def to_badge(self) -> str:
        passed = Counter(self.clauses.values())[Verdict.PASS]
        texts = {"PASS": f"{passed} clauses passed", "FAIL": "failing"}
        text = texts.get(self.verdict, "incomplete")
        label, color = f"revstore {self.subject.kind}", COLORS[self.verdict]
        left, right = 12 + 7 * len(label), 12 + 7 * len(text)
        return (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{left + right}" '
            f'height="20" role="img" aria-label="{label}: {text}">'
            f'<rect width="{left}" height="20" fill="#444"/>'
            f'<rect x="{left}" width="{right}" height="20" fill="{color}"/>'
            '<g fill="#fff" font-family="Verdana,sans-serif" font-size="11">'
            f'<text x="6" y="14">{label}</text>'
            f'<text x="{left + 6}" y="14">{text}</text></g></svg>\n'
        )


def make_report(subject: Subject, outcomes: list[Outcome], seconds: float) -> Report:
    verdicts = clause_verdicts(clause_texts(subject.kind), outcomes)
    versions = {"revstore": version("revstore"), "Python": platform.python_version()}
    if subject.distribution not in ("", "revstore"):
        versions = {subject.distribution: subject.version, **versions}
    return Report(
        verdict=overall_verdict(verdicts.values()),
        subject=subject.redacted(),
        clauses=verdicts,
        outcomes=[outcome.redacted() for outcome in outcomes],
        seconds=round(seconds, 1),
        time=datetime.now(UTC).isoformat(timespec="seconds"),
        versions=versions,
        machine=f"{platform.platform()}, {os.cpu_count()} cores",
    )


def _merge(first: Outcome, *others: Outcome) -> Outcome:
    assert first.explanation is not None
    names = tuple(other.check for other in others)
    return replace(first, explanation=replace(first.explanation, also_failed=names))


def _xml_safe(text: str) -> str:
    return "".join(char if char.isprintable() or char == "\n" else "?" for char in text)
