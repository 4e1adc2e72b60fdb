"""``revstore ctl top``: a live view of the load, or reports for pipes."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, contextmanager, suppress

import click
import msgspec
from rich.console import Console
from rich.live import Live
from rich.text import Text

from revstore.activity.reports import DEPTH_MAX, ROWS_MAX
from revstore_commands.ctl.commands import duration
from revstore_commands.ctl.commands.activity_view import ReportView
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.queries.activity import Report, watch_activity

PIPE_COLUMNS = 1000
"""Lines are not cut to fit a file or a pipe."""


@command(None, "top", unbounded=True)
@click.option(
    "--interval", type=duration, default="2s", help="Time per report (default: 2s)."
)
@click.option(
    "--count",
    "-n",
    type=click.IntRange(min=0),
    help="Print this many reports instead of the live view; 0 for no limit.",
)
@click.option(
    "--depth",
    type=click.IntRange(1, DEPTH_MAX),
    default=2,
    help="Path segments in a prefix (default: 2).",
)
@click.option(
    "--limit",
    type=click.IntRange(1, ROWS_MAX),
    default=10,
    help="Rows per table (default: 10).",
)
@click.option("--by-host", is_flag=True, help="Group a host's connections together.")
@click.option(
    "--cluster/--no-cluster",
    default=True,
    help="Include all members (default), or only --endpoints.",
)
async def top(
    session: Session,
    interval: float,
    count: int | None,
    depth: int,
    limit: int,
    by_host: bool,
    cluster: bool,
) -> None:
    """Show the load by method, prefix, key and client.

    Also lists the slowest recent requests and the watchers that lag. On a terminal,
    the view refreshes until you press q. Otherwise, one report is printed.
    With authentication, this needs the root role.
    """
    reports = watch_activity(
        session.client,
        interval_s=interval,
        depth=depth,
        limit=limit,
        by_host=by_host,
        cluster=cluster,
    )
    console = Console(width=None if sys.stdout.isatty() else PIPE_COLUMNS)
    is_live = sys.stdout.isatty() and console.is_interactive and not session.as_json
    async with aclosing(reports):
        if is_live and count is None:
            await _show_live(console, reports)
            return
        printed = 0
        async for report in reports:
            if session.as_json:
                click.echo(msgspec.json.encode(report))
            else:
                _print(console, report, is_first=not printed)
            printed += 1
            if printed == (1 if count is None else count):
                return


def _print(console: Console, report: Report, *, is_first: bool) -> None:
    with console.capture() as captured:
        console.print(ReportView(report))
    lines = [line.rstrip() for line in captured.get().splitlines()]
    click.echo("\n".join(lines if is_first else ["", *lines]))


async def _show_live(console: Console, reports: AsyncIterator[Report]) -> None:
    """Redraw the screen until the user quits, then leave the last report visible."""
    last: Report | None = None

    async def redraw() -> None:
        nonlocal last
        async for last in reports:
            live.update(ReportView(last, fits_screen=True), refresh=True)

    waiting = Text("Sampling; press q to quit.")
    with Live(waiting, console=console, screen=True, auto_refresh=False) as live:
        live.refresh()
        task = asyncio.ensure_future(redraw())
        with _on_quit_key(task.cancel), suppress(asyncio.CancelledError):
            await task
    if last is not None:
        _print(console, last, is_first=True)


@contextmanager
def _on_quit_key(stop: Callable[[], object]) -> Iterator[None]:
    """Call ``stop`` when q is pressed, if the input is a Unix terminal."""
    if sys.platform == "win32" or not sys.stdin.isatty():
        yield
        return
    import termios
    import tty

    def read_keys() -> None:
        keys = os.read(descriptor, 64)
        if not keys or b"q" in keys.lower():
            stop()

    descriptor, loop = sys.stdin.fileno(), asyncio.get_running_loop()
    saved = termios.tcgetattr(descriptor)
    tty.setcbreak(descriptor)
    loop.add_reader(descriptor, read_keys)
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        termios.tcsetattr(descriptor, termios.TCSADRAIN, saved)
