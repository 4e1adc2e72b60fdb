"""``revstore bench compare``, and ``sweep``, which is a preset of it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import inf
from pathlib import Path
from shlex import quote
from typing import Any

import click
import msgspec

from revstore.cli.plugin_options import GivenOptions, takes_plugin_options
from revstore.errors import UsageError
from revstore_bench import digest, results, verdict
from revstore_bench.commands import options
from revstore_bench.commands.forms import Forms, form_options
from revstore_bench.disks import parse_disks
from revstore_bench.lineup import line_up, obstacle, parse_sizes
from revstore_bench.parts import CONSENSUS, PEER_TRANSPORT, ROLES, TRANSPORT, WAL
from revstore_bench.plots import require_matplotlib
from revstore_bench.results import Run
from revstore_bench.runner import print_comparison, run_all
from revstore_bench.stores import spoils_store
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, parse_subjects
from revstore_bench.volumes import open_volumes
from revstore_bench.workload import SWEEP, Workload, builtin_workloads, find_workloads

MEASURED_FIRST = ("ycsb-a", "ycsb-c", "kubernetes", "bulk-load", "range-100")
"""The workloads that say the most, for when there is no time for all."""
PARTS = {
    WAL: "A write-ahead log",
    CONSENSUS: "A consensus plugin",
    TRANSPORT: "A transport between client and server",
    PEER_TRANSPORT: "A transport between members",
}


class Preset(msgspec.Struct, frozen=True):
    """A command's defaults."""

    minutes: float
    patience: float = 0.0
    sizes: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    """Empty for the usual ones."""
    level: str | None = EMBEDDED
    """None runs the workloads with watchers on servers, and the others embedded."""
    with_curves: bool = False


COMPARE_PRESET = Preset(minutes=5.0, with_curves=True)
SERVERS_PRESET = Preset(
    minutes=9.0, workloads=("ycsb-b", "write-heavy", "kubernetes"), with_curves=True
)
"""A server's rounds are slow, so only a few workloads can have verdicts and curves."""
SWEEP_PRESET = Preset(60.0, 2.0, ("20MB", "200MB", "2GB"), SWEEP, level=None)


class NameOrFile(click.Choice[str]):
    """Offers its choices, and leaves it to the command to check other values."""

    def convert(self, value: Any, *_: Any, **__: Any) -> str:
        return str(value)

    def get_metavar(self, *_: Any, **__: Any) -> str:
        return "NAME|FILE"


def comparison_options(preset: Preset) -> options.Decorator:
    """Return the arguments and options of both commands, with a preset's defaults."""
    names = list(builtin_workloads())
    usual_level = preset.level or "embedded, or server for workloads with watchers"
    usual_minutes = f"{preset.minutes:g}"
    if preset is COMPARE_PRESET:
        usual_minutes += f", or {SERVERS_PRESET.minutes:g} for servers and clusters"
    decorators: list[options.Decorator] = [
        click.argument("names", nargs=-1, metavar="[BACKEND]..."),
        *(
            click.option(
                f"--{role}",
                multiple=True,
                metavar="NAME",
                help=f"{text} to compare (repeatable).",
            )
            for role, text in PARTS.items()
        ),
        click.option(
            "--layer",
            "layers",
            multiple=True,
            metavar="NAME[+NAME]",
            help="Layers to compare, or none (repeatable).",
        ),
        click.option(
            "--workload",
            "workload_names",
            multiple=True,
            type=NameOrFile(names),
            help=f"A TOML file, or one of {', '.join(names)}. Repeatable.",
        ),
        click.option(
            "--size",
            "size_names",
            multiple=True,
            default=preset.sizes,
            help="Amount of data, instead of a workload's number of keys. Repeatable.",
        ),
        options.level(
            None,
            "The default is cluster with --consensus or --peer-transport, server with "
            f"--transport, and otherwise {usual_level}.",
        ),
        options.disk_list,
        options.minutes(
            None,
            f"Time limit; by default {usual_minutes}. With --size, the approximate "
            "time for the rounds instead.",
        ),
        options.patience(preset.patience),
        form_options,
        options.out(),
        options.directory,
        takes_plugin_options,
    ]

    def decorate(command: Any) -> Any:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return decorate


