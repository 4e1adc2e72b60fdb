"""``revstore bench calibrate``."""

from __future__ import annotations

from pathlib import Path

import click
from msgspec.structs import replace

from revstore.cli.plugin_options import GivenOptions, takes_plugin_options
from revstore_bench import tables
from revstore_bench.commands import options
from revstore_bench.commands.compare import fail_for_problems
from revstore_bench.lineup import line_up
from revstore_bench.runner import run_all
from revstore_bench.subjects import (
    EMBEDDED,
    parse_subjects,
)
from revstore_bench.workload import find_workloads

CALIBRATION_SLOWDOWN = 0.1


@click.command()
@click.argument("backend", default="lmdb")
@click.option(
    "--slow",
    type=click.Choice(["get", "put", "range"]),
    default="put",
    help="The operation to slow down by 10%.",
)
@click.option("--workload", "workloads", multiple=True, help="A name or a TOML file.")
@options.minutes(10.0)
@options.directory
@takes_plugin_options
def calibrate(
    given: GivenOptions,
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
    (base,) = parse_subjects([backend], EMBEDDED, given=given)
    subjects = [replace(base, name=n, delays={slow: s}) for n, s in slowdowns.items()]
    selected = find_workloads(workloads)
    entries = line_up(subjects, selected)
    run = run_all(entries, minutes, directory, limit_minutes=minutes)
    click.echo(tables.calibration_report(run))
    fail_for_problems(run)
