"""``revstore bench workloads``."""

from __future__ import annotations

import click

from revstore_bench import tables
from revstore_bench.workload import builtin_workloads, find_workload, to_toml


@click.command()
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
