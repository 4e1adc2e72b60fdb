"""``revstore bench advise``."""

from __future__ import annotations

from pathlib import Path
from tempfile import gettempdir

import click

from revstore.cli.plugin_options import GivenOptions, takes_plugin_options
from revstore_bench import advice_size
from revstore_bench.advice_split import SplitAdvice
from revstore_bench.advice_steps import describe_steps
from revstore_bench.advise import Advisor, NoEvidenceError, indent
from revstore_bench.commands import options, record
from revstore_bench.commands.compare import fail_for_problems, save_samples
from revstore_bench.directories import memory_warning
from revstore_bench.disks import describe, parse_disk
from revstore_bench.lineup import parse_sizes
from revstore_bench.subjects import CLUSTER, EMBEDDED, SERVER, Subject
from revstore_bench.volumes import open_volumes
from revstore_bench.workload import Workload, find_workload, to_toml

FULL = "full"
STORES = {
    EMBEDDED: "embedded stores",
    SERVER: "servers",
    CLUSTER: "three-member clusters",
}


@record.with_login
@click.command()
@click.option("--workload", "name", help="A name or a TOML file.")
@click.option("--record", "endpoint", help="Derive the workload from a running server.")
@record.seconds
@record.names
@click.option("--backend", "backends", multiple=True, help="Candidate (repeatable).")
@options.level(
    None,
    "The default is the workload's runs_as, or server with --record, or else embedded.",
)
@click.option(
    "--size",
    help=f"Amount of data, such as 5GB, or {FULL}. The default is the workload's, or as "
    "much of it as the time and the disk allow.",
)
@click.option("--disk", "disk_name", default="local", help=options.DISK_HELP)
@options.minutes(
    None, "Time limit. The default is enough for all backends and options."
)
@options.out("advice.parquet")
@options.directory
@takes_plugin_options
def advise(
    given: GivenOptions,
    name: str | None,
    endpoint: str | None,
    seconds: float,
    names: bool,
    backends: tuple[str, ...],
    level: str | None,
    size: str | None,
    disk_name: str,
    minutes: float | None,
    out: Path,
    directory: Path | None,
) -> None:
    """Recommend a backend and settings for a workload, and print the configuration.

    --record first records a server (http://127.0.0.1:2379), as "bench record" does.
    If the workload has prefixes, it also says whether two stores would be faster.
    Exits with 1 if the measurements decide nothing.
    """
    if (name is None) == (endpoint is None):
        raise click.UsageError("specify either --workload or --record")
    disk = parse_disk(disk_name)
    size_bytes = parse_sizes([size])[0] if size and size.lower() != FULL else 0
    with open_volumes([disk], directory) as volumes:
        if endpoint:
            workload = record.record_server(endpoint, seconds, names)
            click.echo(f"# recorded from {endpoint}\n{to_toml(workload)}")
        else:
            workload = find_workload(name or "")
        level = level or workload.runs_as or (SERVER if endpoint else EMBEDDED)
        sized = advice_size.resize(workload, size_bytes) if size_bytes else workload
        advisor = Advisor(sized, backends, level, directory, disk, volumes, given)
        if not size:
            advisor.choose_size(minutes)
        minutes = minutes or advisor.usual_minutes()
        click.echo(
            f"Measuring {STORES[level]} (--as), on {describe(str(disk))} (--disk), "
            f"for up to {round(minutes, 1):g} min."
        )
        click.echo(advice_size.describe_size(workload, advisor.workload))
        click.echo(_describe_directory(advisor.directory, directory))
        if not disk.is_limited:
            click.echo(
                "For a rented volume, add --disk cloud, or give a --directory on it."
            )
        for note in () if endpoint else workload.notes:
            click.echo(f"The workload notes: {note}")
        try:
            best = _choose(advisor, minutes)
            if split := advisor.try_two_stores(best):
                click.echo(f"Two stores: {split.conclusion}\n{indent(split.evidence)}")
        finally:
            _save(advisor, out)
    _print_steps(best, split, workload, advisor.workload)
    fail_for_problems(advisor.run)


def _describe_directory(chosen: Path, given: Path | None) -> str:
    """Name the place of the stores, since the advice holds only for its disk."""
    usual = Path(gettempdir())
    is_avoided = given is None and memory_warning(usual)
    reason = f", because {usual} is in memory" if is_avoided else ""
    return f"The stores are in {chosen} (--directory){reason}."


def _choose(advisor: Advisor, minutes: float) -> Subject:
    try:
        backend, evidence = advisor.choose_backend(minutes)
    except NoEvidenceError as exc:
        click.echo(exc.measurements, nl=False)
        raise click.ClickException(f"no recommendation: {exc}") from exc
    click.echo(f"\nBackend: {backend.name}\n{evidence}")
    best, evidence = advisor.tune(backend)
    click.echo(f"Settings: {'unchanged' if best is backend else best.name}\n{evidence}")
    return best


def _save(advisor: Advisor, out: Path) -> None:
    if any(result.samples for result in advisor.run.results):
        save_samples(advisor.run, out)


def _print_steps(
    best: Subject, split: SplitAdvice | None, real: Workload, measured: Workload
) -> None:
    """Print the conclusion. The quota is for the larger of the two sizes."""
    limits = ""
    if measured.keys < real.keys:
        limits = f", measured with only {measured.keys:,} of {real.keys:,} keys"
    click.echo(f"\nRecommended: {best.name}{limits}\n")
    if split and split.is_better:
        click.echo(f"That is for one store. Two would be {split.conclusion}.\n")
    larger = real if real.keys > measured.keys else measured
    click.echo(describe_steps(best, larger), nl=False)
