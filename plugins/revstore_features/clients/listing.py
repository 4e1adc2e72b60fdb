"""Puts together one list of a member's connections.

Invariants:

1. It takes time for each connection and stream, in steps, and none per watcher.
2. It works with every transport. One that reports no connections still has its streams
   and its recent calls listed, by their address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TypeVar

from revstore.common.steps import Steps
from revstore.interfaces.transport import (
    ClientConnection,
)
from revstore_features.clients.limiter import Limiter
from revstore_features.clients.registry import ClientRegistry, OpenWatch
from revstore_features.clients.reports import (
    ConnectionRow,
    ListConnections,
    ListedMember,
    MemberConnections,
)
from revstore_member.api.lease import KeepAliveHandler
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show_name
from revstore_member.state.auth.store import certificate_name

ITEMS_PER_STEP = 64

T = TypeVar("T")


class Listing:
    """One response to ``ListConnections``, while it is being put together."""

    def __init__(
        self,
        replica: Replica,
        registry: ClientRegistry,
        limiter: Limiter,
        request: ListConnections,
        caller_address: str,
    ) -> None:
        self._replica = replica
        self._registry = registry
        self._limiter = limiter
        self._request = request
        self._caller_address = caller_address
        self._calls = Counter[str]()
        self._metadata: dict[str, Mapping[str, str]] = {}
        """That of the latest counted call from each address."""
        self._marks: dict[OpenWatch | KeepAliveHandler, int] = {}
        """Each stream's number of requests when the interval began."""
        self._rows: dict[str, ConnectionRow] = {}

    def mark_streams(self) -> Steps[None]:
        def mark(stream: OpenWatch | KeepAliveHandler) -> None:
            self._marks[stream] = stream.requests

        yield from _visit(self._registry.watches, mark)
        yield from _visit(self._registry.renewals(), mark)

    def count(self, addresses: list[str], metadata: Mapping[str, str]) -> None:
        for address in addresses:
            self._calls[address] += 1
            self._metadata[address] = metadata

    def report(self) -> Steps[MemberConnections]:
        replica, registry = self._replica, self._registry
        yield from _visit(registry.connections(), self._add_connection)
        yield from _visit(self._calls, self._add_calls)
        yield from _visit(registry.watches, self._add_watch)
        yield from _visit(registry.renewals(), self._add_renewals)
        members = [
            ListedMember(f"{m.ID:x}", show_name(m.name), tuple(m.clientURLs))
            for m in replica.members()
        ]
        report = MemberConnections(member_id=f"{replica.member_id:x}", members=members)
        yield from _visit(self._rows.values(), partial(self._publish, report))
        report.keep_heaviest(self._request.limit)
        return report

    def _add_connection(self, connection: ClientConnection) -> None:
        self._row(connection.peer(), connection.metadata()).age_s = connection.age_s()

    def _add_calls(self, address: str) -> None:
        row = self._row(address, self._metadata[address])
        row.rate += self._per_second(self._calls[address])

    def _add_watch(self, watch: OpenWatch) -> None:
        if not watch.is_closed:
            row = self._stream_row(watch)
            row.user = row.user or watch.handler.user
            row.watchers += watch.watchers

    def _add_renewals(self, renewals: KeepAliveHandler) -> None:
        if not renewals.is_closed:
            self._stream_row(renewals).leases += len(renewals.find_leases())

    def _stream_row(self, each: OpenWatch | KeepAliveHandler) -> ConnectionRow:
        row = self._row(each.stream.peer(), each.stream.metadata())
        row.rate += self._per_second(each.requests - self._marks.get(each, 0))
        return row

    def _row(self, address: str, metadata: Mapping[str, str]) -> ConnectionRow:
        row = self._rows.get(address)
        if row is None:
            row = self._rows[address] = ConnectionRow(address=address)
        row.user = row.user or self._replica.auth.peek_user(metadata)
        row.certificate = row.certificate or certificate_name(metadata)
        return row

    def _per_second(self, requests: int) -> float:
        interval_s = self._request.interval_s
        return requests / interval_s if interval_s else 0.0

    def _publish(self, report: MemberConnections, row: ConnectionRow) -> None:
        if self._request.address in ("", row.address):
            row.is_limited = bool(self._limiter.accounts_of(row.user, row.certificate))
            row.is_caller = row.address == self._caller_address
            row.address = show_name(row.address)
            row.user = show_name(row.user)
            row.certificate = show_name(row.certificate)
            report.add(row)


def _visit(items: Iterable[T], visit: Callable[[T], None]) -> Steps[None]:
    """Visit a copy of the items in steps, so that the original may change meanwhile."""
    for number, item in enumerate(list(items), 1):
        visit(item)
        if not number % ITEMS_PER_STEP:
            yield
