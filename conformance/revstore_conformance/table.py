"""Runs the quick checks on every built-in plugin and tabulates the verdicts.

Usage: python -m revstore_conformance.table docs/reference/conformance.md
"""

from __future__ import annotations

import sys
from pathlib import Path

from revstore.plugin.kinds import KINDS
from revstore.plugin.sources import BUILTIN
from revstore_conformance.harness import clause_texts, find
from revstore_conformance.reference import with_section
from revstore_conformance.runner import Runner
from revstore_conformance.verdict import Verdict, clause_verdicts

CELLS = {Verdict.PASS: "pass", Verdict.UNSUPPORTED: "-"}


def section(kind: str) -> str:
    columns = [["clause", "---", *clause_texts(kind)]]
    for name in sorted(name for name in BUILTIN if BUILTIN[name][0] == kind):
        subject = find(name, quick=True)
        outcomes = Runner(subject, list(subject.checks())).run()
        verdicts = clause_verdicts(clause_texts(kind), outcomes).values()
        columns.append([name, "---", *(CELLS.get(v, f"**{v}**") for v in verdicts)])
    table = "\n".join(f"| {' | '.join(row)} |" for row in zip(*columns, strict=True))
    return f"### {'WAL' if kind == 'wal' else kind.capitalize()}\n\n{table}"


def with_verdicts(page: str) -> str:
    """Return the page with its tables regenerated."""
    return with_section(
        page, "verdicts", lambda: "\n\n".join(map(section, sorted(KINDS)))
    )


if __name__ == "__main__":
    path = Path(sys.argv[1])
    path.write_text(with_verdicts(path.read_text("utf-8")), "utf-8")
