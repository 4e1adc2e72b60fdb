"""Handlers that write. Each changes a key only if it is as the user last saw it."""

from __future__ import annotations

from revstore import Compare, Delete
from revstore.hookspecs import ProposedWrite
from revstore.interfaces.plugin_tools import unescape
from revstore_commands.console.context import Context
from revstore_commands.console.leases import LeaseId
from revstore_commands.console.wire import Json, Query, RejectedError, Revision
from revstore_commands.ctl.objections import find_objections


class DeleteQuery(Query, frozen=True):
    key: str
    mod_revision: Revision
    """The key's revision when the user read it; 0 if it must not exist."""
    check: bool = False
    """If True, a renderer's objection rejects the write."""


class PutQuery(DeleteQuery, frozen=True, kw_only=True):
    value: bytes
    lease: LeaseId = "0"
    """The lease for a key that does not exist."""


async def put(context: Context, query: PutQuery) -> Json:
    """Create a key, or replace its value and keep its lease."""
    client, key = context.client, unescape(query.key)
    # Changing the lease changes mod_revision, so the comparison covers it.
    pair = await client.get(key)
    if query.check:
        await _check(ProposedWrite(key, query.value, pair.value if pair else None))
    result = await client.replace(
        key,
        query.value,
        if_revision=query.mod_revision,
        lease=pair.lease if pair else int(query.lease, 16),
    )
    if result is None:
        raise _conflict(query)
    return {"revision": str(result.revision)}


async def delete(context: Context, query: DeleteQuery) -> Json:
    key = unescape(query.key)
    if query.check and (pair := await context.client.get(key)):
        await _check(ProposedWrite(key, None, pair.value))
    unchanged = Compare.mod(key, "=", query.mod_revision)
    result = await context.client.txn([unchanged], [Delete(key)])
    if not result.succeeded:
        raise _conflict(query)
    return {"revision": str(result.revision)}


async def _check(write: ProposedWrite) -> None:
    if objections := await find_objections([write]):
        raise RejectedError(409, "objection", "\n".join(objections))


def _conflict(query: DeleteQuery) -> RejectedError:
    if query.mod_revision:
        return RejectedError(409, "conflict", "the key has changed since you read it")
    return RejectedError(409, "conflict", "the key already exists")
