"""A cluster's load by method, prefix, key and client, as a series of reports.

A member sees only its own clients, so all members are polled and their reports merged.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncGenerator, Iterable
from copy import copy
from dataclasses import dataclass, field

import msgspec
from google.protobuf.message import DecodeError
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
    MemberAddress,
    MemberReport,
    Poll,
    Row,
    SlowRequest,
    Tables,
    heaviest,
)
from revstore.client import AsyncClient, Member
from revstore.client.raw import (
    Caller,
    CallOptions,
    Method,
    RetryPolicy,
    connection_of,
    preferred_urls,
)
from revstore.errors import ApiError, Code, RevstoreError, Unavailable, UsageError
from revstore.interfaces.plugin_tools import escape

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
_POLL_TIMEOUT_S = GRACE_S - 2
"""Waiting for one member must not make the others forget the viewer."""
_CLOSE_TIMEOUT_S = 0.5


class ActivityUnsupported(RevstoreError):  # noqa: N818 - like Unavailable
    """The server is etcd, or a revstore that does not report its activity."""


class MemberState(msgspec.Struct, frozen=True, kw_only=True):
    """A member that was polled. ``error`` is empty if it responded."""

    name: str
    id: str
    endpoint: str
    error: str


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
    _check_range("the interval in seconds", interval_s, INTERVAL_MIN_S, INTERVAL_MAX_S)
    _check_range("the depth", depth, 1, DEPTH_MAX)
    _check_range("the limit", limit, 1, ROWS_MAX)
    # Extra rows let a key that is spread over the members reach the merged list.
    rows = min(2 * limit, ROWS_MAX)
    poll = Poll(
        viewer="", interval_s=interval_s, depth=depth, limit=rows, by_host=by_host
    )
    sources = _Sources(connection_of(client).caller, poll, cluster)
    try:
        await sources.poll()
        sources.raise_unless_any_responded()
        while True:
            await asyncio.sleep(interval_s)
            await sources.poll()
            yield sources.report(limit)
    finally:
        await sources.close()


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


def _check_range(name: str, value: float, low: float, high: float) -> None:
    if not low <= value <= high:
        raise UsageError(f"{name} must be from {low:g} to {high:g}, not {value:g}")


@dataclass
class _Source:
    """An endpoint and the outcome of its last poll."""

    url: str
    caller: Caller | None
    """None until an advertised URL is first polled."""
    member_id: str = ""
    is_advertised: bool = False
    viewer: str = field(default_factory=lambda: secrets.token_hex(8))
    outcome: MemberReport | RevstoreError | None = None


class _Sources:
    """The client's endpoints, and the advertised URLs of the remaining members."""

    def __init__(self, caller: Caller, poll: Poll, cluster: bool) -> None:
        self._caller, self._poll, self._cluster = caller, poll, cluster
        self._sources = [_Source(url, caller) for url in caller.pool.urls]
        self._members: dict[str, MemberAddress] = {}

    async def poll(self) -> None:
        await self._poll_each(self._sources, self._poll, _POLL_TIMEOUT_S)
        for source in self._sources:
            if isinstance(source.outcome, MemberReport):
                self._members = {m.id: m for m in source.outcome.members}
                break
        wanted = self._advertised_urls() if self._cluster else {}
        kept: dict[str, _Source] = {}
        for source in self._sources:
            name = source.member_id or source.url
            is_stale = source.is_advertised and wanted.get(name) != source.url
            if is_stale or name in kept:
                await self._release([source])
            else:
                kept[name] = source
        new = [
            _Source(url, None, member_id, is_advertised=True)
            for member_id, url in wanted.items()
            if member_id not in kept and url not in kept
        ]
        self._sources = [*kept.values(), *new]
        await self._poll_each(new, self._poll, _POLL_TIMEOUT_S / 2)

    def _advertised_urls(self) -> dict[str, str]:
        urls = {}
        for member in self._members.values():
            # An unusable URL is kept, so that the member is shown with the reason.
            for url in (self._usable(member.client_urls) or member.client_urls)[:1]:
                urls[member.id] = url
        return urls

    def _usable(self, urls: tuple[str, ...]) -> tuple[str, ...]:
        return preferred_urls([Member(0, "", (), urls)], self._caller.pool.urls)

    async def _poll_each(
        self, sources: list[_Source], poll: Poll, timeout_s: float
    ) -> None:
        async def poll_one(source: _Source) -> None:
            try:
                source.outcome = await self._call(source, poll, timeout_s)
            except RevstoreError as error:
                source.outcome = error

        await asyncio.gather(*map(poll_one, sources))

    async def _call(
        self, source: _Source, poll: Poll, timeout_s: float
    ) -> MemberReport:
        url, options = source.url, CallOptions(timeout_s=timeout_s)
        if source.caller is None:
            if not self._usable((url,)):
                # A poll carries root's token, and its response names keys.
                raise Unavailable(f"{url} has no TLS; add its https URL to --endpoints")
            # It keeps the client's login, but leaves the client's endpoints alone.
            pool = self._caller.pool.with_urls([url])
            source.caller = copy(self._caller)
            source.caller.pool = pool
        body = BytesValue(
            value=msgspec.json.encode(replace(poll, viewer=source.viewer))
        )
        try:
            response = await source.caller.call(_POLL, body, options, url)
            report = msgspec.json.decode(response.value, type=MemberReport)
        except (DecodeError, msgspec.MsgspecError) as error:
            raise Unavailable(f"{url} sent an invalid report: {error}") from error
        except ApiError as error:
            if error.code != Code.UNIMPLEMENTED:
                raise
            raise ActivityUnsupported(
                f"{url} does not report its activity: it is etcd, a proxy or an older "
                "revstore; its log and its /metrics page show part of the load"
            ) from None
        if source.is_advertised and report.member_id != source.member_id:
            raise Unavailable(f"another server responds at {url}")
        source.member_id = report.member_id
        return report

    def raise_unless_any_responded(self) -> None:
        outcomes = [source.outcome for source in self._sources]
        failures = [error for error in outcomes if isinstance(error, RevstoreError)]
        if len(failures) == len(outcomes):
            # A rejection says more than an endpoint that is down.
            error = min(failures, key=_is_outage)
            raise Unavailable(str(error)) if _is_outage(error) else error

    def report(self, limit: int) -> Report:
        reports, states = {}, []
        for source in self._sources:
            member, outcome = self._members.get(source.member_id), source.outcome
            name = (member.name or member.id) if member else escape(source.url)
            error = ""
            if isinstance(outcome, MemberReport):
                reports[source.member_id if name in reports else name] = outcome
            else:
                error = escape(str(getattr(outcome, "message", outcome)))
            url = escape(source.url)
            states.append(
                MemberState(name=name, id=source.member_id, endpoint=url, error=error)
            )
        return replace(merge_reports(reports, limit), members=states)

    async def close(self) -> None:
        await self._release(self._sources)

    async def _release(self, sources: list[_Source]) -> None:
        """Stop the sampling, and close the connections that were opened for it."""
        sampling = [s for s in sources if isinstance(s.outcome, MemberReport)]
        try:
            last = replace(self._poll, interval_s=0.0)
            await self._poll_each(sampling, last, _CLOSE_TIMEOUT_S)
        finally:
            for source in sources:
                if source.is_advertised and source.caller is not None:
                    await source.caller.pool.close()


def _is_outage(error: RevstoreError) -> bool:
    if isinstance(error, ApiError):
        return error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
    return isinstance(error, Unavailable)
