"""The methods that list and close connections. Both need the root role.

Invariants:

1. Calls are counted only while a listing waits for its interval to end.
2. A listing takes time for each connection and stream, in steps, and none per watcher.
3. It works with every transport. One that reports no connections still has its streams
   and its recent calls listed, by their address.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

import msgspec
from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import BytesValue

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    BatchFunction,
    Call,
    CallBatch,
    ClientConnection,
    Method,
    MethodKind,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_api.lease import KeepAliveHandler
from revstore_api.messages import on_success
from revstore_api.procedures import NESTED
from revstore_clients.limiter import Limiter
from revstore_clients.registry import ClientRegistry, OpenWatch
from revstore_clients.reports import (
    DISCONNECT_PATH,
    LIST_PATH,
    ConnectionRow,
    Disconnect,
    ListConnections,
    ListedMember,
    MemberConnections,
)
from revstore_replica.components import Component
from revstore_replica.serving.request_text import show_name
from revstore_replica.shared_state import ReplicaView
from revstore_state.auth.store import certificate_name

LOG = logs.get(__name__)

LISTINGS_MAX = 16
ITEMS_PER_STEP = 64
TOO_MANY_LISTINGS = ApiError(
    Code.RESOURCE_EXHAUSTED,
    f"revstore: this member is already making {LISTINGS_MAX} lists of its clients",
)
NO_SUCH_CONNECTION = ApiError(
    Code.NOT_FOUND, "revstore: this member has no connection from that address"
)
DISCONNECTED = ApiError(Code.UNAVAILABLE, "revstore: disconnected by an operator")

T = TypeVar("T")


class Census(Component):
    """Serves operators' questions about a member's clients."""

    def __init__(
        self, replica: ReplicaView, registry: ClientRegistry, limiter: Limiter
    ) -> None:
        self._replica = replica
        self._registry = registry
        self._limiter = limiter
        self._counting: list[_Listing] = []

    def methods(self) -> list[Method]:
        list_ = partial(self._serve, ListConnections, self._list)
        disconnect = partial(self._serve, Disconnect, self._disconnect)
        return [
            Method(LIST_PATH, MethodKind.UNARY, list_),
            Method(DISCONNECT_PATH, MethodKind.UNARY, disconnect),
        ]

    def _serve(
        self, kind: type[T], handle: Callable[[Call, T], None], call: Call, data: bytes
    ) -> None:
        auth = self._replica.auth
        try:
            auth.check_admin(auth.authenticate(call.metadata()))
            request = msgspec.json.decode(BytesValue.FromString(data).value, type=kind)
        except (DecodeError, msgspec.MsgspecError, UnicodeError, RecursionError) as exc:
            call.fail(errors.bad_request(str(exc)))
        except ApiError as error:
            call.fail(error)
        else:
            handle(call, request)

    # ----- listing

    def _list(self, call: Call, request: ListConnections) -> None:
        replica = self._replica
        self._limiter.refresh()
        listing = _Listing(replica, self._registry, self._limiter, request)

        def run(steps: Steps[T], then: Callable[[T], None]) -> None:
            replica.long_reads.run(steps, on_success(call, then), call.cancelled)

        def start_counting(_: None) -> None:
            if len(self._counting) >= LISTINGS_MAX:
                raise TOO_MANY_LISTINGS.fresh()
            self._counting.append(listing)
            replica.events.interceptors_changed.notify()
            replica.shell.schedule(stop_counting, request.interval_s)

        def stop_counting() -> None:
            self._counting.remove(listing)
            replica.events.interceptors_changed.notify()
            run(listing.report(), partial(_reply, call))

        if request.interval_s:
            run(listing.mark_streams(), start_counting)
        else:
            run(listing.report(), partial(_reply, call))

    def intercept(self, method: Method) -> Method:
        if not self._counting or method.path == LIST_PATH:
            return method
        return msgspec.structs.replace(
            method,
            unary=method.unary and partial(self._count_call, method.unary),
            batch=method.batch and partial(self._count_batch, method.batch),
            stream=method.stream and partial(self._count_stream, method.stream),
        )

    def _count_call(self, serve: UnaryFunction, call: Call, message: bytes) -> None:
        self._count([call.peer()], call.metadata())
        serve(call, message)

    def _count_batch(
        self, serve: BatchFunction, calls: CallBatch, messages: Sequence[bytes]
    ) -> bool:
        if not serve(calls, messages):
            return False
        self._count(list(map(calls.peer, range(len(messages)))), calls.metadata())
        return True

    def _count_stream(self, serve: StreamFunction, stream: Stream) -> StreamHandler:
        self._count([stream.peer()], stream.metadata())
        return serve(stream)

    def _count(self, addresses: list[str], metadata: Mapping[str, str]) -> None:
        if NESTED not in metadata:
            for listing in self._counting:
                listing.count(addresses, metadata)

    # ----- disconnecting

    def _disconnect(self, call: Call, request: Disconnect) -> None:
        address = request.address
        connections = self._registry.find(address)
        if not connections and not self._end_streams(address):
            call.fail(NO_SUCH_CONNECTION)
            return
        LOG.warn(
            "disconnected a client",
            address=show_name(address),
            user=show_name(self._replica.auth.peek_user(call.metadata())),
            remote=show_name(call.peer()),
        )
        _reply(call, {})
        for connection in connections:
            connection.abort()

    def _end_streams(self, address: str) -> bool:
        """End what can be ended without the transport; return False if that is nothing."""
        streams: list[OpenWatch | KeepAliveHandler] = [*self._registry.watches]
        streams += self._registry.renewals
        ending = [s for s in streams if not s.is_closed and s.stream.peer() == address]
        for stream in ending:
            stream.end(DISCONNECTED)
        return bool(ending)


class _Listing:
    """One response to ``ListConnections``, while it is being put together."""

    def __init__(
        self,
        replica: ReplicaView,
        registry: ClientRegistry,
        limiter: Limiter,
        request: ListConnections,
    ) -> None:
        self._replica = replica
        self._registry = registry
        self._limiter = limiter
        self._request = request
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
        yield from _visit(self._registry.renewals, mark)

    def count(self, addresses: list[str], metadata: Mapping[str, str]) -> None:
        for address in addresses:
            self._calls[address] += 1
            self._metadata[address] = metadata

    def report(self) -> Steps[MemberConnections]:
        replica, registry = self._replica, self._registry
        yield from _visit(registry.connections(), self._add_connection)
        yield from _visit(self._calls, self._add_calls)
        yield from _visit(registry.watches, self._add_watch)
        yield from _visit(registry.renewals, self._add_renewals)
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
            self._stream_row(renewals).leases += renewals.count_leases()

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


def _reply(call: Call, response: Any) -> None:
    call.reply(BytesValue(value=msgspec.json.encode(response)).SerializeToString())
