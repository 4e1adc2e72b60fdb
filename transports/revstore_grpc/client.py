"""The "grpc" client.

Invariants:

1. A call is never sent twice. It fails with NotSent if the server definitely did not
   process it (GOAWAY or a refused stream). Any other call on a broken connection may or
   may not have run.
2. We never stop reading from the socket. A stream that is not being consumed is paused
   individually.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from math import inf

from revstore.errors import ApiError, Code, Unavailable, UsageError
from revstore.interfaces.channel import NO_METADATA, ChannelOptions, NotSent
from revstore_grpc.limits import INBOX_BYTES_MAX, MESSAGE_COST_BYTES
from revstore_grpc.link import Link
from revstore_http2.client import ClientConnection
from revstore_http2.codes import ErrorCode
from revstore_http2.events import (
    CallEnded,
    CallsAllowed,
    ConnectionFailed,
    Event,
    GoingAway,
    MessageReceived,
    Pairs,
    ResponseStarted,
    Writable,
)
from revstore_http2.limits import Limits
from revstore_net import deadlines
from revstore_net.addresses import Address, host_port, parse_http_url
from revstore_net.channels import (
    CHANNEL_CLOSED,
    BufferedStream,
    ChannelLink,
    LinkChannel,
)
from revstore_net.link import INTERRUPTS, close_all, dial, fail_future, wake

MESSAGE_BYTES_MAX = 2**32 - 1
"""The largest message size that gRPC supports. The client trusts the server."""
ALPN = ("h2",)
CLOCK_RESOLUTION_S = 0.001
"""The resolution of uvloop's clock."""


@dataclass(slots=True)
class _PendingCall:
    future: asyncio.Future[bytes]
    message: bytes = b""


class StreamObserver:
    """Receives a streaming call's events. The default methods do nothing."""

    def on_headers(self, pairs: Pairs) -> None:
        """Called with the server's initial metadata."""

    def on_message(self, message: bytes) -> None:
        """Called for each response message."""

    def on_writable(self) -> None:
        """Called when the output queue has drained."""

    def on_end(self, error: ApiError | None) -> None:
        """Called with the final status; None means OK."""


