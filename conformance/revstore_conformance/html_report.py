"""Renders a report as a self-contained HTML page."""

from __future__ import annotations

from html import escape

from revstore_conformance.harness import clause_texts
from revstore_conformance.report import Report
from revstore_conformance.verdict import Outcome, Verdict

STYLE = """
:root { color-scheme: light dark; --pass: #1a7f37; --fail: #cf222e; --warn: #9a6700;
  --muted: #656d76; --line: #d0d7de; --page: #fff; --box: #f6f8fa; --text: #1f2328 }
@media (prefers-color-scheme: dark) {
  :root { --pass: #3fb950; --fail: #ff7b72; --warn: #d29922; --muted: #8b949e;
    --line: #30363d; --page: #0d1117; --box: #161b22; --text: #e6edf3 } }
body { margin: 0 auto; padding: 1.5rem 1rem 4rem; max-width: 60rem; color: var(--text);
  background: var(--page); font: 16px/1.5 system-ui, sans-serif }
h1 { margin: 0; font-size: 1.6rem }
h2 { margin: 2.5rem 0 .75rem; font-size: 1.2rem }
h3 { margin: 0 0 .5rem }
h3, dd, pre, td { overflow-wrap: anywhere }
.verdict { padding: .75rem 1rem; border-left: .4rem solid; background: var(--box);
  font-size: 1.1rem; font-weight: 600 }
.pass, .PASS { color: var(--pass) }
.fail, .FAIL { color: var(--fail) }
.not-run, .INCOMPLETE { color: var(--warn) }
.unsupported, .label, dt { color: var(--muted) }
.label, dl { font-size: .9rem }
dl { display: grid; grid-template-columns: max-content 1fr }
article { margin: 1rem 0; padding: 1rem; border: 1px solid var(--line);
  border-left: .3rem solid var(--fail); border-radius: .3rem }
pre { margin: .2rem 0 .8rem; padding: .6rem .8rem; background: var(--box);
  font: .85rem/1.45 ui-monospace, monospace; white-space: pre-wrap }
summary { cursor: pointer }
table { width: 100%; border-collapse: collapse }
td, th { padding: .4rem; border-top: 1px solid var(--line); vertical-align: top }
th { text-align: left; white-space: nowrap }
"""


def to_html(report: Report) -> str:
    name, texts = escape(report.subject.name), clause_texts(report.subject.kind)
    failures = "".join(_failure(outcome, texts) for outcome in report.failures())
    clauses = "".join(
        f'<tr id="{number}"><th>{number}</th>{_verdict_cell(verdict)}'
        f"<td>{escape(texts[number])}</td></tr>"
        for number, verdict in report.clauses.items()
    )
    checks = "".join(
        f"<tr>{_verdict_cell(outcome.verdict)}<td>{escape(outcome.requirement)}"
        f'<div class="label">{outcome.check}<br>{escape(outcome.reason)}</div></td>'
        f'<th class="label">{outcome.seconds:.1f} s</th></tr>'
        for outcome in report.outcomes
    )
    return f"""<!doctype html><html lang="en"><head><meta charset="utf-8">
<title>{name}: revstore {report.subject.kind} conformance</title>
<meta name="viewport" content="width=device-width, initial-scale=1">
<style>{STYLE}</style></head><body><h1>{name}</h1>
<p class="verdict {report.verdict}">{escape(report.headline())}</p>
<dl>{_run_details(report)}</dl>
{failures and "<h2>Failures</h2>"}{failures}
<h2>Clauses</h2><table>{clauses}</table>
<h2>Checks</h2><table>{checks}</table></body></html>
"""


def _run_details(report: Report) -> str:
    options = ", ".join(f"{k}={v}" for k, v in report.subject.options.items())
    details = {
        "kind": report.subject.kind,
        "options": options or "none",
        "contract": f"version {report.contract_version}",
        "versions": ", ".join(map(" ".join, report.versions.items())),
        "machine": report.machine,
        "time": f"{report.time}, {report.seconds} s, seed {report.subject.seed}",
    }
    return "".join(f"<dt>{k}</dt><dd>{escape(v)}</dd>" for k, v in details.items())


def _verdict_cell(verdict: Verdict) -> str:
    return f'<th class="{verdict.replace(" ", "-")}">{verdict}</th>'


def _failure(outcome: Outcome, texts: dict[str, str]) -> str:
    assert outcome.explanation is not None
    html = f"<h3>{outcome.check.replace('_', ' ')}</h3>"
    for number in outcome.tested_clauses():
        html += f"<p><b>{number}</b> {escape(texts[number])}</p>"
    for heading, text in outcome.explanation.sections().items():
        html += f'<div class="label">{heading}</div><pre>{escape(text)}</pre>'
    trace = (
        f"<summary>Traceback</summary><pre>{escape(outcome.explanation.trace)}</pre>"
    )
    return f"<article>{html}<details>{trace}</details></article>"
