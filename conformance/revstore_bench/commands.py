"""``revstore bench``: compare backends, recommend one, and write reports."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import click
from msgspec.structs import replace

from revstore_bench import (
    growth,
    large,
    page,
    postgres,
    results,
    tables,
    targets,
    verdict,
    vs_etcd,
)
from revstore_bench.advise import NoEvidenceError, recommend
from revstore_bench.comparisons import WorkloadBenchmark
from revstore_bench.guide import render as render_guide
from revstore_bench.record import record
from revstore_bench.runner import Suite, print_comparison, run_all
from revstore_bench.subjects import EMBEDDED, LEVELS, parse_subjects
from revstore_bench.tables import Target
from revstore_bench.workload import (
    builtin_workloads,
    find_workload,
    find_workloads,
    to_toml,
)

FunctionT = TypeVar("FunctionT", bound=Callable[..., Any])

CALIBRATION_SLOWDOWN = 0.1
MEASURED_FIRST = ("ycsb-a", "ycsb-c", "kubernetes", "bulk-load", "range-100")
"""The workloads that say the most, for when there is no time for all."""
NEW_FILE = click.Path(path_type=Path)
EXISTING_FILE = click.Path(exists=True, path_type=Path)

level = click.option(
    "--as",
    "level",
    type=click.Choice(list(LEVELS)),
    default=EMBEDDED,
    help="Run the store in-process, as a server, or as a three-member cluster.",
)
out = click.option(
    "--out", type=NEW_FILE, default="results.parquet", help="Output file for samples."
)
directory = click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory for temporary data, on the disk to be measured.",
)
patience = click.option(
    "--patience",
    type=click.FloatRange(min=0),
    default=2.0,
    help="Extra time for repeating rounds that other virtual machines disturbed, as a "
    "multiple of the benchmark's own time.",
)


def minutes(default: float) -> Callable[[FunctionT], FunctionT]:
    return click.option(
        "--minutes",
        type=click.FloatRange(min=0, min_open=True),
        default=default,
        help="Approximate total duration.",
    )


@click.group(context_settings={"show_default": True})
def bench() -> None:
    """Benchmark backends on this machine and find the best one for a workload."""


@bench.command()
@click.argument("names", nargs=-1, required=True, metavar="BACKEND...")
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@level
@minutes(5.0)
@out
@directory
def compare(
    names: tuple[str, ...],
    workloads: tuple[str, ...],
    level: str,
    minutes: float,
    out: Path,
    directory: Path | None,
) -> None:
    """Compare backends under the same workloads.

    BACKEND is any installed backend, optionally with settings
    (rocksdb:compression=none); raw-lmdb, raw-rocksdb, raw-sqlite and raw-file are
    engines without revstore; etcd needs --as server. Ctrl-C shows the results so far.
    Workloads that do not fit into --minutes are left out.
    """
    subjects = parse_subjects(names, level)
    selected = find_workloads(workloads)
    if level != EMBEDDED and not workloads:
        selected = [workload for workload in selected if not workload.is_embedded_only]
    if not workloads:
        selected.sort(key=lambda workload: workload.name not in MEASURED_FIRST)
    entries = [(WorkloadBenchmark(workload, level), subjects) for workload in selected]
    run = run_all(entries, minutes, directory, print_comparison, limit_minutes=minutes)
    click.echo("\n" + "\n".join(verdict.summary(run)))
    if "warning" in run.machine:
        click.echo(f"warning: {run.machine['warning']}", err=True)
    results.save(run, out)
    click.echo(
        f"All samples: {out}. HTML report: revstore bench report {out} --html page.html"
    )


@bench.command()
@click.argument("backend", default="lmdb")
@click.option(
    "--slow",
    type=click.Choice(["get", "put", "range"]),
    default="put",
    help="The operation to slow down by 10%.",
)
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@minutes(10.0)
@directory
def calibrate(
    backend: str,
    slow: str,
    workloads: tuple[str, ...],
    minutes: float,
    directory: Path | None,
) -> None:
    """Check that this machine is quiet enough for comparisons.

    Compares a backend with itself, which should show no difference, and with a copy
    that is deliberately slower.
    """
    # All three are wrapped, so that they pay the same timing overhead.
    slowdowns = {"first": 0.0, "second": 0.0, "slower": CALIBRATION_SLOWDOWN}
    (base,) = parse_subjects([backend], EMBEDDED)
    subjects = [replace(base, name=n, delays={slow: s}) for n, s in slowdowns.items()]
    entries = [
        (WorkloadBenchmark(w, EMBEDDED), subjects) for w in find_workloads(workloads)
    ]
    click.echo(tables.calibration_report(run_all(entries, minutes, directory)))


@bench.command()
@click.argument("name", required=False)
def workloads(name: str | None) -> None:
    """List the workloads, or print one as a template for your own."""
    if name:
        click.echo(to_toml(find_workload(name)), nl=False)
    else:
        rows = [
            [workload.name, workload.title] for workload in builtin_workloads().values()
        ]
        click.echo(tables.plain([["name", "workload"], *rows]), nl=False)


@bench.command()
@click.argument("files", nargs=-1, required=True, type=EXISTING_FILE)
@click.option("--html", type=NEW_FILE, help="Write an HTML page with charts.")
@click.option("--guide", type=NEW_FILE, help="Write recommendations as Markdown.")
@click.option("--baseline", type=EXISTING_FILE, help="Earlier results to compare with.")
def report(
    files: tuple[Path, ...],
    html: Path | None,
    guide: Path | None,
    baseline: Path | None,
) -> None:
    """Show the results of one or more runs as text, HTML or Markdown."""
    run = results.load(files)
    old = results.load([baseline]) if baseline else None
    pages = [(html, page.render(run, old))] if html else []
    pages += [(guide, render_guide(run))] if guide else []
    for path, text in pages:
        path.write_text(text, encoding="utf-8")
        click.echo(f"wrote {path}")
    if pages:
        return
    click.echo(tables.plain(tables.winner_table(run.comparisons())))
    click.echo("\n".join(verdict.summary(run)))
    if old:
        click.echo("\n" + tables.plain(tables.changes_table(old, run)))


@bench.command()
@click.option("--workload", "name", help="A name or a TOML file.")
@click.option("--record", "endpoint", help="Derive the workload from a running server.")
@click.option("--seconds", default=60.0, help="How long to record.")
@click.option("--backend", "backends", multiple=True, help="Candidate (repeatable).")
@level
@minutes(2.0)
@directory
def advise(
    name: str | None,
    endpoint: str | None,
    seconds: float,
    backends: tuple[str, ...],
    level: str,
    minutes: float,
    directory: Path | None,
) -> None:
    """Recommend a backend and settings for a workload, and print the configuration.

    --record reads sizes and rates from an endpoint's metrics (http://127.0.0.1:2379).
    It never reads keys or values. Exits with 1 if the measurements decide nothing.
    """
    if (name is None) == (endpoint is None):
        raise click.UsageError("specify either --workload or --record")
    if endpoint:
        workload = record(endpoint, seconds)
        click.echo(f"# recorded from {endpoint}\n{to_toml(workload)}")
    else:
        workload = find_workload(name or "")
    try:
        click.echo(recommend(workload, backends, level, minutes, directory), nl=False)
    except NoEvidenceError as exc:
        raise click.ClickException(f"no recommendation: {exc}") from exc


def _add_suite(name: str, suite: Suite, goals: Sequence[Target], summary: str) -> None:
    @bench.command(name, help=summary)
    @click.option("--only", multiple=True, help="Run only this benchmark (repeatable).")
    @click.option("--flag", "flags", multiple=True, help="Server flag (repeatable).")
    @click.option("--small", is_flag=True, help="Use fewer keys for a quick result.")
    @click.option("--list", "list_only", is_flag=True, help="List the benchmarks.")
    @minutes(20.0)
    @patience
    @out
    @directory
    def run_suite(
        only: tuple[str, ...],
        flags: tuple[str, ...],
        small: bool,
        list_only: bool,
        minutes: float,
        patience: float,
        out: Path,
        directory: Path | None,
    ) -> None:
        entries = {entry[0].comparison.name: entry for entry in suite(flags, small)}
        if unknown := set(only) - set(entries):
            raise click.UsageError(f"unknown benchmark {min(unknown)!r}; see --list")
        if list_only:
            click.echo("\n".join(entries))
            return
        selected = [entries[name] for name in entries if not only or name in only]
        run = run_all(selected, minutes, directory, print_comparison, patience)
        for name, value in run.machine.items():
            click.echo(f"{name}: {value}")
        click.echo("\n" + tables.plain(tables.target_table(run.comparisons(), goals)))
        results.save(run, out)
        click.echo(f"All samples: {out}")


_add_suite("vs-etcd", vs_etcd.suite, vs_etcd.TARGETS, "Compare with the etcd on PATH.")
_add_suite("targets", targets.suite, targets.TARGETS, "Check the performance targets.")
_add_suite("growth", growth.suite, growth.TARGETS, "Compare stores of up to 10M keys.")
_add_suite("large", large.suite, large.TARGETS, "Operate stores of 1 GB and 10 GB.")
_add_suite("postgres", postgres.suite, postgres.TARGETS, "Compare PostgreSQL and Raft.")
