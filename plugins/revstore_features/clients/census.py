"""The methods that list and close connections. Both need the root role.

Calls are counted only while a listing waits for its interval to end.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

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
    Method,
    MethodKind,
    Stream,
    StreamFunction,
    StreamHandler,
    UnaryFunction,
)
from revstore_features.clients.limiter import Limiter
from revstore_features.clients.registry import ClientRegistry, OpenWatch
from revstore_features.clients.reports import (
    DISCONNECT_PATH,
    LIST_PATH,
    Disconnect,
    ListConnections,
)
from revstore_member.api.lease import KeepAliveHandler
from revstore_member.api.messages import NESTED, on_success
from revstore_member.replica.components import Component
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show_name

if TYPE_CHECKING:
    from revstore_features.clients.listing import Listing

LOG = logs.get(__name__)

LISTINGS_MAX = 16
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
        self, replica: Replica, registry: ClientRegistry, limiter: Limiter
    ) -> None:
        self._replica = replica
        self._registry = registry
        self._limiter = limiter
        self._counting: list[Listing] = []

    def methods(self) -> list[Method]:
        list_ = partial(self._serve, LIST_PATH, ListConnections, self._list)
        disconnect = partial(self._serve, DISCONNECT_PATH, Disconnect, self._disconnect)
        return [
            Method(LIST_PATH, MethodKind.UNARY, list_),
            Method(DISCONNECT_PATH, MethodKind.UNARY, disconnect),
        ]

    def _serve(
        self,
        path: str,
        kind: type[T],
        handle: Callable[[Call, T], None],
        call: Call,
        data: bytes,
    ) -> None:
        auth = self._replica.auth
        try:
            auth.check_admin(auth.authenticate(call.metadata()))
            request = msgspec.json.decode(BytesValue.FromString(data).value, type=kind)
        except (DecodeError, msgspec.MsgspecError, UnicodeError, RecursionError) as exc:
            call.fail(errors.bad_request(str(exc)))
        except ApiError as error:
            self._replica.events.call_failed.notify(path, call, error)
            call.fail(error)
        else:
            handle(call, request)

    # ----- listing

    def _list(self, call: Call, request: ListConnections) -> None:
        from revstore_features.clients.listing import Listing  # Not needed at startup.

        replica = self._replica
        self._limiter.refresh()
        listing = Listing(replica, self._registry, self._limiter, request, call.peer())

        def run(steps: Steps[T], then: Callable[[T], None]) -> None:
            replica.long_reads.run(steps, on_success(call, then), call.cancelled)

        def start_counting(_: None) -> None:
            if len(self._counting) >= LISTINGS_MAX:
                raise TOO_MANY_LISTINGS.fresh()
            # Otherwise these streams would count as opened during the interval.
            self._registry.open_answered_streams()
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
        streams += self._registry.renewals()
        ending = [s for s in streams if not s.is_closed and s.stream.peer() == address]
        for stream in ending:
            stream.end(DISCONNECTED)
        return bool(ending)


def _reply(call: Call, response: Any) -> None:
    call.reply(BytesValue(value=msgspec.json.encode(response)).SerializeToString())
