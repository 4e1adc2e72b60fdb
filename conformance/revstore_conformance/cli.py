"""The ``revstore conformance`` command."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import current_thread, main_thread

import click

from revstore.plugin.descriptors import check_option_uses
from revstore_conformance.harness import find
from revstore_conformance.html_report import to_html
from revstore_conformance.report import make_report
from revstore_conformance.runner import Runner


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
    help="Set a plugin option.",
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
@click.option("--json", "as_json", is_flag=True, help="Print the report as JSON.")
def run(
    name: str,
    quick: bool,
    options: tuple[str, ...],
    report_dir: Path | None,
    only: tuple[str, ...],
    seed: int,
    jobs: int,
    timeout_s: float,
    as_json: bool,
) -> int:
    """Run the conformance checks on the installed plugin NAME.

    The verdict is PASS if every clause passes or is declared unsupported; otherwise the
    exit code is 1. Use KIND:NAME if plugins of different kinds share a name.
    """
    if malformed := [option for option in options if "=" not in option]:
        raise click.BadParameter(f"{malformed[0]!r} is not KEY=VALUE")
    if jobs < 1:
        raise click.BadParameter("must be at least 1", param_hint="--jobs")
    if not timeout_s >= 0:  # Also refuses NaN.
        raise click.BadParameter("must be a positive number", param_hint="--timeout")
    values = dict(option.split("=", 1) for option in options)
    subject = find(name, options=values, seed=seed, quick=quick)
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
