"""``revstore bench``: compare backends, recommend one, and write reports."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from revstore_bench import page, results, steady, suites, tables, verdict
from revstore_bench.advise import NoEvidenceError, describe_setting, recommend
from revstore_bench.aged import AgedBenchmark
from revstore_bench.comparisons import WorkloadBenchmark
from revstore_bench.disks import parse_disk, parse_disks
from revstore_bench.guide import write as write_guide
from revstore_bench.parts import CONSENSUS, PEER_TRANSPORT, ROLES, TRANSPORT, WAL
from revstore_bench.plots import require_matplotlib
from revstore_bench.record import record
from revstore_bench.results import Run
from revstore_bench.runner import print_comparison, run_all
from revstore_bench.subjects import (
    CLUSTER,
    EMBEDDED,
    ETCD,
    LEVELS,
    SERVER,
    parse_subjects,
)
from revstore_bench.volumes import open_volumes
from revstore_bench.workload import find_workload, find_workloads, to_toml

SUITES = """activity against_release archive budget console disk_usage growth large
postgres sharing slow_volume targets transports vs_etcd"""
FOR_USERS = ("compare", "advise", "sweep", "workloads", "report", "calibrate")
CALIBRATION_SLOWDOWN = 0.1
MEASURED_FIRST = ("ycsb-a", "ycsb-c", "kubernetes", "bulk-load", "range-100")
"""The workloads that say the most, for when there is no time for all."""
EXISTING_FILE = click.Path(exists=True, path_type=Path)

ADVICE_MINUTES = 2.0
LONG_ADVICE_MINUTES = 8.0
"""Servers and limited disks need rounds that outlast a flush."""
DISK_HELP = """The disk's limits: local (none), cloud (3000iops,125MB/s) or your own in \
that form. Limits need Linux and root."""


class NameOrFile(click.Choice[str]):
    """Offers its choices, and leaves it to the command to check other values."""

    def convert(self, value: Any, *_: Any, **__: Any) -> str:
        return str(value)

    def get_metavar(self, *_: Any, **__: Any) -> str:
        return "NAME|FILE"


def level(default: str | None, otherwise: str = "") -> suites.Decorator:
    text = "Run the store in-process, as a server, or as a three-member cluster."
    kind = click.Choice(list(LEVELS))
    text = f"{text} {otherwise}".strip()
    return click.option("--as", "level", type=kind, default=default, help=text)


disk_list = click.option(
    "--disk",
    "disk_names",
    multiple=True,
    default=["local"],
    help=f"{DISK_HELP} Repeatable.",
)
guide = click.option(
    "--guide",
    type=suites.NEW_FILE,
    help="Write recommendations as Markdown, with plots.",
)


class BenchGroup(click.Group):
    """Lists the commands for users first, each with its whole summary."""

    def format_commands(
        self, ctx: click.Context, formatter: click.HelpFormatter
    ) -> None:
        suite_names = sorted(self.commands.keys() - set(FOR_USERS))
        sections = {"Commands": FOR_USERS, "Suites that measure revstore": suite_names}
        for title, names in sections.items():
            rows = [
                (n, self.commands[n].get_short_help_str(sys.maxsize)) for n in names
            ]
            with formatter.section(title):
                formatter.write_dl(rows)


@click.group(cls=BenchGroup, context_settings={"show_default": True})
def bench() -> None:
    """Benchmark backends on this machine and find the best one for a workload."""


def part_list(role: str, subject: str) -> suites.Decorator:
    text = f"{subject} to compare (repeatable)."
    return click.option(f"--{role}", multiple=True, metavar="NAME", help=text)