class ClientLink(Link, ChannelLink):
    """A client connection and its calls."""

    connection: ClientConnection

    def __init__(self, address: Address, limits: Limits) -> None:
        host = "localhost" if address.path else host_port(address.host, address.port)
        scheme = "https" if address.tls else "http"
        now = asyncio.get_running_loop().time()
        super().__init__(ClientConnection(host, limits, now=now, scheme=scheme))
        self.url = address.url
        self.reason = f"connection to {self.url} lost"
        self.unary: dict[int, _PendingCall] = {}
        self.streams: dict[int, StreamObserver] = {}
        self._slot_freed = asyncio.Event()
        self._has_received = False

    @property
    def usable(self) -> bool:
        return not self.closing and not self.draining and not self.connection.closed

    async def wait_for_slot(self) -> None:
        """Wait until a call can be started or the connection becomes unusable."""
        while self.usable and not self.connection.can_call:
            self._slot_freed.clear()
            await self._slot_freed.wait()

    def start(
        self,
        path: str,
        message: bytes | None,
        metadata: Mapping[str, str],
        timeout_s: float | None = None,
    ) -> int:
        """Start a call and return its stream id. Raises: NotSent, ApiError."""
        if self.closing:
            raise NotSent(self.reason)
        try:
            stream_id = self.connection.call(
                path, message, timeout_s=timeout_s, pairs=metadata.items()
            )
        except Unavailable as error:
            raise NotSent(f"{self.url} is not accepting new calls: {error}") from error
        except UsageError as error:  # Invalid metadata.
            raise ApiError(Code.INTERNAL, str(error)) from error
        if not self.flush_scheduled:
            self.schedule_flush()
        return stream_id

    async def call(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        timeout_s: float | None = None,
    ) -> bytes:
        """Make a unary call. Raises: NotSent, ApiError."""
        stream_id = self.start(path, message, metadata, timeout_s)
        future: asyncio.Future[bytes] = self.loop.create_future()
        self.unary[stream_id] = _PendingCall(future)
        timer, deadline = None, inf
        if timeout_s is not None:
            deadline = self.loop.time() + timeout_s - CLOCK_RESOLUTION_S
            timer = self.loop.call_later(timeout_s, self._expire, stream_id)
        try:
            return await future
        except asyncio.CancelledError:
            self.cancel(stream_id)
            raise
        except ApiError as error:
            # etcd resets a stream at its deadline, and input is handled before timers.
            if error.code == Code.CANCELLED and self.loop.time() >= deadline:
                raise deadlines.PASSED.fresh() from None
            raise
        finally:
            # Avoid a reference cycle: the future's exception refers to this frame.
            del future
            if timer is not None:
                timer.cancel()

    def cancel(self, stream_id: int) -> None:
        """Reset a call if it is still in flight."""
        if self.unary.pop(stream_id, None) or self.streams.pop(stream_id, None):
            self.connection.reset(stream_id, ErrorCode.CANCEL)
            self.schedule_flush()

    def shutdown(self) -> None:
        """Fail all calls, send GOAWAY and close the connection."""
        self._fail_calls(ApiError(Code.CANCELLED, CHANNEL_CLOSED))
        self.connection.close()
        self.close()

    def _fail_calls(self, error: ApiError) -> None:
        while self.unary:
            fail_future(self.unary.popitem()[1].future, error.fresh())
        while self.streams:
            self.streams.popitem()[1].on_end(error)

    def schedule_flush(self) -> None:
        if not self.flush_scheduled:
            self.loop.call_soon(self.flush)
            self.loop.call_soon(self._retry_flush)
            self.flush_scheduled = True

    def _retry_flush(self) -> None:
        """Recover from an interrupt that hit ``flush`` before its ``try`` block."""
        if self.flush_scheduled:
            self.flush()

    def on_connect(self) -> None:
        self.flush()
        super().on_connect()

    def on_disconnect(self, reason: str) -> None:
        super().on_disconnect(reason)
        if not self.draining:
            self.reason = f"{self.reason}: {reason}"
        self._slot_freed.set()

    def data_received(self, data: bytes) -> None:
        if self.closing:
            return
        if not self._has_received:
            self._has_received = True
            if data.startswith(b"HTTP/1."):
                # Nothing was executed. A member responds like this while it starts.
                self._fail_calls(NotSent(f"{self.url} does not accept gRPC calls"))
        unary = self.unary
        try:
            self.flush_scheduled = True
            for event in self.connection.receive(data, self.loop.time()):
                if type(event) is MessageReceived and event.stream_id in unary:
                    unary[event.stream_id].message = event.message
                else:
                    self.on_event(event)
            self.flush()
        except INTERRUPTS:
            self.abort()
            raise

    def on_event(self, event: Event) -> None:
        match event:
            case MessageReceived():
                if stream := self.streams.get(event.stream_id):
                    stream.on_message(event.message)
            case ResponseStarted():
                if stream := self.streams.get(event.stream_id):
                    stream.on_headers(event.pairs)
            case CallEnded():
                self._on_call_ended(event)
            case Writable():
                if stream := self.streams.get(event.stream_id):
                    stream.on_writable()
            case CallsAllowed():
                self._slot_freed.set()
            case GoingAway():
                self.draining = True
                self.reason = f"{self.url} sent GOAWAY: {event.reason or event.code}"
                self._slot_freed.set()
                self._close_if_idle()
            case ConnectionFailed():
                self.reason = f"connection to {self.url} failed: {event.reason}"
                super().on_event(event)
            case _:
                super().on_event(event)

    def _on_call_ended(self, event: CallEnded) -> None:
        error: ApiError | None = None
        if event.unprocessed:
            error = NotSent(event.text)
        elif event.code:
            error = ApiError(event.code, event.text)
        if call := self.unary.pop(event.stream_id, None):
            if error is not None:
                fail_future(call.future, error)
            elif not call.future.done():
                call.future.set_result(call.message)
        elif stream := self.streams.pop(event.stream_id, None):
            stream.on_end(error)
        if self.draining:
            self._close_if_idle()

    def _expire(self, stream_id: int) -> None:
        if call := self.unary.get(stream_id):
            self.cancel(stream_id)
            fail_future(call.future, deadlines.PASSED.fresh())

    def _close_if_idle(self) -> None:
        if not self.unary and not self.streams and not self.closing:
            self.connection.close()
            self.schedule_flush()


