"""Applies limits to the requests on a Watch stream.

Clients match responses to requests by their order. So while a refusal is delayed, the
stream's later requests wait behind it. Events are never delayed, and neither is the
cancellation of a watcher, whose response has its ID.

After a lost connection, a client resumes all its watchers at once, and gives up those
that are refused. So a watcher with a start revision waits until the rate allows it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.interfaces.ports import Clock
from revstore.proto.rpc_pb2 import WatchRequest
from revstore_features.clients.account import Account
from revstore_features.clients.idle_streams import TOO_MANY_STREAMS
from revstore_features.clients.registry import OpenWatch
from revstore_features.clients.roles import REQUESTS, WATCHERS
from revstore_member.api.messages import NESTED
from revstore_member.api.watch import status_text

EXCESS_PER_TURN = 8
REQUESTS_PER_TURN = 256
PAUSE_BYTES = 64 * 1024
"""While more than this waits, the client's connection is paused."""
WAITING_BYTES_MAX = 8 * 1024 * 1024
NAME_WAITING_BYTES_MAX = 32 * 1024 * 1024
"""Like ``WAITING_BYTES_MAX``, over all streams of a name."""
STREAM_OVERHEAD_BYTES = 4096
"""Counted while requests wait, because even a closed stream is kept until its turn."""
MESSAGE_OVERHEAD_BYTES = 32
"""Added to the size of each waiting request, so that empty ones count too."""

_REASON = status_text(errors.TOO_MANY_REQUESTS)


class PacedWatch:
    """Receives the requests of a stream whose client has, or once had, a limit."""

    def __init__(
        self,
        watch: OpenWatch,
        accounts: Callable[[], Sequence[Account]],
        clock: Clock,
        refused: dict[str, int],
    ) -> None:
        """``accounts`` returns the client's current ones; there must be one now."""
        self._watch = watch
        self._accounts = accounts
        self._refusals = accounts()[0].refusals
        self._clock = clock
        self._refused = refused
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._is_nested = NESTED in watch.stream.metadata()
        """A lock's watcher counts, but its requests are part of the client's one call."""

    def on_message(self, message: bytes) -> None:
        if self._watch.is_closed:
            return
        request = _parse(message)
        may_go_first = not self._waiting or self._is_release(request)
        if may_go_first and not self._try(message, request):
            return
        if self._refusals.watch_bytes > NAME_WAITING_BYTES_MAX:
            self._refusals.maybe_pause(self._watch.stream.peer())
            self._watch.end(TOO_MANY_STREAMS)
            return
        if not self._waiting:
            self._count_bytes(STREAM_OVERHEAD_BYTES)
            self._refusals.delay(self._take_turn)
        self._waiting.append(message)
        self._count_bytes(len(message) + MESSAGE_OVERHEAD_BYTES)
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self._watch.end(errors.TOO_MANY_REQUESTS)
        elif self._waiting_bytes > PAUSE_BYTES:
            self._refusals.maybe_pause(self._watch.stream.peer())

    def _count_bytes(self, change: int) -> None:
        self._waiting_bytes += change
        self._refusals.watch_bytes += change

    def _take_turn(self) -> None:
        """Serve or refuse some of the waiting requests."""
        watch, waiting = self._watch, self._waiting
        excess = 0
        for _ in range(REQUESTS_PER_TURN):
            if not waiting or watch.is_closed or excess == EXCESS_PER_TURN:
                break
            if not watch.stream.writable():
                break  # Otherwise refusals would pile up for a client that does not read.
            message = waiting[0]
            request = _parse(message)
            limit = self._try(message, request)
            if limit == REQUESTS and self._may_wait(request):
                break
            waiting.popleft()
            self._count_bytes(-len(message) - MESSAGE_OVERHEAD_BYTES)
            if limit:
                excess += 1
                self._refuse(message, request, limit)
        if waiting and not watch.is_closed:
            self._refusals.delay(self._take_turn)
        else:
            waiting.clear()
            self._count_bytes(-self._waiting_bytes)

    def _may_wait(self, request: WatchRequest) -> bool:
        is_blocked = any(each.is_blocked for each in self._accounts())
        return request.create_request.start_revision > 0 and not is_blocked

    def _refuse(self, message: bytes, request: WatchRequest, limit: str) -> None:
        watch = self._watch
        if not request.HasField("create_request"):
            self._serve(message)  # The protocol cannot refuse it, so it is only late.
            return
        self._refused[limit] += 1
        if watch.is_half_closed and not watch.watchers and not self._waiting:
            # Nothing more can happen on it. The gateway makes a status of the error.
            watch.end(errors.TOO_MANY_REQUESTS)
        else:
            watch.handler.watch.reject(_REASON)

    def _try(self, message: bytes, request: WatchRequest) -> str:
        """Serve a request and return "", or return the kind of limit that it exceeds."""
        accounts, now = self._accounts(), self._clock.now()
        is_create = request.HasField("create_request")
        if is_create and not all(each.has_room_for_watcher(now) for each in accounts):
            return WATCHERS
        if not (self._is_nested or self._is_release(request)):
            if not all(each.has_token(now) for each in accounts):
                return REQUESTS
            for account in accounts:
                account.spend(1)
        self._serve(message)
        return ""

    def _is_release(self, request: WatchRequest) -> bool:
        if not request.HasField("cancel_request"):
            return False
        return request.cancel_request.watch_id in self._watch.handler.watch.watchers

    def _serve(self, message: bytes) -> None:
        before = self._watch.watchers
        self._watch.handler.on_message(message)
        for account in self._accounts():
            account.add_watchers(self._watch.watchers - before)


def _parse(message: bytes) -> WatchRequest:
    try:
        return WatchRequest.FromString(message)
    except DecodeError:
        return WatchRequest()  # The service reports it.
