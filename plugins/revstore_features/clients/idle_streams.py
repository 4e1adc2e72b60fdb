"""Bounds the streams that a client leaves open without using them.

A stream is in use if it has a watcher, or is the newest one that renews some lease.
Limits and the quota bound those. Of the idle ones, the oldest are ended. Refusing new
ones instead would let a leak keep a client from renewing its leases.
"""

from __future__ import annotations

from collections import Counter
from weakref import WeakKeyDictionary

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import Stream, StreamHandler
from revstore_features.clients.refusals import Refusals
from revstore_features.clients.registry import OpenWatch
from revstore_member.api.lease import KeepAliveHandler

IDLE_PER_CONNECTION = 4
"""Kept for each connection, because ordinary clients keep a few idle streams."""
IDLE_MAX = 1024
"""Kept beyond those, over all connections. As many more may open between two sweeps."""

TOO_MANY_STREAMS = ApiError(Code.UNAVAILABLE, errors.TOO_MANY_REQUESTS.message)
"""After UNAVAILABLE, a client that still needs the stream opens another."""


class IdleStreams:
    """The endless streams of one name, oldest first."""

    def __init__(self, refusals: Refusals) -> None:
        self._refusals = refusals
        # A service can end its stream without a callback, but then drops its handler.
        self._streams = WeakKeyDictionary[StreamHandler, Stream]()
        self._opens_until_sweep = IDLE_MAX

    def add(self, handler: StreamHandler, stream: Stream) -> int:
        """Note an open stream. Return the number of streams that were ended for it."""
        self._streams[handler] = stream
        self._opens_until_sweep -= 1
        if self._opens_until_sweep > 0:
            return 0
        surplus = self._find_surplus()
        addresses = set()
        for old_handler in surplus:
            old_stream = self._streams.pop(old_handler)
            addresses.add(old_stream.peer())
            old_handler.on_cancel()
            old_stream.fail(TOO_MANY_STREAMS)
        # A sweep visits every stream, so many streams make it rarer.
        self._opens_until_sweep = max(IDLE_MAX, len(self._streams) // 4)
        if stream.peer() in addresses:
            self._refusals.maybe_pause(stream.peer())  # This may add streams.
        return len(surplus)

    def _find_surplus(self) -> list[StreamHandler]:
        """Return the idle streams that are not kept, and forget the closed ones."""
        renewed: set[int] = set()
        idle_by_address = Counter[str]()
        beyond_connections = []
        for handler, stream in reversed(list(self._streams.items())):
            if _is_closed(handler, stream):
                del self._streams[handler]
            elif not _claim_use(handler, renewed):
                idle_by_address[stream.peer()] += 1
                if idle_by_address[stream.peer()] > IDLE_PER_CONNECTION:
                    beyond_connections.append(handler)
        return beyond_connections[IDLE_MAX:]


def _is_closed(handler: StreamHandler, stream: Stream) -> bool:
    if isinstance(handler, OpenWatch | KeepAliveHandler):
        return handler.is_closed
    return stream.cancelled()


def _claim_use(handler: StreamHandler, renewed: set[int]) -> bool:
    """Return whether a stream is in use, and add its leases to ``renewed``."""
    if isinstance(handler, KeepAliveHandler):
        own_leases = handler.find_leases() - renewed
        renewed |= own_leases
        return bool(own_leases)
    return isinstance(handler, OpenWatch) and handler.watchers > 0
