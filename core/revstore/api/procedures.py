"""Methods that call other methods, written as coroutines.

A procedure calls the services with the client's token, and can wait for watch events.
It is driven by the services' callbacks and needs no event loop.

Invariants:

1. Started calls are always awaited, even if the client has disconnected, because the
   procedure may have to undo their effect.
2. If the client disconnects, waiting for a watch raises ``ClientGoneError``.
3. Errors of the calls are returned with the code UNKNOWN, as in etcd.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Generic, TypeVar

from google.protobuf.message import Message

from revstore.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    Method,
    MethodKind,
    ServiceTable,
    Stream,
    StreamHandler,
)
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.proto import rpc_pb2
from revstore.requests import parse

_log = logs.get(__name__)

WATCH = "/etcdserverpb.Watch/Watch"

WATCH_LOST = ApiError(Code.UNKNOWN, "revstore: the watch for the key has ended")

M = TypeVar("M", bound=Message)
T = TypeVar("T")

Outcome = Callable[[Any], None]
"""Receives a result or an exception."""


class ClientGoneError(Exception):
    """The client has disconnected."""


class Step(Generic[T]):
    """An awaitable step of a procedure."""

    def __init__(self, start: Callable[[Outcome], None]) -> None:
        self.start = start

    def __await__(self) -> Generator[Step[T], T, T]:
        result: T = yield self
        return result


class Caller:
    """The client for which a procedure runs."""

    def __init__(self, table: ServiceTable, stream: Stream) -> None:
        self._table = table
        self._stream = stream
        self.is_gone = False
        self.waiting: Outcome | None = None
        """Aborts a pending watch or send when the client disconnects."""
        self.has_room: Outcome | None = None

    def call(self, path: str, request: Message, response: type[M]) -> Step[M]:
        """Make a unary call and return the response. Raises: ApiError."""

        def start(outcome: Outcome) -> None:
            def done(call: DirectCall) -> None:
                result = call.outcome
                outcome(
                    response.FromString(result) if isinstance(result, bytes) else result
                )

            message, metadata = request.SerializeToString(), self._stream.metadata()
            invoke(self._table, f"/etcdserverpb.{path}", message, metadata, done)

        return Step(start)

    def watch(self, key: bytes, revision: int, range_end: bytes = b"") -> Watch:
        """Watch a key or a range from a revision on."""
        stream = open_stream(self._table, WATCH, self._stream.metadata())
        request = rpc_pb2.WatchRequest()
        create = request.create_request
        create.key, create.range_end, create.start_revision = key, range_end, revision
        stream.push(request.SerializeToString())
        return Watch(self, stream)

    def wait(self, start: Callable[[Outcome], None]) -> Step[None]:
        """Wait until something calls the outcome. Raises: ClientGoneError."""

        def begin(outcome: Outcome) -> None:
            if self.is_gone:
                outcome(ClientGoneError())
            else:
                self.waiting = outcome
                start(outcome)

        return Step(begin)

    async def send(self, message: Message) -> None:
        """Send a message when the client has room for it. Raises: ClientGoneError."""
        if not self._stream.writable():
            await self.wait(partial(setattr, self, "has_room"))
        self._stream.send(message.SerializeToString())


class Watch:
    """A watch; use it in a ``with`` block."""

    def __init__(self, caller: Caller, stream: DirectStream) -> None:
        self._caller = caller
        self._stream = stream

    def __enter__(self) -> Watch:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.on_event = None
        self._stream.cancel()

    async def next(self) -> rpc_pb2.WatchResponse | None:
        """Return the next events; None if some were compacted.

        Raises:
            ApiError: the watch was rejected, or has ended.
            ClientGoneError: the client has disconnected.
        """
        while True:
            message = self._stream.take()
            if message is None:
                if self._stream.over:
                    raise self._stream.error or WATCH_LOST
                await self._caller.wait(self._wake)
                continue
            response = rpc_pb2.WatchResponse.FromString(message)
            if response.compact_revision:
                return None
            if response.canceled:
                raise ApiError(Code.UNKNOWN, response.cancel_reason)
            if response.events:
                return response

    def _wake(self, outcome: Outcome) -> None:
        def on_event() -> None:
            self._stream.on_event = None
            outcome(None)

        self._stream.on_event = on_event


Procedure = Callable[[Caller, M], Coroutine[Any, Any, Message | None]]
"""Computes the response; None if it was already sent."""


class Running(StreamHandler, Generic[M]):
    """A running procedure."""

    def __init__(
        self,
        table: ServiceTable,
        kind: type[M],
        procedure: Procedure[M],
        stream: Stream,
    ) -> None:
        self._stream = stream
        self._kind = kind
        self._procedure = procedure
        self._caller = Caller(table, stream)
        self._coroutine: Coroutine[Any, Any, Message | None] | None = None
        self._active = False
        self._results: list[Any] = []
        """The result of a step that completed synchronously."""

    def on_message(self, message: bytes) -> None:
        try:
            request = parse(self._kind.FromString, message)
        except ApiError as error:
            self._stream.fail(error)
            return
        self._coroutine = self._procedure(self._caller, request)
        self._advance(None)

    def on_cancel(self) -> None:
        self._caller.is_gone = True
        waiting, self._caller.waiting = self._caller.waiting, None
        if waiting is not None:
            waiting(ClientGoneError())

    def on_writable(self) -> None:
        has_room, self._caller.has_room = self._caller.has_room, None
        if has_room is not None:
            has_room(None)

    def _advance(self, result: Any) -> None:
        """Run until a step has to wait."""
        self._results.append(result)
        if self._active:
            return
        self._active = True
        try:
            while self._results:
                step = self._resume(self._results.pop())
                if step is None:
                    return
                step.start(_once(self._advance))
        finally:
            self._active = False

    def _resume(self, result: Any) -> Step[Any] | None:
        """Run to the next step; None at the end."""
        assert self._coroutine is not None
        self._caller.waiting = None
        try:
            if isinstance(result, Exception):
                step: Step[Any] = self._coroutine.throw(result)
            else:
                step = self._coroutine.send(result)
        except StopIteration as end:
            if end.value is not None:
                self._stream.send(end.value.SerializeToString())
            self._stream.finish()
        except ApiError as error:
            self._stream.fail(ApiError(Code.UNKNOWN, error.message))
        except ClientGoneError:
            pass
        except Exception:
            # Do not propagate into the service that invoked this callback.
            _log.exception(
                "unhandled exception in a procedure", kind=self._kind.__name__
            )
            self._stream.fail(INTERNAL_ERROR)
        else:
            return step
        return None


def method(
    table: ServiceTable, path: str, kind: type[M], procedure: Procedure[M]
) -> Method:
    """Return a service table entry that runs a procedure against ``table``.

    Even unary methods are served as streams. The wire format is the same, and streams
    are notified when the client disconnects.
    """
    return Method(
        path,
        MethodKind.SERVER_STREAM,
        stream=partial(Running, table, kind, procedure),
    )


def _once(function: Outcome) -> Outcome:
    """Return a function that only runs once."""
    called = False

    def call(result: Any) -> None:
        nonlocal called
        if not called:
            called = True
            function(result)

    return call
