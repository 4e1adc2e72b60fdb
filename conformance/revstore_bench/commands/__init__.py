"""``revstore bench``: compare backends, recommend one, and write reports."""

from __future__ import annotations

import sys
from importlib import import_module

import click

from revstore_bench.commands import advise, calibrate, compare, report, workloads

SUITES = """activity against_release archive budget console disk_usage growth large
postgres sharing slow_volume targets transports vs_etcd"""
FOR_USERS = ("compare", "advise", "sweep", "workloads", "report", "calibrate")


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


bench.add_command(compare.compare)
bench.add_command(compare.sweep)
bench.add_command(advise.advise)
bench.add_command(workloads.workloads)
bench.add_command(report.report)
bench.add_command(calibrate.calibrate)
for _name in SUITES.split():
    bench.add_command(import_module(f"revstore_bench.{_name}").command)
