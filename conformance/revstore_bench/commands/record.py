"""``revstore bench record``, and the recording that ``advise --record`` makes."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

import click
from click.core import ParameterSource

from revstore_bench.commands import options
from revstore_bench.record.program import PASSED_ON, observe_program
from revstore_bench.record.servers import observe_server
from revstore_bench.record.summary import summarize
from revstore_bench.workload import Workload, to_toml
from revstore_commands.ctl.commands import CONNECTION_OPTIONS, Flags
from revstore_commands.ctl.commands.session import credentials_for, tls_for
from revstore_library.embedded.settings import ENDPOINT

LOGIN_FLAGS = ("--user", "--password", "--cacert", "--cert", "--key")
STOPPED = (signal.SIGINT, *PASSED_ON)
"""The usual ways to end the recording of a program that runs forever."""

seconds = click.option(
    "--seconds", type=options.DURATION, default=60.0, help="Time to record a server."
)
names = click.option(
    "--names", is_flag=True, help="Record the names of the prefixes that differ."
)


def with_login(command: click.Command) -> click.Command:
    """Add the flags of ``revstore ctl`` that ``record_server`` connects with."""
    command.params += [
        flag for flag in CONNECTION_OPTIONS if flag.opts[0] in LOGIN_FLAGS
    ]
    return command


def record_server(endpoint: str, seconds: float, names: bool) -> Workload:
    flags = click.get_current_context().ensure_object(Flags)
    tls, (user, password) = tls_for(flags), credentials_for(flags)
    seen = asyncio.run(observe_server(endpoint, seconds, tls, user, password))
    return summarize(seen, names)


@with_login
@click.command()
@click.argument("source", nargs=-1, required=True, metavar="URL | -- PROGRAM [ARG]...")
@seconds
@names
@click.option(
    "--out", type=options.NEW_FILE, default="recorded.toml", help="The workload file."
)
def record(source: tuple[str, ...], seconds: float, names: bool, out: Path) -> None:
    """Record the calls to a server, or of a program that embeds a store, as a workload.

    The server is revstore or etcd. A program needs no change, and is recorded until it
    ends, by Ctrl-C if need be. The file keeps reads, writes and unlike prefixes apart.
    It has no keys or values, and lists what had to be assumed. Pass it to advise or
    compare as --workload.
    """
    _check_output(out)
    status = 0
    if len(source) == 1 and ENDPOINT.search(source[0]):
        workload = record_server(source[0], seconds, names)
    else:
        context = click.get_current_context()
        if context.get_parameter_source("seconds") is not ParameterSource.DEFAULT:
            raise click.UsageError(
                "--seconds is for a URL; a program is recorded whole"
            )
        seen, status = observe_program(source, names)
        workload = summarize(seen, names)
    out.write_text(to_toml(workload), encoding="utf-8")
    click.echo(
        f"Recorded in {out}. Next: revstore bench advise --workload {out}", err=True
    )
    if status and not any(status in (-each, 128 + each) for each in STOPPED):
        raise click.ClickException(f"{source[0]} has failed with status {status}")


def _check_output(out: Path) -> None:
    """Fail now, and not after the recording."""
    if out.suffix.lower() != ".toml":
        raise click.UsageError("--out must end with .toml, as --workload expects")
    if not os.access(out if out.exists() else out.parent, os.W_OK):
        raise click.UsageError(f"cannot write to {out}")
