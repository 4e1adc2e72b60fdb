"""Lists and closes the connections of a cluster's clients."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue
from msgspec.structs import replace

from revstore.activity.reports import (
    CONNECTIONS_MAX,
    COUNTING_MAX_S,
    DISCONNECT_PATH,
    LIST_PATH,
    ConnectionRow,
    ConnectionTable,
    Disconnect,
    ListConnections,
    MemberConnections,
)
from revstore.client import AsyncClient
from revstore.client.raw import Method, RetryPolicy
from revstore.errors import RevstoreError, UsageError
from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.queries.activity import INTERVAL_MIN_S, check_range
from revstore_commands.ctl.queries.each_member import EachMember, MemberState, Question

_LIST = Method(LIST_PATH, BytesValue, RetryPolicy.REPEATABLE)
_DISCONNECT = Method(DISCONNECT_PATH, BytesValue, RetryPolicy.NON_REPEATABLE)
_TIMEOUT_S = 10.0
"""It is long, because the members of interest are overloaded."""
_UNSUPPORTED = (
    "neither lists nor limits its clients: it is etcd, a proxy or an older revstore"
)


class NoSuchConnectionError(RevstoreError):
    """No member has a connection from an address."""


class ClusterConnections(ConnectionTable, kw_only=True):
    """The connections of all members that responded."""

    members: list[MemberState] = msgspec.field(default_factory=list)


async def watch_connections(
    client: AsyncClient,
    *,
    interval_s: float = 1.0,
    limit: int = CONNECTIONS_MAX,
    cluster: bool = True,
) -> AsyncGenerator[ClusterConnections, None]:
    """Yield the ``limit`` heaviest connections after each interval.

    Raises: the errors of ``watch_activity``, if no endpoint responds.
    """
    check_range("the interval in seconds", interval_s, INTERVAL_MIN_S, COUNTING_MAX_S)
    question = _ask(ListConnections(interval_s=interval_s, limit=limit))
    # Finding the members first lets them all count during the same interval.
    async with _members(client, ListConnections(limit=0), cluster) as members:
        while True:
            await members.ask(question)
            members.raise_unless_any_responded()
            yield _merge(members, limit)


async def find_members(client: AsyncClient) -> list[MemberState]:
    """Return the members. One with an error may not be enforcing any limit."""
    async with _members(client, ListConnections(limit=0), cluster=True) as members:
        return members.outcomes()[1]


async def disconnect(
    client: AsyncClient, address: str, member: str = ""
) -> ConnectionRow:
    """Close the connection from an address, and return what it was.

    Raises:
        NoSuchConnectionError: no member that responded has one.
        UsageError: several have one, and ``member`` does not name one of them.
    """
    if not address:
        raise UsageError("the address is empty; 'revstore ctl clients' lists them")
    async with _members(client, ListConnections(address=address), True) as members:
        reports, states = members.outcomes()
        found = {
            name: report
            for name, report in reports.items()
            if report.connections and member in ("", name, report.member_id)
        }
        if not found:
            missing = [
                f"; {s.name} was not asked: {s.error}" for s in states if s.error
            ]
            place = f" on {escape(member)}" if member else ""
            raise NoSuchConnectionError(
                f"no connection from {escape(address)}{place}{''.join(missing)}"
            )
        if len(found) > 1:
            raise UsageError(
                f"{' and '.join(found)} each have a connection from {escape(address)}; "
                "choose one with --member"
            )
        ((name, report),) = found.items()
        request = Disconnect(address=address)
        question = Question(_DISCONNECT, lambda _: request, dict, _TIMEOUT_S)
        await members.ask_one(report.member_id, question)
        return replace(report.connections[0], member=name)


@asynccontextmanager
async def _members(
    client: AsyncClient, first: ListConnections, cluster: bool
) -> AsyncIterator[EachMember[MemberConnections]]:
    members = EachMember[MemberConnections](
        client, cluster=cluster, unsupported=_UNSUPPORTED
    )
    async with aclosing(members):
        await members.ask(_ask(first))
        members.raise_unless_any_responded()
        yield members


def _ask(request: ListConnections) -> Question[MemberConnections]:
    timeout_s = request.interval_s + _TIMEOUT_S
    return Question(_LIST, lambda _: request, MemberConnections, timeout_s)


def _merge(members: EachMember[MemberConnections], limit: int) -> ClusterConnections:
    reports, states = members.outcomes()
    merged = ClusterConnections(members=states)
    for name, report in reports.items():
        merged.connections += [replace(row, member=name) for row in report.connections]
        merged.count += report.count
        merged.watchers += report.watchers
        merged.leases += report.leases
        merged.rate += report.rate
    merged.keep_heaviest(limit)
    return merged
