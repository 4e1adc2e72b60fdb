"""Methods implemented as coroutines on top of other methods.

A procedure calls the services with the client's credentials. It needs no event loop:
every service callback resumes it, and it suspends again if it still has to wait.

Invariants:

1. A call is always awaited to completion, even if the client has disconnected, because
   the procedure may have to undo it.
2. Any other wait raises ``ClientGoneError`` once the client has disconnected.
3. As in etcd, errors from nested calls are returned with code UNKNOWN. The exception is
   ``LOGIN_REQUIRED``, whose code makes the client try again.
4. A procedure outlasts the token of an outside login, as a watch does. Otherwise a
   contender that has waited for long could neither win nor remove its key.
"""

from __future__ import annotations

import types
from collections import deque
from collections.abc import (
    AsyncIterator,
    Callable,
    Coroutine,
    Generator,
    Iterator,
    Mapping,
)
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from google.protobuf.message import Message

from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.interfaces.transport import (
    Call,
    Method,
    ServiceTable,
    Stream,
    StreamHandler,
)
from revstore.interfaces.transport_tools import INTERNAL_ERROR
from revstore.proto import kv_pb2, rpc_pb2
from revstore_member.api.inprocess import DirectStream, invoke, open_stream
from revstore_member.api.messages import NESTED, message_types, stream_method
from revstore_member.api.stream_access import LOGIN_REQUIRED
from revstore_member.api.watch import WATCH
from revstore_member.state.auth.info import AdmittedMetadata, AuthInfo, OutsideLogin
from revstore_member.state.requests import parse

_log = logs.get(__name__)

WATCH_CLOSED = ApiError(Code.UNKNOWN, "revstore: watch closed unexpectedly")

M = TypeVar("M", bound=Message)
HeaderAndEvent = tuple[rpc_pb2.ResponseHeader, kv_pb2.Event]
Procedure = Callable[["Caller", Any], Coroutine[None, None, Message | None]]
"""Returns the response, or None if it streams its responses."""
OnFailure = Callable[[str, Call, ApiError], None]
"""Gets a procedure's path, its call, and its error with the original code."""
Identify = Callable[[Mapping[str, str]], AuthInfo | None]
"""Returns the identity in a call's metadata, if it has a valid one."""


class ClientGoneError(Exception):
    """The client has disconnected."""


def procedure_method(
    table: ServiceTable,
    identify: Identify,
    on_failure: OnFailure,
    path: str,
    procedure: Procedure,
) -> Method:
    """Return a service table entry that runs a procedure against ``table``.

    Even unary methods are served as streams. The wire format is the same, and streams
    are notified when the client disconnects.
    """
    request_type = message_types(path)[0]
    report = partial(on_failure, path)
    return stream_method(path, Caller, table, identify, request_type, procedure, report)


@dataclass(eq=False)
class Caller(StreamHandler):
    """Runs a procedure on behalf of one client."""

    table: ServiceTable
    identify: Identify
    request_type: type[Message]
    procedure: Procedure
    on_failure: Callable[[Call, ApiError], None]
    stream: Stream
    disconnected: bool = False
    _outside: OutsideLogin | None = None
    _suspended: Coroutine[None, None, Message | None] | None = None
    """The coroutine, unless it is currently running or has finished."""

    async def call(self, path: str, request: Message, response: type[M]) -> M:
        """Make a unary call, raising ``ApiError`` if it fails."""
        path, message = f"/etcdserverpb.{path}", request.SerializeToString()
        address = self.stream.peer()
        call = invoke(
            self.table, path, message, self._metadata(), self._resume, address
        )
        while call.outcome is None:
            await _suspend()
        return response.FromString(call.result())

    @contextmanager
    def watch(self, key: bytes, revision: int, end: bytes = b"") -> Iterator[Events]:
        """Watch a key or range, starting at ``revision``."""
        create = rpc_pb2.WatchCreateRequest(
            key=key, range_end=end, start_revision=revision
        )
        stream = open_stream(
            self.table, WATCH, self._metadata(), address=self.stream.peer()
        )
        stream.push(rpc_pb2.WatchRequest(create_request=create).SerializeToString())
        stream.on_event = self._resume
        try:
            yield Events(self, stream)
        finally:
            stream.on_event = None
            stream.cancel()

    async def send(self, message: Message) -> None:
        while not self.stream.writable():
            await self.wait()
        self.stream.send(message.SerializeToString())

    async def wait(self) -> None:
        """Wait for the next callback. Wakeups may be spurious."""
        if not self.disconnected:
            await _suspend()
        if self.disconnected:
            raise ClientGoneError

    def on_message(self, message: bytes) -> None:
        try:
            request = parse(self.request_type.FromString, message)
        except ApiError as error:
            self.stream.fail(error)
            return
        if info := self.identify(self.stream.metadata()):
            self._outside = info.outside
        self._suspended = self.procedure(self, request)
        self._resume()

    def on_cancel(self) -> None:
        self.disconnected = True
        self._resume()

    def on_writable(self) -> None:
        self._resume()

    def _metadata(self) -> Mapping[str, str]:
        metadata = {**self.stream.metadata(), NESTED: "true"}
        return AdmittedMetadata(metadata, self._outside) if self._outside else metadata

    def _resume(self, _: object = None) -> None:
        coroutine, self._suspended = self._suspended, None
        if coroutine is None:
            return
        try:
            coroutine.send(None)
        except StopIteration as stop:
            if stop.value is not None:
                self.stream.send(stop.value.SerializeToString())
            self.stream.finish()
        except ApiError as error:
            self.on_failure(self.stream, error)
            code = error.code if error == LOGIN_REQUIRED else Code.UNKNOWN
            self.stream.fail(ApiError(code, error.message))
        except ClientGoneError:
            pass
        except Exception:
            # Do not let the exception reach the service that invoked this callback.
            kind = self.request_type.__name__
            _log.exception("unhandled exception in a procedure", kind=kind)
            self.stream.fail(INTERNAL_ERROR)
        else:
            self._suspended = coroutine


@dataclass
class Events(AsyncIterator[HeaderAndEvent]):
    """Yields watch events with their headers, and stops if the watch is compacted."""

    caller: Caller
    stream: DirectStream
    _ready: deque[HeaderAndEvent] = field(default_factory=deque)

    async def __anext__(self) -> HeaderAndEvent:
        while not self._ready:
            while (message := self.stream.take()) is None:
                if self.stream.closed:
                    raise (self.stream.error or WATCH_CLOSED).fresh()
                await self.caller.wait()
            response = rpc_pb2.WatchResponse.FromString(message)
            if response.compact_revision:
                raise StopAsyncIteration
            if response.canceled:
                raise ApiError(Code.UNKNOWN, response.cancel_reason)
            self._ready.extend((response.header, event) for event in response.events)
        return self._ready.popleft()


@types.coroutine
def _suspend() -> Generator[None, None, None]:
    yield
