"""A member's open connections, and the long streams on them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from weakref import WeakSet

from msgspec.structs import replace

from revstore.errors import ApiError
from revstore.interfaces.transport import (
    ClientConnection,
    ClientServer,
    Method,
    ShortStreamFunction,
    Stream,
    StreamFunction,
    StreamHandler,
)
from revstore_member.api.lease import KeepAliveHandler
from revstore_member.api.watch import WATCH, WatchHandler
from revstore_member.replica.components import Component
from revstore_member.replica.replica import Replica

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"


class OpenWatch(StreamHandler):
    """A Watch stream. Its responses and events do not pass here."""

    def __init__(self, stream: Stream, handler: WatchHandler) -> None:
        self.stream = stream
        self.handler = handler
        self.requests = 0
        self.is_half_closed = False
        self._diversion: Callable[[bytes], None] | None = None

    @property
    def is_closed(self) -> bool:
        return self.handler.watch.closed

    @property
    def is_diverted(self) -> bool:
        return self._diversion is not None

    @property
    def watchers(self) -> int:
        return len(self.handler.watch.watchers)

    def divert(self, receive: Callable[[bytes], None]) -> None:
        """Pass all further requests to ``receive`` instead of the service."""
        self._diversion = receive

    def on_message(self, message: bytes) -> None:
        self.requests += 1
        (self._diversion or self.handler.on_message)(message)

    def on_half_close(self) -> None:
        self.is_half_closed = True

    def on_writable(self) -> None:
        self.handler.on_writable()

    def on_cancel(self) -> None:
        self._diversion = None  # Break the reference cycle.
        self.handler.on_cancel()

    def end(self, error: ApiError) -> None:
        self.on_cancel()
        self.stream.fail(error)


class ClientRegistry(Component):
    """Records streams as they open, and asks the listeners for their connections."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._servers: list[ClientServer] = []
        # A service can end its stream without a callback, but then drops its handler.
        self.watches = WeakSet[OpenWatch]()
        self._renewals = WeakSet[KeepAliveHandler]()

    def on_listening(self, server: ClientServer) -> None:
        # A plugin's listener need not inherit from ``ClientServer``.
        if isinstance(server, ClientServer):
            self._servers.append(server)

    def intercept(self, method: Method) -> Method:
        if method.stream is None:
            return method
        if method.path == WATCH:
            return replace(method, stream=partial(self._open_watch, method.stream))
        if method.path != KEEP_ALIVE:
            return method
        stream: StreamFunction = partial(self._open_renewals, method.stream)
        if isinstance(method.stream, ShortStreamFunction):
            stream = replace(method.stream, open=stream)  # See ``renewals``.
        return replace(method, stream=stream)

    def renewals(self) -> list[KeepAliveHandler]:
        """Return the streams that renew leases, including those that have just begun."""
        self.open_answered_streams()
        return list(self._renewals)

    def open_answered_streams(self) -> None:
        for server in self._servers:
            server.open_answered_streams()

    def connections(self) -> Iterator[ClientConnection]:
        for server in self._servers:
            yield from server.client_connections()

    def find(self, address: str) -> list[ClientConnection]:
        return [each for each in self.connections() if each.peer() == address]

    def is_renewing(self, address: str) -> bool:
        """Return whether a connection has a stream open to renew leases."""
        streams = (each.stream for each in self.renewals() if not each.is_closed)
        return any(stream.peer() == address for stream in streams)

    def user_of(self, watch: OpenWatch) -> str:
        """Return the user of a stream, which outlives its token."""
        auth = self._replica.auth
        return watch.handler.user or auth.peek_user(watch.stream.metadata())

    def _open_watch(self, open_stream: StreamFunction, stream: Stream) -> StreamHandler:
        handler = open_stream(stream)
        assert isinstance(handler, WatchHandler)
        watch = OpenWatch(stream, handler)
        self.watches.add(watch)
        return watch

    def _open_renewals(
        self, open_stream: StreamFunction, stream: Stream
    ) -> StreamHandler:
        handler = open_stream(stream)
        assert isinstance(handler, KeepAliveHandler)
        self._renewals.add(handler)
        return handler
