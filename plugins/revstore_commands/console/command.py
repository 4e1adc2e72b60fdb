"""The command line of ``revstore ui``."""

from __future__ import annotations

import asyncio
import signal
from contextlib import AbstractAsyncContextManager
from typing import Any

import click

from revstore.cli import output
from revstore.errors import UsageError
from revstore_commands.console.server import DEFAULT_PORT, open_console
from revstore_commands.ctl.commands import CONNECTION_OPTIONS, Flags, ctl
from revstore_commands.ctl.commands.signals import ending_signals
from revstore_commands.ctl.commands.stored import (
    STORED_OPTIONS,
    flags_for_stored,
    maybe_use_shared,
)

OUTPUT_OPTIONS = ("flag_output", "flag_hex")


class ConsoleCommand(click.Command):
    """A command that ``revstore demo`` can also run on its own event loop."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Let ``ctl`` read the environment first, as it does for its own commands."""
        ctl.make_context(ctx.command_path, ["--"], obj=ctx.ensure_object(Flags))
        return super().parse_args(ctx, args)

    def open_console(
        self, endpoints: str, *, allow_writes: bool
    ) -> AbstractAsyncContextManager[str]:
        """Serve the console during a with block, which receives its address."""
        return open_console(Flags(endpoints=endpoints), allow_writes=allow_writes)


@click.command(cls=ConsoleCommand)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    help=f"Port on 127.0.0.1 (default: {DEFAULT_PORT}, or any if that is in use).",
)
@click.option("--allow-writes", is_flag=True, help="Allow editing and deleting keys.")
@click.pass_context
def ui(
    ctx: click.Context, /, port: int | None, allow_writes: bool, **source: Any
) -> int:
    """Serve a web console for a revstore or etcd cluster until Ctrl-C.

    Open the printed address in a browser; it contains a secret token. The connection
    flags and environment variables are those of 'revstore ctl'.
    """
    is_live = maybe_use_shared(ctx.ensure_object(Flags), source["stored"])
    if allow_writes and source["stored"] is not None and not is_live:
        raise UsageError("--allow-writes needs a server; files are only read")

    async def serve(flags: Flags) -> None:
        async with open_console(flags, port=port, allow_writes=allow_writes) as address:
            stop = asyncio.Event()
            loop = asyncio.get_running_loop()
            for number in (signal.SIGINT, *ending_signals()):
                # Unlike the loop's own signal handlers, this also works on Windows.
                signal.signal(number, lambda *_: loop.call_soon_threadsafe(stop.set))
            click.echo(f"console: {address}")
            mode = "writes are allowed" if allow_writes else "read-only"
            click.echo(f"{mode}; press Ctrl-C to stop")
            await stop.wait()

    with flags_for_stored(source, ctx.ensure_object(Flags)) as flags:
        asyncio.run(serve(flags))
    return output.OK


ui.params += STORED_OPTIONS
ui.params += [each for each in CONNECTION_OPTIONS if each.name not in OUTPUT_OPTIONS]
