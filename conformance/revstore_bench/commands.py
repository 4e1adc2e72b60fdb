"""``revstore bench``: compares backends, recommends one, and writes reports."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

import click

from revstore_bench import calibration, results, tables, verdict
from revstore_bench.contests import WorkloadWork
from revstore_bench.runner import Suite, run_all, show_contest
from revstore_bench.subjects import EMBEDDED, LEVELS, parse_subjects
from revstore_bench.workload import built_in, find_workload, find_workloads, to_toml

FunctionT = TypeVar("FunctionT", bound=Callable[..., Any])

MINUTES = 5.0
RESULTS = Path("results.parquet")

level = click.option(
    "--as",
    "level",
    type=click.Choice(list(LEVELS)),
    default=EMBEDDED,
    show_default=True,
    help="How the store is used: in the process, as a server, or as three members.",
)
out = click.option(
    "--out",
    type=click.Path(path_type=Path),
    default=RESULTS,
    show_default=True,
    help="File for all samples.",
)
directory = click.option(
    "--directory",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Directory for temporary data, on the disk to be measured.",
)


def minutes(default: float) -> Callable[[FunctionT], FunctionT]:
    """Return the ``--minutes`` option."""
    return click.option(
        "--minutes",
        type=click.FloatRange(min=0, min_open=True),
        default=default,
        show_default=True,
        help="Approximate total duration.",
    )


@click.group()
def bench() -> None:
    """Benchmark backends on this machine and find the best one for a workload."""


@bench.command()
@click.argument("names", nargs=-1, required=True, metavar="BACKEND...")
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@level
@minutes(MINUTES)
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
    """
    subjects = parse_subjects(names, level)
    selected = find_workloads(workloads)
    if level != EMBEDDED and not workloads:
        selected = [workload for workload in selected if not workload.is_embedded_only]
    works = [WorkloadWork(workload, level) for workload in selected]
    entries = [(work, subjects) for work in works]
    run = run_all(entries, minutes, directory, show_contest)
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
    show_default=True,
    help="The operation to make 10 % slower.",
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
    subjects = calibration.subjects(parse_subjects([backend], EMBEDDED)[0], slow)
    entries = [(WorkloadWork(w, EMBEDDED), subjects) for w in find_workloads(workloads)]
    click.echo(calibration.report(run_all(entries, minutes, directory)))


@bench.command()
@click.argument("name", required=False)
def workloads(name: str | None) -> None:
    """List the workloads, or print one as a template for your own."""
    if name:
        click.echo(to_toml(find_workload(name)), nl=False)
    else:
        rows = [[workload.name, workload.title] for workload in built_in().values()]
        click.echo(tables.plain([["name", "workload"], *rows]), nl=False)


@bench.command()
@click.argument(
    "files", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path)
)
@click.option(
    "--html", type=click.Path(path_type=Path), help="Write an HTML page with charts."
)
@click.option(
    "--guide",
    type=click.Path(path_type=Path),
    help="Write recommendations as Markdown.",
)
@click.option(
    "--baseline",
    type=click.Path(exists=True, path_type=Path),
    help="Older results; show what has changed since then.",
)
def report(
    files: tuple[Path, ...],
    html: Path | None,
    guide: Path | None,
    baseline: Path | None,
) -> None:
    """Show the results of one run or several, as text, HTML or Markdown."""
    from revstore_bench import comparison, page
    from revstore_bench import guide as advice

    run = results.load(files)
    old = results.load([baseline]) if baseline else None
    pages = [(html, page.render(run, old))] if html else []
    pages += [(guide, advice.render(run))] if guide else []
    for path, text in pages:
        path.write_text(text, encoding="utf-8")
        click.echo(f"wrote {path}")
    if pages:
        return
    click.echo(tables.plain(tables.winner_table(run.contests())))
    click.echo("\n".join(verdict.summary(run)))
    if old:
        click.echo("\n" + tables.plain(comparison.changed_rows(old, run)))


@bench.command()
@click.option("--workload", "name", help="A name or a TOML file.")
@click.option("--record", "endpoint", help="Derive the workload from a running server.")
@click.option(
    "--seconds", default=60.0, show_default=True, help="Duration of --record."
)
@click.option(
    "--backend",
    "backends",
    multiple=True,
    help="Consider only this backend; may be repeated.",
)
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

    --record reads only the metrics of an endpoint (http://127.0.0.1:2379): sizes and
    rates, but no keys and no values.
    """
    from revstore_bench.advise import advise as recommendation
    from revstore_bench.record import record

    if (name is None) == (endpoint is None):
        raise click.UsageError("specify either --workload or --record")
    if endpoint:
        workload = record(endpoint, seconds)
        click.echo(f"# recorded from {endpoint}\n{to_toml(workload)}")
    else:
        workload = find_workload(name or "")
    click.echo(recommendation(workload, backends, level, minutes, directory), nl=False)


def suite_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the common options of commands that run a fixed suite."""
    options = [
        click.option(
            "--only", multiple=True, help="Run only this load; may be repeated."
        ),
        click.option(
            "--flag",
            "flags",
            multiple=True,
            help="Flag for revstore serve; may be repeated.",
        ),
        click.option(
            "--small", is_flag=True, help="Use fewer keys, for a quick result."
        ),
        click.option(
            "--list", "listing", is_flag=True, help="List the loads and exit."
        ),
        minutes(20.0),
        out,
        directory,
    ]
    for option in reversed(options):
        command = option(command)
    return command


@bench.command("vs-etcd")
@suite_options
def vs_etcd(**options: Any) -> None:
    """Run the same loads on revstore and on the etcd in the PATH."""
    from revstore_bench import vs_etcd

    _run_suite(vs_etcd.suite(options["flags"], small=options["small"]), **options)


@bench.command()
@suite_options
def targets(**options: Any) -> None:
    """Compare revstore with the project's performance targets."""
    from revstore_bench import targets

    _run_suite(targets.suite(options["flags"], small=options["small"]), **options)


def _run_suite(
    suite: Suite,
    only: tuple[str, ...],
    listing: bool,
    minutes: float,
    out: Path,
    directory: Path | None,
    **_: object,
) -> None:
    unknown = set(only) - set(suite.names())
    if unknown:
        raise click.UsageError(
            f"unknown load {min(unknown)!r}; --list shows the valid names"
        )
    if listing:
        click.echo("\n".join(suite.names()))
        return
    entries = [e for e in suite.entries if not only or e[0].contest.name in only]
    run = run_all(entries, minutes, directory, show_contest)
    for name, value in run.machine.items():
        click.echo(f"{name}: {value}")
    click.echo("\n" + tables.plain(tables.target_table(run.contests(), suite.targets)))
    results.save(run, out)
    click.echo(f"All samples: {out}")
