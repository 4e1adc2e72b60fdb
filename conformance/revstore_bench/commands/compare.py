"""``revstore bench compare`` and ``sweep``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from revstore_bench import results, steady, verdict
from revstore_bench.aged import AgedBenchmark
from revstore_bench.commands import options
from revstore_bench.disks import parse_disks
from revstore_bench.guide import write as write_guide
from revstore_bench.parts import CONSENSUS, PEER_TRANSPORT, ROLES, TRANSPORT, WAL
from revstore_bench.plots import require_matplotlib
from revstore_bench.results import Run
from revstore_bench.runner import print_comparison, run_all
from revstore_bench.subjects import (
    CLUSTER,
    EMBEDDED,
    ETCD,
    SERVER,
    parse_subjects,
)
from revstore_bench.volumes import open_volumes
from revstore_bench.workload import find_workloads

MEASURED_FIRST = ("ycsb-a", "ycsb-c", "kubernetes", "bulk-load", "range-100")
"""The workloads that say the most, for when there is no time for all."""


class NameOrFile(click.Choice[str]):
    """Offers its choices, and leaves it to the command to check other values."""

    def convert(self, value: Any, *_: Any, **__: Any) -> str:
        return str(value)

    def get_metavar(self, *_: Any, **__: Any) -> str:
        return "NAME|FILE"


def part_list(role: str, subject: str) -> options.Decorator:
    text = f"{subject} to compare (repeatable)."
    return click.option(f"--{role}", multiple=True, metavar="NAME", help=text)


@click.command()
@click.argument("names", nargs=-1, metavar="[BACKEND]...")
@part_list(WAL, "A write-ahead log")
@part_list(CONSENSUS, "A consensus plugin")
@part_list(TRANSPORT, "A transport between client and server")
@part_list(PEER_TRANSPORT, "A transport between members")
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@options.level(
    None,
    "The default is cluster with --consensus or --peer-transport, server with "
    "--transport, and otherwise embedded.",
)
@options.disk_list
@options.minutes(5.0)
@options.out()
@options.directory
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


@click.command()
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
@options.level(None, "By default, only workloads with watchers run on servers.")
@options.disk_list
@options.minutes(60.0, "Approximate duration of the rounds; loading takes extra time.")
@options.patience
@options.guide
@options.out()
@options.directory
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
