"""``revstore ctl limit``, which keeps each limit as an empty role."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import click

from revstore import errors
from revstore.activity.reports import (
    BYTES,
    KEYS,
    LIMIT_MAX,
    QUOTA_MAX,
    REQUESTS,
    WATCHERS,
    LimitRole,
    LimitsByName,
    QuotaRole,
    effective_limits,
    effective_quotas,
    limit_roles,
    quota_roles,
)
from revstore.cli import output
from revstore.errors import ApiError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape, parse_size
from revstore_commands.ctl.commands.prefix_quotas import (
    confirm_quotas,
    describe_quotas,
    warn_of_history,
)
from revstore_commands.ctl.commands.session import Session, command
from revstore_commands.ctl.queries.connections import find_members

AMOUNT = click.IntRange(0, LIMIT_MAX)
PREFIX = click.option("--prefix", is_flag=True, help="NAME is a prefix of keys.")

AnyRole = LimitRole | QuotaRole


@click.group()
def limit() -> None:
    """Limit a user's requests and watchers, or a prefix's bytes and keys."""


@command(limit, "set")
@click.argument("name")
@click.option("--requests", type=AMOUNT, help="Requests per second, on each member.")
@click.option("--watchers", type=AMOUNT, help="Open watchers, on each member.")
@PREFIX
@click.option("--bytes", "size", metavar="SIZE", help="Keys and values, such as 50MB.")
@click.option("--keys", type=AMOUNT, help="Number of keys.")
async def set_limit(
    session: Session,
    name: str,
    requests: int | None,
    watchers: int | None,
    prefix: bool,
    size: str | None,
    keys: int | None,
) -> None:
    """Limit NAME: a user, the common name of a client certificate, or a prefix.

    A limit that is not given stays as it is. A name with only --requests may have
    10,000 watchers. --bytes and --keys set the quota of a --prefix. Needs the root role.
    """
    size_bytes = None if size is None else _parse_quota(size)
    given = {REQUESTS: requests, WATCHERS: watchers, BYTES: size_bytes, KEYS: keys}
    amounts = {kind: amount for kind, amount in given.items() if amount is not None}
    if not name or not amounts:
        raise UsageError(
            "give a name, and --requests, --watchers or both; "
            "or --prefix with a prefix, and --bytes, --keys or both"
        )
    _check_kinds(amounts, prefix)
    if prefix:
        await _set_quota(session, os.fsencode(name), amounts)
        return
    wanted = [LimitRole(name, kind, amount) for kind, amount in amounts.items()]
    await _replace(session, await _limits_of(session, name), wanted)
    await _warn_of_gaps(session, name)
    limits = effective_limits(await session.client.auth.roles())
    document, lines = _describe({name: limits.get(name, {})})
    session.print({"limits": document}, *lines)


@command(limit, "remove")
@click.argument("name")
@click.option("--requests", is_flag=True, help="Lift only the limit on requests.")
@click.option("--watchers", is_flag=True, help="Lift only the limit on watchers.")
@PREFIX
@click.option("--bytes", "size", is_flag=True, help="Lift only the quota on bytes.")
@click.option("--keys", is_flag=True, help="Lift only the quota on keys.")
async def remove(
    session: Session,
    name: str,
    requests: bool,
    watchers: bool,
    prefix: bool,
    size: bool,
    keys: bool,
) -> int:
    """Lift the limits on NAME; exit code 1 if it has none."""
    given = {REQUESTS: requests, WATCHERS: watchers, BYTES: size, KEYS: keys}
    kinds = [kind for kind, is_given in given.items() if is_given]
    _check_kinds(kinds, prefix)
    present: Sequence[AnyRole]
    if prefix:
        kinds = kinds or [BYTES, KEYS]
        present = await _quotas_of(session, os.fsencode(name))
    else:
        kinds = kinds or [REQUESTS, WATCHERS]
        present = await _limits_of(session, name)
    lifted = [each for each in present if each.kind in kinds]
    if not lifted:
        hint = "" if prefix else "; for a prefix, add --prefix"
        output.error(f"{escape(name)} has no limit on {' or '.join(kinds)}{hint}")
        return output.FAILURE
    await _delete(session, lifted)
    kinds = sorted({each.kind for each in lifted})
    document = {"prefix": escape(os.fsencode(name))} if prefix else {"name": name}
    session.print(
        {**document, "lifted": kinds},
        f"Lifted the limit on the {' and '.join(kinds)} of {escape(name)}",
    )
    return output.OK


@command(limit, "list")
async def list_limits(session: Session) -> None:
    """List the limits, and the quotas with how much of them is in use."""
    roles = await session.client.auth.roles()
    limits, quotas = effective_limits(roles), effective_quotas(roles)
    document, lines = _describe(limits)
    if not quotas:
        session.print({"limits": document}, *lines)
        return
    rows, table = describe_quotas(quotas, await confirm_quotas(session))
    first_table = [*lines, ""] if limits else []
    session.print({"limits": document, "quotas": rows}, *first_table, *table)


def _parse_quota(text: str) -> int:
    try:
        size_bytes = parse_size(text)
    except ValueError as error:
        raise UsageError(f"--bytes: {error}") from None
    if not 0 <= size_bytes <= QUOTA_MAX:
        raise UsageError(f"--bytes must be from 0 to {QUOTA_MAX}")
    return size_bytes


def _check_kinds(kinds: Iterable[str], is_prefix: bool) -> None:
    for kind in kinds:
        if kind in (BYTES, KEYS) and not is_prefix:
            raise UsageError(f"--{kind} limits a prefix, not a user; add --prefix")
        if kind in (REQUESTS, WATCHERS) and is_prefix:
            raise UsageError(f"--{kind} limits a user, not a prefix; drop --prefix")


async def _set_quota(
    session: Session, prefix: bytes, amounts: Mapping[str, int]
) -> None:
    wanted = [QuotaRole.of(prefix, kind, amount) for kind, amount in amounts.items()]
    await _replace(session, await _quotas_of(session, prefix), wanted)
    warn_of_history(await confirm_quotas(session))
    quotas = effective_quotas(await session.client.auth.roles())
    rows, table = describe_quotas({prefix: quotas.get(prefix, {})})
    session.print({"quotas": rows}, *table)


async def _replace(
    session: Session, present: Sequence[AnyRole], wanted: Sequence[AnyRole]
) -> None:
    # The new limit is added first, so that there is no moment without one.
    for each in wanted:
        if each not in present:
            await session.client.auth.add_role(each.role)
    kinds = [each.kind for each in wanted]
    await _delete(session, [r for r in present if r.kind in kinds and r not in wanted])


async def _quotas_of(session: Session, prefix: bytes) -> list[QuotaRole]:
    roles = await session.client.auth.roles()
    return [each for each in quota_roles(roles) if each.prefix == prefix]


async def _limits_of(session: Session, name: str) -> list[LimitRole]:
    roles = await session.client.auth.roles()
    return [each for each in limit_roles(roles) if each.name == name]


async def _delete(session: Session, limits: Iterable[AnyRole]) -> None:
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


def _describe(limits: LimitsByName) -> tuple[list[dict[str, Any]], Iterable[str]]:
    """Return the limits for JSON, and as a table."""
    document = [
        {"name": name, REQUESTS: each.get(REQUESTS), WATCHERS: each.get(WATCHERS)}
        for name, each in limits.items()
    ]
    rows = [
        (escape(name), each.get(REQUESTS, "-"), each.get(WATCHERS, "-"))
        for name, each in limits.items()
    ]
    header = ("NAME", "REQUESTS/S", "WATCHERS")
    return document, output.table(header, rows)