@bench.command()
@click.argument("names", nargs=-1, metavar="[BACKEND]...")
@part_list(WAL, "A write-ahead log")
@part_list(CONSENSUS, "A consensus plugin")
@part_list(TRANSPORT, "A transport between client and server")
@part_list(PEER_TRANSPORT, "A transport between members")
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@level(
    None,
    "The default is cluster with --consensus or --peer-transport, server with "
    "--transport, and otherwise embedded.",
)
@disk_list
@suites.minutes(5.0)
@suites.out()
@suites.directory
def compare(
    names: tuple[str, ...],
    workloads: tuple[str, ...],
    level: str | None,
    disk_names: tuple[str, ...],
    minutes: float,
    out: Path,
    directory: Path | None,
    **choices: tuple[str, ...],
) -> None:
    """Compare backends and other plugins under the same workloads, on aged stores.

    BACKEND is any installed backend, optionally with settings
    (rocksdb:compression=none); raw-lmdb, raw-rocksdb, raw-sqlite and raw-file are
    engines without revstore; etcd needs --as server. Ctrl-C shows the results so far.
    Workloads that do not fit into --minutes are left out.

    Other plugins take settings in the same way. Each runs with each BACKEND, or with
    lmdb if none is named.
    """
    parts = {role: choices[role.replace("-", "_")] for role in ROLES}
    if not names and not any(parts.values()):
        raise click.UsageError("name the backends to compare, such as: lmdb rocksdb")
    level = level or _default_level(parts)
    subjects = parse_subjects(names or ["lmdb"], level, parts)
    selected = find_workloads(workloads)
    if level != EMBEDDED and not workloads:
        selected = [workload for workload in selected if not workload.is_embedded_only]
    if not workloads:
        selected.sort(key=lambda workload: workload.name not in MEASURED_FIRST)
    disks = parse_disks(disk_names)
    with open_volumes(disks, directory) as volumes:
        entries = [
            (AgedBenchmark(workload, level, disk, volumes), subjects)
            for workload in selected
            for disk in disks
        ]
        run = run_all(
            entries, minutes, directory, print_comparison, limit_minutes=minutes
        )
    _conclude(run, out)


def _default_level(parts: Mapping[str, Sequence[str]]) -> str:
    if parts[CONSENSUS] or parts[PEER_TRANSPORT]:
        return CLUSTER
    return SERVER if parts[TRANSPORT] else EMBEDDED


@bench.command()
@click.argument("names", nargs=-1, required=True, metavar="BACKEND...")
@click.option(
    "--size", "sizes", multiple=True, default=steady.SIZES, help="Amount of data."
)
@click.option(
    "--workload",
    "workloads",
    multiple=True,
    type=NameOrFile(list(steady.WORKLOADS)),
    help=f"A TOML file, or one of {', '.join(steady.WORKLOADS)}.",
)
@level(None, "By default, only workloads with watchers run on servers.")
@disk_list
@suites.minutes(60.0, "Approximate duration of the rounds; loading takes extra time.")
@suites.patience
@guide
@suites.out()
@suites.directory
def sweep(
    names: tuple[str, ...],
    sizes: tuple[str, ...],
    workloads: tuple[str, ...],
    level: str | None,
    disk_names: tuple[str, ...],
    minutes: float,
    patience: float,
    guide: Path | None,
    out: Path,
    directory: Path | None,
) -> None:
    """Compare backends in steady state, by size, workload and disk.

    BACKEND is any installed backend that keeps its data on disk, optionally with
    settings; etcd needs --as server. --size and --workload are repeatable, and --size
    replaces a workload's number of keys. It needs an idle machine.
    """
    subjects = parse_subjects(names, level or EMBEDDED)
    disks = parse_disks(disk_names)
    if guide:
        require_matplotlib()
    with open_volumes(disks, directory) as volumes:
        entries = steady.sweep(subjects, sizes, workloads, level, disks, volumes)
        run = run_all(entries, minutes, directory, print_comparison, patience)
    backends = [subject for subject in subjects if subject.backend != ETCD]
    run.machine |= {f"options of {s.name}": s.describe_options() for s in backends}
    _conclude(run, out)
    if guide:
        write_guide(run, guide)


