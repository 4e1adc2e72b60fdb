"""Runs the quick checks on every built-in plugin and tabulates the verdicts.

Usage: python -m revstore_conformance.table docs/reference/conformance.md
"""

from __future__ import annotations

import sys
from pathlib import Path

from revstore.plugin.kinds import KINDS
from revstore.plugin.sources import BUILTIN
from revstore_conformance.harness import clause_texts, find
from revstore_conformance.runner import Runner
from revstore_conformance.verdict import Verdict, clause_verdicts

HEADER = """# Conformance of the built-in plugins

These are the verdicts that `revstore conformance run NAME` reports for each clause.
A dash means "unsupported": the plugin declares that it lacks the capability.
For a plugin with an external log, C-20 to C-27 replace C-01 to C-04, which are about votes and local logs.
"""
CELLS = {Verdict.PASS: "pass", Verdict.UNSUPPORTED: "-"}


def section(kind: str) -> str:
    columns = [["clause", "---", *clause_texts(kind)]]
    for name in sorted(name for name in BUILTIN if BUILTIN[name][0] == kind):
        subject = find(name, quick=True)
        outcomes = Runner(subject, list(subject.checks())).run()
        verdicts = clause_verdicts(clause_texts(kind), outcomes).values()
        columns.append([name, "---", *(CELLS.get(v, f"**{v}**") for v in verdicts)])
    table = "\n".join(f"| {' | '.join(row)} |" for row in zip(*columns, strict=True))
    return f"\n## {'WAL' if kind == 'wal' else kind.capitalize()}\n\n{table}\n"


if __name__ == "__main__":
    Path(sys.argv[1]).write_text(HEADER + "".join(map(section, sorted(KINDS))), "utf-8")
