"""``revstore ctl clients, disconnect``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import aclosing

import click
import msgspec

from revstore.activity.reports import CONNECTIONS_MAX, ConnectionRow, client_label
from revstore.cli import output
from revstore_commands.ctl.commands import duration
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.queries import connections

HEADER = ("MEMBER", "ADDRESS", "USER", "AGE", "WATCHERS", "LEASES", "REQUESTS/S", "")


@command(None, "clients", unbounded=True)
@click.option(
    "--interval",
    type=duration,
    default="1s",
    help="Time over which requests are counted (default: 1s).",
)
@click.option(
    "--limit",
    type=click.IntRange(1, CONNECTIONS_MAX),
    default=CONNECTIONS_MAX,
    help="Show only this many connections, the heaviest.",
)
@click.option(
    "--cluster/--no-cluster",
    default=True,
    help="Include all members (default), or only --endpoints.",
)
async def clients(session: Session, interval: float, limit: int, cluster: bool) -> None:
    """List each connection with its user, age, watchers, leases and rate.

    The heaviest come first. With authentication, this needs the root role.
    """
    reports = connections.watch_connections(
        session.client, interval_s=interval, limit=limit, cluster=cluster
    )
    async with aclosing(reports):
        report = await anext(reports)
    for member in report.members:
        if member.error:
            output.warn(f"{member.name} is not included: {member.error}")
    session.print(msgspec.to_builtins(report), *_lines(report))


@command(None, "disconnect", unbounded=True)
@click.argument("address")
@click.option("--member", default="", help="The member, if several have that address.")
async def disconnect(session: Session, address: str, member: str) -> None:
    """Close the connection from ADDRESS, as 'clients' shows it.

    That ends its watchers and calls. The client can connect again, so set a limit first.
    """
    row = await connections.disconnect(session.client, address, member)
    session.print(
        msgspec.to_builtins(row),
        f"Disconnected {client_label(row.user, row.address)} from {row.member}",
    )


def _lines(report: connections.ClusterConnections) -> Iterator[str]:
    yield from output.table(HEADER, map(_cells, report.connections))
    yield (
        f"connections: {report.count}, watchers: {report.watchers}, "
        f"leases: {report.leases}, requests/s: {report.rate:.0f}"
    )


def _cells(row: ConnectionRow) -> tuple[object, ...]:
    names = [row.user] if row.user else []
    if row.certificate not in ("", row.user):
        names.append(f"CN={row.certificate}")
    return (
        row.member,
        row.address,
        " ".join(names) or "-",
        "-" if row.age_s is None else _age(int(row.age_s)),
        row.watchers,
        row.leases,
        f"{row.rate:.0f}" if row.rate >= 10 else f"{row.rate:.2g}",
        "limited" if row.is_limited else "",
    )


def _age(seconds: int) -> str:
    for unit, size in (("d", 86_400), ("h", 3600), ("m", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size}{unit}"
    return f"{seconds}s"
