"""``revstore bench``: compare backends, recommend one, and write reports."""

from __future__ import annotations

import sys

import click

from revstore_bench import vs_etcd
from revstore_bench.commands import (
    advise,
    calibrate,
    compare,
    record,
    report,
    suites,
    workloads,
)
from revstore_bench.invocation import RecordedGroup


class BenchGroup(RecordedGroup):
    """Lists the commands in the order of their use, each with its whole summary."""

    def format_commands(
        self, ctx: click.Context, formatter: click.HelpFormatter
    ) -> None:
        rows = [
            (name, command.get_short_help_str(sys.maxsize))
            for name, command in self.commands.items()
        ]
        with formatter.section("Commands"):
            formatter.write_dl(rows)


@click.group(cls=BenchGroup, context_settings={"show_default": True})
def bench() -> None:
    """Benchmark backends on this machine and find the best one for a workload."""


bench.add_command(compare.compare)
bench.add_command(compare.sweep)
bench.add_command(record.record)
bench.add_command(advise.advise)
bench.add_command(workloads.workloads)
bench.add_command(report.report)
bench.add_command(calibrate.calibrate)
bench.add_command(
    suites.suite_command("vs-etcd", vs_etcd.suite, targets=vs_etcd.TARGETS, duration=35)
)