class GrpcClientStream(BufferedStream, StreamObserver):
    """The client side of a streaming call."""

    def __init__(self, link: ClientLink, stream_id: int) -> None:
        super().__init__(link.loop, MESSAGE_COST_BYTES)
        self._link = link
        self._id = stream_id
        self._received = 0
        self._paused = False
        self._congested = False
        link.streams[stream_id] = self

    async def send(self, message: bytes) -> None:
        while self._congested and not self._done:
            self._writer = self._loop.create_future()
            await self._writer
        if self._done:
            self._raise_if_failed()
            return
        connection = self._link.connection
        queued = connection.send(self._id, message)
        self._congested = queued >= connection.limits.stream_high_bytes
        self._link.schedule_flush()

    async def half_close(self) -> None:
        if not self._done:
            self._link.connection.half_close(self._id)
            self._link.schedule_flush()

    def on_message(self, message: bytes) -> None:
        self._inbox.append(message)
        self._received += len(message) + MESSAGE_COST_BYTES
        if not self._paused and self._received - self._consumed >= INBOX_BYTES_MAX:
            self._paused = True
            self._link.connection.hold(self._id)
        if self._paused:
            self._refill_at = self._received - INBOX_BYTES_MAX // 2
        wake(self._reader)

    def on_writable(self) -> None:
        self._congested = False
        wake(self._writer)

    def _refill(self) -> None:
        self._paused, self._refill_at = False, inf
        self._link.dispatch(self._link.connection.release(self._id))

    def _send_cancel(self) -> None:
        self._link.cancel(self._id)


class GrpcChannel(LinkChannel[ClientLink]):
    """A gRPC channel to one server."""

    def __init__(self, url: str, options: ChannelOptions | None = None) -> None:
        super().__init__(parse_http_url(url), options, ALPN)
        self._limits = Limits(
            message_bytes_max=MESSAGE_BYTES_MAX,
            unfinished_bytes_max=2 * MESSAGE_BYTES_MAX,
            keepalive_interval_s=self._options.keepalive_s,
            keepalive_timeout_s=self._options.keepalive_timeout_s,
        )

    async def connect(self) -> None:
        await self._get_ready_link()

    async def close(self) -> None:
        await super().close()
        links, self._links = self._links, set()
        for link in links:
            link.shutdown()
        await close_all(*links)

    async def unary(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        timeout_s: float | None = None,
    ) -> bytes:
        link = self._link
        if link is None or not link.usable or not link.connection.can_call:
            start = asyncio.get_running_loop().time()
            try:
                async with asyncio.timeout(timeout_s):
                    link = await self._get_ready_link()
            except TimeoutError:
                raise deadlines.PASSED.fresh() from None
            if timeout_s is not None:
                timeout_s -= link.loop.time() - start
        return await link.call(path, message, metadata, timeout_s)

    async def server_stream(
        self, path: str, message: bytes, metadata: Mapping[str, str] = NO_METADATA
    ) -> GrpcClientStream:
        link = await self._get_ready_link()
        return GrpcClientStream(link, link.start(path, message, metadata))

    async def bidi_stream(
        self, path: str, metadata: Mapping[str, str] = NO_METADATA
    ) -> GrpcClientStream:
        link = await self._get_ready_link()
        return GrpcClientStream(link, link.start(path, None, metadata))

    async def _get_ready_link(self) -> ClientLink:
        """Return a connection that has a free stream slot. Raises: NotSent."""
        while not (link := await self._get_link()).connection.can_call:
            await link.wait_for_slot()
        return link

    async def _dial(self) -> ClientLink:
        factory = partial(ClientLink, self._address, self._limits)
        return await dial(self._address, factory, self._context, self._tls.server_name)
