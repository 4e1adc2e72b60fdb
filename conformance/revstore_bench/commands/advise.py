"""``revstore bench advise``."""

from __future__ import annotations

from pathlib import Path

import click

from revstore_bench.advise import NoEvidenceError, describe_setting, recommend
from revstore_bench.commands import options, record
from revstore_bench.disks import parse_disk
from revstore_bench.subjects import (
    EMBEDDED,
    SERVER,
)
from revstore_bench.volumes import open_volumes
from revstore_bench.workload import find_workload, to_toml

ADVICE_MINUTES = 2.0
LONG_ADVICE_MINUTES = 8.0
"""Servers and limited disks need rounds that outlast a flush."""


@record.with_login
@click.command()
@click.option("--workload", "name", help="A name or a TOML file.")
@click.option("--record", "endpoint", help="Derive the workload from a running server.")
@record.seconds
@click.option("--backend", "backends", multiple=True, help="Candidate (repeatable).")
@options.level(None, "The default is server with --record, and otherwise embedded.")
@click.option("--disk", "disk_name", default="local", help=options.DISK_HELP)
@options.minutes(
    None,
    f"Approximate total duration. The default is {ADVICE_MINUTES:g}, or "
    f"{LONG_ADVICE_MINUTES:g} with servers or a limited disk.",
)
@options.directory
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

    --record first records a server (http://127.0.0.1:2379), as "bench record" does.
    Exits with 1 if the measurements decide nothing.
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
            workload = record.record_server(endpoint, seconds)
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
