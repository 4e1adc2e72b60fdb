"""``revstore ctl limit``, which keeps each limit as an empty role."""

from __future__ import annotations

from collections.abc import Iterable

import click

from revstore import errors
from revstore.activity.reports import (
    LIMIT_MAX,
    REQUESTS,
    WATCHERS,
    LimitRole,
    effective_limits,
    limit_roles,
)
from revstore.cli import output
from revstore.errors import ApiError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.queries.connections import find_members

AMOUNT = click.IntRange(0, LIMIT_MAX)


@click.group()
def limit() -> None:
    """Limit the requests and watchers of a user or a certificate name."""


@command(limit, "set")
@click.argument("name")
@click.option("--requests", type=AMOUNT, help="Requests per second, on each member.")
@click.option("--watchers", type=AMOUNT, help="Open watchers, on each member.")
async def set_limit(
    session: Session, name: str, requests: int | None, watchers: int | None
) -> None:
    """Limit NAME, a user or the common name of a client certificate.

    A limit that is not given stays as it is. A name with only --requests may have
    10,000 watchers. Needs the root role.
    """
    amounts = {REQUESTS: requests, WATCHERS: watchers}
    wanted = [LimitRole(name, kind, n) for kind, n in amounts.items() if n is not None]
    if not name or not wanted:
        raise UsageError("give a name, and --requests, --watchers or both")
    auth = session.client.auth
    present = await _limits_of(session, name)
    # The new limit is added first, so that there is no moment without one.
    for each in wanted:
        if each not in present:
            await auth.add_role(each.role)
    kinds = [each.kind for each in wanted]
    await _delete(session, [r for r in present if r.kind in kinds and r not in wanted])
    await _warn_of_gaps(session, name)
    limits = effective_limits(await auth.roles())
    _print(session, {name: limits.get(name, {})})


@command(limit, "remove")
@click.argument("name")
@click.option("--requests", is_flag=True, help="Lift only the limit on requests.")
@click.option("--watchers", is_flag=True, help="Lift only the limit on watchers.")
async def remove(session: Session, name: str, requests: bool, watchers: bool) -> int:
    """Lift the limits on NAME; exit code 1 if it has none."""
    kinds = [REQUESTS] * requests + [WATCHERS] * watchers or [REQUESTS, WATCHERS]
    lifted = [each for each in await _limits_of(session, name) if each.kind in kinds]
    if not lifted:
        output.error(f"{escape(name)} has no limit on {' or '.join(kinds)}")
        return output.FAILURE
    await _delete(session, lifted)
    kinds = sorted({each.kind for each in lifted})
    session.print(
        {"name": name, "lifted": kinds},
        f"Lifted the limit on the {' and '.join(kinds)} of {escape(name)}",
    )
    return output.OK


@command(limit, "list")
async def list_limits(session: Session) -> None:
    """List the limits."""
    _print(session, effective_limits(await session.client.auth.roles()))


async def _limits_of(session: Session, name: str) -> list[LimitRole]:
    roles = await session.client.auth.roles()
    return [each for each in limit_roles(roles) if each.name == name]


async def _delete(session: Session, limits: Iterable[LimitRole]) -> None:
    for each in limits:
        try:
            await session.client.auth.delete_role(each.role)
        except ApiError as error:
            if error != errors.ROLE_NOT_FOUND:  # Another operator was faster.
                raise


async def _warn_of_gaps(session: Session, name: str) -> None:
    """Say where a limit that was just stored may have no effect."""
    auth = session.client.auth
    only_certificates = "so the limit applies only to client certificates of that name"
    if not (await auth.status()).enabled:
        output.warn(f"authentication is disabled, {only_certificates}")
    elif name not in await auth.users():
        output.warn(f"there is no user {escape(name)}, {only_certificates}")
    try:
        members = await find_members(session.client)
    except RevstoreError as error:
        output.warn(f"the limit is stored, but no member has confirmed it: {error}")
        return
    for member in members:
        if member.error:
            output.warn(f"{member.name} has not confirmed the limit: {member.error}")


def _print(session: Session, limits: dict[str, dict[str, int]]) -> None:
    document = [
        {"name": name, REQUESTS: each.get(REQUESTS), WATCHERS: each.get(WATCHERS)}
        for name, each in limits.items()
    ]
    rows = [
        (escape(name), each.get(REQUESTS, "-"), each.get(WATCHERS, "-"))
        for name, each in limits.items()
    ]
    header = ("NAME", "REQUESTS/S", "WATCHERS")
    session.print({"limits": document}, *output.table(header, rows))