@click.command()
@comparison_options(COMPARE_PRESET)
def compare(**arguments: Any) -> None:
    """Compare backends and other plugins under the same workloads, on aged stores.

    BACKEND is any installed backend, optionally with settings
    (rocksdb:compression=none); raw-lmdb, raw-rocksdb, raw-sqlite and raw-file are
    engines without revstore; etcd needs --as server. Ctrl-C shows the results so far.
    Workloads that do not fit into --minutes are left out. Exits with 1 if a contender
    fails or gives wrong answers.

    Other plugins take settings in the same way. Each runs with each BACKEND, or with
    lmdb if none is named.
    """
    forms = Forms.take(arguments)
    _compare(COMPARE_PRESET, forms, **arguments)


@click.command()
@comparison_options(SWEEP_PRESET)
def sweep(**arguments: Any) -> None:
    """Compare backends by size and share of writes; a preset of compare.

    Only the defaults differ: three sizes, the workloads that show where the winner
    changes, and an hour. It needs an idle machine.
    """
    forms = Forms.take(arguments)
    _compare(SWEEP_PRESET, forms, **arguments)


def _compare(
    preset: Preset,
    forms: Forms,
    names: tuple[str, ...],
    layers: tuple[str, ...],
    workload_names: tuple[str, ...],
    size_names: tuple[str, ...],
    level: str | None,
    disk_names: tuple[str, ...],
    minutes: float | None,
    patience: float,
    out: Path,
    directory: Path | None,
    given: GivenOptions,
    **choices: tuple[str, ...],
) -> None:
    parts = {role: choices[role.replace("-", "_")] for role in ROLES}
    if not (names or layers or any(parts.values())):
        raise click.UsageError("name the backends to compare, such as: lmdb rocksdb")
    level = level or _level_for_parts(parts) or preset.level
    if preset is COMPARE_PRESET and level != EMBEDDED:
        preset = SERVERS_PRESET
    minutes = minutes or preset.minutes
    subjects = parse_subjects(
        names or ["lmdb"], level or EMBEDDED, parts, given, layers
    )
    sizes = parse_sizes(size_names)
    workloads = _select(workload_names, preset, level, max(sizes, default=0))
    disks = parse_disks(disk_names)
    if forms.guide:
        require_matplotlib()
    with open_volumes(disks, directory) as volumes:
        entries = line_up(
            subjects, workloads, level, sizes, disks, volumes, preset.with_curves
        )
        # The ageing of a large store can take longer than any limit.
        limit = inf if sizes else minutes
        run = run_all(entries, minutes, directory, print_comparison, patience, limit)
    click.echo(f"\n{digest.opening(run)}")
    save_samples(run, out)
    forms.write(run)
    fail_for_problems(run)


def _level_for_parts(parts: Mapping[str, Sequence[str]]) -> str | None:
    if parts[CONSENSUS] or parts[PEER_TRANSPORT]:
        return CLUSTER
    return SERVER if parts[TRANSPORT] else None


def _select(
    names: Sequence[str], preset: Preset, level: str | None, size: int
) -> list[Workload]:
    """Return the named workloads, which must be able to run, or else the preset's."""
    workloads = find_workloads(names or preset.workloads)
    for workload in workloads if names else ():
        if problem := obstacle(workload, level, size):
            raise UsageError(problem)
    if not (names or preset.workloads):
        # A workload that spoils its stores comes after those that could share them.
        workloads.sort(key=lambda w: (w.name not in MEASURED_FIRST, spoils_store(w)))
    return workloads


def save_samples(run: Run, out: Path) -> None:
    """Save a run, unless that would replace earlier results with none."""
    if out.exists() and not any(r.samples or r.problem for r in run.results):
        raise click.ClickException(f"nothing was measured, so {out} is unchanged")
    results.save(run, out)
    click.echo(f"All samples: {out}")
    click.echo(f"HTML report: revstore bench report {quote(str(out))} --html page.html")


def fail_for_problems(run: Run) -> None:
    """End the command with status 1 if a contender failed."""
    if failed := dict.fromkeys(r.subject for r in run.results if r.problem):
        raise click.ClickException(f"{verdict.join(list(failed))} failed")
