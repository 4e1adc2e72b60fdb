"""A cluster's load by method, prefix, key and client, as a series of reports.

A member sees only its own clients, so all members are polled and their reports merged.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from copy import copy

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue
from msgspec.structs import replace

from revstore.activity.reports import (
    DEPTH_MAX,
    GRACE_S,
    INTERVAL_MAX_S,
    POLL_PATH,
    ROWS_MAX,
    LaggingWatcher,
    Load,
    MemberReport,
    Poll,
    Row,
    SlowRequest,
    Tables,
    heaviest,
)
from revstore.client import AsyncClient
from revstore.client.raw import (
    Method,
    RetryPolicy,
)
from revstore.errors import UsageError
from revstore_commands.ctl.queries.each_member import (
    ActivityUnsupported,
    EachMember,
    MemberState,
    Question,
)

__all__ = [
    "ActivityUnsupported",
    "LaggingWatcher",
    "Load",
    "MemberState",
    "Report",
    "Row",
    "SlowRequest",
    "merge_reports",
    "watch_activity",
]

INTERVAL_MIN_S = 0.1
_POLL = Method(POLL_PATH, BytesValue, RetryPolicy.REPEATABLE)
POLL_TIMEOUT_S = GRACE_S - 2
"""Waiting for one member must not make the others forget the viewer."""
_CLOSE_TIMEOUT_S = 0.5
_UNSUPPORTED = (
    "does not report its activity: it is etcd, a proxy or an older revstore; its log "
    "and its /metrics page show part of the load"
)


class Report(Tables, kw_only=True):
    """The activity of all members that responded."""

    time: float = 0.0
    """Unix time at the end of the interval."""
    members: list[MemberState] = msgspec.field(default_factory=list)


async def watch_activity(
    client: AsyncClient,
    *,
    interval_s: float = 2.0,
    depth: int = 2,
    limit: int = 20,
    by_host: bool = False,
    cluster: bool = True,
) -> AsyncGenerator[Report, None]:
    """Yield a report after each interval. Members sample until this is closed.

    ``depth`` is the number of segments in a prefix, and ``limit`` the length of each
    list. ``by_host`` groups a host's connections. Without ``cluster``, only the
    client's endpoints are polled.

    Raises, if no endpoint responds to the first poll; later errors are in the reports:
        ActivityUnsupported: the server does not report its activity.
        ApiError: the user does not have the root role.
        Unavailable: the server cannot be reached.
        UsageError: an argument is out of range.
    """
    check_range("the interval in seconds", interval_s, INTERVAL_MIN_S, INTERVAL_MAX_S)
    check_range("the depth", depth, 1, DEPTH_MAX)
    check_range("the limit", limit, 1, ROWS_MAX)
    # Extra rows let a key that is spread over the members reach the merged list.
    rows = min(2 * limit, ROWS_MAX)
    poll = Poll(
        viewer="", interval_s=interval_s, depth=depth, limit=rows, by_host=by_host
    )
    question = poll_question(poll, POLL_TIMEOUT_S)
    last = poll_question(replace(poll, interval_s=0.0), _CLOSE_TIMEOUT_S)
    members = EachMember(client, cluster=cluster, unsupported=_UNSUPPORTED, last=last)
    async with aclosing(members):
        await members.ask(question)
        members.raise_unless_any_responded()
        while True:
            await asyncio.sleep(interval_s)
            await members.ask(question)
            reports, states = members.outcomes()
            yield replace(merge_reports(reports, limit), members=states)


def merge_reports(reports: dict[str, MemberReport], limit: int) -> Report:
    """Add up the reports of members, which are keyed by name."""
    merged, parts = Report(time=time.time()), reports.values()
    for name, part in reports.items():
        merged.interval_s = max(merged.interval_s, part.interval_s)
        merged.total.add(part.total)
        merged.slowest += [replace(item, member=name) for item in part.slowest]
        merged.watchers += [replace(item, member=name) for item in part.watchers]
    for table in ("methods", "prefixes", "keys", "clients"):
        rows = _merge_rows(row for part in parts for row in getattr(part, table))
        setattr(merged, table, heaviest(rows, merged.total, limit))
    merged.slowest.sort(key=lambda item: -item.seconds)
    merged.watchers.sort(key=lambda item: -item.revisions_behind)
    del merged.slowest[limit:], merged.watchers[limit:]
    return merged


def _merge_rows(rows: Iterable[Row]) -> list[Row]:
    merged: dict[tuple[str, ...], Row] = {}
    # The busiest row comes first, so that it names the client.
    for row in sorted(rows, key=lambda row: -row.calls):
        name = row.label, row.method, row.key, row.range_end
        if name in merged:
            merged[name].add(row)
        else:
            merged[name] = copy(row)
    return list(merged.values())


def check_range(name: str, value: float, low: float, high: float) -> None:
    if not low <= value <= high:
        raise UsageError(f"{name} must be from {low:g} to {high:g}, not {value:g}")


def poll_question(poll: Poll, timeout_s: float) -> Question[MemberReport]:
    return Question(
        _POLL, lambda viewer: replace(poll, viewer=viewer), MemberReport, timeout_s
    )