def _conclude(run: Run, out: Path) -> None:
    click.echo("\n" + "\n".join(verdict.summary(run)))
    if "warning" in run.machine:
        click.echo(f"warning: {run.machine['warning']}", err=True)
    results.save(run, out)
    click.echo(f"All samples: {out}")
    click.echo(f"HTML report: revstore bench report {out} --html page.html")


@bench.command()
@click.argument("backend", default="lmdb")
@click.option(
    "--slow",
    type=click.Choice(["get", "put", "range"]),
    default="put",
    help="The operation to slow down by 10%.",
)
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@suites.minutes(10.0)
@suites.directory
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
    selected = find_workloads(workloads)
    entries = [(WorkloadBenchmark(w, EMBEDDED), subjects) for w in selected]
    click.echo(tables.calibration_report(run_all(entries, minutes, directory)))


@bench.command()
@click.argument("name", required=False)
def workloads(name: str | None) -> None:
    """List the workloads, or print one as a template for your own."""
    if name:
        click.echo(to_toml(find_workload(name)), nl=False)
    else:
        rows = [[workload.name, workload.title] for workload in find_workloads(())]
        click.echo(tables.plain([["name", "workload"], *rows]), nl=False)


@bench.command()
@click.argument("files", nargs=-1, required=True, type=EXISTING_FILE)
@click.option("--html", type=suites.NEW_FILE, help="Write an HTML page with charts.")
@guide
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
    if html:
        html.write_text(page.render(run, old), encoding="utf-8")
        click.echo(f"wrote {html}")
    if guide:
        write_guide(run, guide)
    if not (html or guide):
        if summary := verdict.summary(run):
            click.echo("\n".join([*summary, ""]))
        click.echo(tables.plain(tables.winner_table(run.comparisons())), nl=False)
    if old and not html:
        click.echo("\n" + tables.plain(tables.changes_table(old, run)))
        click.echo(verdict.contradiction_report(old, run))


@bench.command()
@click.option("--workload", "name", help="A name or a TOML file.")
@click.option("--record", "endpoint", help="Derive the workload from a running server.")
@click.option("--seconds", type=suites.DURATION, default=60.0, help="Time to record.")
@click.option("--backend", "backends", multiple=True, help="Candidate (repeatable).")
@level(None, "The default is server with --record, and otherwise embedded.")
@click.option("--disk", "disk_name", default="local", help=DISK_HELP)
@suites.minutes(
    None,
    f"Approximate total duration. The default is {ADVICE_MINUTES:g}, or "
    f"{LONG_ADVICE_MINUTES:g} with servers or a limited disk.",
)
@suites.directory
def advise(
    name: str | None,
    endpoint: str | None,
    seconds: float,
    backends: tuple[str, ...],
    level: str | None,
    disk_name: str,
    minutes: float | None,
    directory: Path | None,
) -> None:
    """Recommend a backend and settings for a workload, and print the configuration.

    --record reads sizes and rates from an endpoint's metrics (http://127.0.0.1:2379).
    It never reads keys or values. Exits with 1 if the measurements decide nothing.
    """
    if (name is None) == (endpoint is None):
        raise click.UsageError("specify either --workload or --record")
    level = level or (SERVER if endpoint else EMBEDDED)
    disk = parse_disk(disk_name)
    if minutes is None:
        is_quick = level == EMBEDDED and not disk.is_limited
        minutes = ADVICE_MINUTES if is_quick else LONG_ADVICE_MINUTES
    with open_volumes([disk], directory) as volumes:
        if endpoint:
            workload = record(endpoint, seconds)
            click.echo(f"# recorded from {endpoint}\n{to_toml(workload)}")
        else:
            workload = find_workload(name or "")
        click.echo(describe_setting(level, disk))
        try:
            text = recommend(
                workload, backends, level, minutes, directory, disk, volumes
            )
        except NoEvidenceError as exc:
            click.echo(exc.measurements, nl=False)
            raise click.ClickException(f"no recommendation: {exc}") from exc
    click.echo(text, nl=False)


for _name in SUITES.split():
    bench.add_command(import_module(f"revstore_bench.{_name}").command)
