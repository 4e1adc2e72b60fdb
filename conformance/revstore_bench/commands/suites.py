"""The command that runs a suite, a fixed list of benchmarks such as ``vs-etcd``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

from revstore_bench import host, tables
from revstore_bench.commands import options
from revstore_bench.commands.compare import save_samples
from revstore_bench.runner import Entry, print_comparison, run_all

Suite = Callable[..., list[Entry]]
"""Builds benchmarks from extra server flags, ``--small``, and the suite's own options."""


def suite_command(
    name: str,
    suite: Suite,
    *own_options: options.Decorator,
    targets: Sequence[tables.Target] = (),
    duration: float = 20.0,
) -> click.Command:
    """Return a suite's command; its help is the suite's docstring.

    The command exits with 1 if a subject fails.
    """

    @click.option("--only", multiple=True, help="Run only this benchmark (repeatable).")
    @click.option("--flag", "flags", multiple=True, help="Server flag (repeatable).")
    @click.option("--small", is_flag=True, help="Use fewer keys for a quick result.")
    @click.option("--list", "list_only", is_flag=True, help="List the benchmarks.")
    @options.minutes(duration)
    @options.patience(2.0)
    @options.out(f"{name}.parquet" if own_options else "results.parquet")
    @options.directory
    def run_suite(
        only: tuple[str, ...],
        list_only: bool,
        minutes: float,
        patience: float,
        out: Path,
        directory: Path | None,
        **choices: Any,
    ) -> None:
        entries = {entry[0].comparison.name: entry for entry in suite(**choices)}
        if unknown := set(only) - set(entries):
            raise click.UsageError(f"unknown benchmark {min(unknown)!r}; see --list")
        if list_only:
            click.echo("\n".join(entries))
            return
        selected = [entries[name] for name in entries if not only or name in only]
        run = run_all(selected, minutes, directory, print_comparison, patience)
        if choices["small"]:
            run.machine[host.SCALE] = "small"
        for name, value in run.machine.items():
            click.echo(f"{name}: {value}")
        click.echo("\n" + tables.plain(tables.target_table(run.comparisons(), targets)))
        save_samples(run, out)
        if any(result.problem for result in run.results):
            raise click.exceptions.Exit(1)

    for option in reversed(own_options):
        option(run_suite)
    settings = {"show_default": True}
    return click.command(name, help=suite.__doc__, context_settings=settings)(run_suite)
