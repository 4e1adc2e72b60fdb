"""The ``revstore conformance`` command."""

from __future__ import annotations

import json
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import current_thread, main_thread

import click
from msgspec.structs import replace

from revstore.cli.plugin_options import GivenOptions, takes_plugin_options
from revstore.plugin.descriptors import check_option_uses
from revstore_conformance.harness import find
from revstore_conformance.html_report import to_html
from revstore_conformance.report import make_report
from revstore_conformance.runner import Runner

CALL_TIMEOUT_S_MAX = 86_400


@click.group()
def conformance() -> None:
    """Check that a plugin satisfies its contract."""


@conformance.command()
@click.argument("name")
@click.option("--quick", is_flag=True, help="Test every clause with fewer cases.")
@click.option(
    "--option",
    "options",
    multiple=True,
    metavar="KEY=VALUE",
    help="Short for --set NAME.KEY=VALUE.",
)
@click.option(
    "--report",
    "report_dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Write report.html, .json, .xml and badge.svg.",
)
@click.option(
    "--check", "only", multiple=True, metavar="CHECK", help="Run only this check."
)
@click.option("--seed", default=0, help="Random seed.", show_default=True)
@click.option("--jobs", default=2, help="Number of processes.", show_default=True)
@click.option(
    "--timeout",
    "timeout_s",
    default=0.0,
    metavar="SECONDS",
    help="Time limit for the whole run [default: 285, or 12 with --quick, once a "
    "check has failed].",
)
@click.option(
    "--call-timeout",
    "call_timeout_s",
    default=0.0,
    metavar="SECONDS",
    help="Time limit for one call to the plugin; the other limits grow with it "
    "[default: 30, or 4 with --quick].",
)
@click.option("--json", "as_json", is_flag=True, help="Print the report as JSON.")
@takes_plugin_options
def run(
    given: GivenOptions,
    name: str,
    quick: bool,
    options: tuple[str, ...],
    report_dir: Path | None,
    only: tuple[str, ...],
    seed: int,
    jobs: int,
    timeout_s: float,
    call_timeout_s: float,
    as_json: bool,
) -> int:
    """Run the conformance checks on the installed plugin NAME.

    The verdict is PASS if every clause passes or is declared unsupported; otherwise the
    exit code is 1. Use KIND:NAME if plugins of different kinds share a name.

    In an option's value, {store} stands for a name that differs for each test store.
    """
    if jobs < 1:
        raise click.BadParameter("must be at least 1", param_hint="--jobs")
    if not timeout_s >= 0:  # Also refuses NaN.
        raise click.BadParameter("must be a positive number", param_hint="--timeout")
    if not 0 <= call_timeout_s <= CALL_TIMEOUT_S_MAX:
        text = f"must be a positive number up to {CALL_TIMEOUT_S_MAX}"
        raise click.BadParameter(text, param_hint="--call-timeout")
    subject = find(name, seed=seed, quick=quick, call_timeout_s=call_timeout_s)
    values = given.of(subject.kind, subject.name, options)
    # The workers get them as JSON, which has neither dates nor kinds of text.
    subject = replace(subject, options=json.loads(json.dumps(values, default=str)))
    given.check_used()
    check_option_uses(subject.descriptor())
    # Validate the options now, so that a typo is not blamed on the plugin.
    subject.harness(Path()).plugin_options()
    checks = list(subject.checks())
    if unknown := sorted(set(only) - set(checks)):
        valid = ", ".join(checks)
        raise click.UsageError(f"unknown check {unknown[0]!r}; valid checks: {valid}")
    runner = Runner(subject, only or checks, timeout_s)
    start, label = time.monotonic(), f"{subject.kind} {subject.name}"
    with click.progressbar(
        only or checks, label=label, file=sys.stderr, item_show_func=lambda name: name
    ) as bar:
        runner.on_outcome = lambda outcome: bar.update(1, outcome.check)
        with _interrupt_on_signals(runner):
            outcomes = runner.run(jobs)
    report = make_report(subject, outcomes, time.monotonic() - start)
    click.echo(report.to_json().decode() if as_json else report.to_text())
    if report_dir is not None:
        report_dir.mkdir(parents=True, exist_ok=True)
        (report_dir / "report.json").write_bytes(report.to_json())
        (report_dir / "report.xml").write_bytes(report.to_junit())
        (report_dir / "report.html").write_text(to_html(report), "utf-8")
        (report_dir / "badge.svg").write_text(report.to_badge(), "utf-8")
        click.echo(f"reports written to {report_dir}; open report.html", err=True)
    if only:
        return int(any(outcome.verdict in ("fail", "not run") for outcome in outcomes))
    return int(report.verdict != "PASS")


@contextmanager
def _interrupt_on_signals(runner: Runner) -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, unless they are handled or ignored."""
    with ExitStack() as stack:
        if current_thread() is main_thread():  # No other thread may set a handler.
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) is signal.SIG_DFL:
                    stack.callback(signal.signal, number, signal.SIG_DFL)
                    signal.signal(number, lambda *_: runner.interrupt())
        yield
