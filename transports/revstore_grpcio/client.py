"""The "grpcio" client.

grpcio's UNAVAILABLE does not say whether a call was sent. We therefore wait for the
connection before starting a call, so that any earlier failure is known to be NotSent.

A grpcio channel keeps its credentials for life, so we replace the channel when it must
connect and the TLS files have changed.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any
from weakref import WeakSet

import grpc
import grpc.aio

from revstore.errors import ApiError, Code, UsageError
from revstore.interfaces.channel import (
    NO_METADATA,
    Channel,
    ChannelOptions,
    ChannelStream,
    ChannelTls,
    NotSent,
)
from revstore.interfaces.plugin_tools import native, short_path, socket_path
from revstore_grpcio.declarations import CAPABILITIES
from revstore_grpcio.tls import client_credentials
from revstore_net import deadlines
from revstore_net.addresses import parse_http_url
from revstore_net.channels import CHANNEL_CLOSED
from revstore_net.watched_files import WatchedFiles

CONNECT_TIMEOUT_S = 5.0
RECONNECT_MIN_MS = 100
RECONNECT_MAX_MS = 1000
RECONNECT_WAIT_S = 2 * RECONNECT_MAX_MS / 1000

_UNBOUNDED = (
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
)
_CANCELLED = ApiError(Code.CANCELLED, "context canceled")
_READY = grpc.ChannelConnectivity.READY
_FAILED = grpc.ChannelConnectivity.TRANSIENT_FAILURE


_CONNECTION_LOST_DETAILS = "Internal error from Core"
"""The INTERNAL error that grpcio raises locally if a connection breaks mid-call."""


def _api_error(error: grpc.aio.AioRpcError, deadline: float = inf) -> ApiError:
    # etcd resets a stream at its deadline, which can beat grpcio's coarse timer.
    if error.code() is grpc.StatusCode.CANCELLED and native.monotonic() >= deadline:
        return deadlines.PASSED.fresh()
    details = error.details() or ""
    if details == _CONNECTION_LOST_DETAILS:
        return ApiError(Code.UNAVAILABLE, f"connection lost: {details}")
    return ApiError(error.code().value[0], details)


class GrpcioClientStream(ChannelStream):
    """The client side of a streaming call."""

    def __init__(self, call: Any) -> None:
        self._call = call
        self._cancel_error: ApiError | None = None
        """What to raise, once this side has cancelled the call."""
        self._has_failed_write = False
        self._sending: asyncio.Timeout | None = None

    async def send(self, message: bytes) -> None:
        await self._write(self._call.write(message))

    async def _write(self, writing: Awaitable[None]) -> None:
        try:
            async with asyncio.timeout(None) as self._sending:
                await writing
        except TimeoutError:
            raise _CANCELLED.fresh() from None
        except asyncio.CancelledError:
            self._raise_if_only_the_call_is_cancelled()
            raise
        except grpc.aio.AioRpcError as error:
            self._has_failed_write = True
            raise _api_error(error) from error
        except asyncio.InvalidStateError as error:
            self._sending = None
            raise await self._status() from error
        finally:
            self._sending = None

    def _interrupt_send(self) -> None:
        """End a pending write; grpcio does not, if the socket's buffer is full."""
        sending, self._sending = self._sending, None
        if sending is not None:
            sending.reschedule(0)

    async def half_close(self) -> None:
        if isinstance(self._call, grpc.aio.UnaryStreamCall):
            return  # Its only request has ended the input.
        with suppress(ApiError, grpc.aio.BaseError):  # ``receive`` reports a failure.
            await self._write(self._call.done_writing())

    async def receive(self) -> bytes | None:
        try:
            message = await self._call.read()
        except grpc.aio.AioRpcError as error:
            self._release(_api_error(error))
            raise _api_error(error) from error
        except asyncio.CancelledError:
            self._raise_if_only_the_call_is_cancelled()
            raise
        if message is not grpc.aio.EOF:
            return bytes(message)
        status = await self._status()
        if status.code:
            raise status
        return None

    async def cancel(self) -> None:
        self._release(_CANCELLED)
        self._cancel_error = self._cancel_error or _CANCELLED
        self._call.cancel()
        self._interrupt_send()

    def _release(self, error: ApiError) -> None:
        """Cancel a call that only a failed write has ended.

        grpcio takes it for done and ignores ``cancel``. But with unread messages it
        stays open, and counts toward the server's limit of streams.
        """
        core_call = getattr(self._call, "_cython_call", None)
        if self._has_failed_write and core_call and self._cancel_error is None:
            self._cancel_error = error
            core_call.cancel(error.message)

    def _raise_if_only_the_call_is_cancelled(self) -> None:
        # grpcio raises CancelledError for a cancelled call too, not just for a task.
        task = asyncio.current_task()
        if self._cancel_error is not None and not (task and task.cancelling()):
            raise self._cancel_error.fresh() from None

    async def _status(self) -> ApiError:
        code = await self._call.code()
        return ApiError(code.value[0], await self._call.details() or "")


_channels_by_pid: dict[int, WeakSet[Channel]] = {}
"""The open channels of this process and its ancestors."""


def _check_process() -> None:
    """Raise UsageError if grpcio's polling thread would never run."""
    advice = 'use the default transport, "grpc"'
    if native.is_green():
        raise UsageError(f"the grpcio transport does not work under gevent; {advice}")
    if any(_channels_by_pid[pid] for pid in set(_channels_by_pid) - {os.getpid()}):
        raise UsageError(f"grpcio was in use before a fork, and has stopped; {advice}")


class GrpcioClient(Channel):
    """A channel to one server; see ``Channel``."""

    def __init__(
        self,
        url: str,
        credentials: WatchedFiles[grpc.ChannelCredentials] | None = None,
        options: Sequence[tuple[str, Any]] = (),
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
    ) -> None:
        _check_process()
        self._siblings = _channels_by_pid.setdefault(os.getpid(), WeakSet())
        self._siblings.add(self)
        path = socket_path(url)
        self._target = url.partition("://")[2]
        if path is not None:
            self._target = f"unix:{short_path(path)}"
        self._settings = (*_UNBOUNDED, *options)
        self._url = url
        self._connect_timeout_s = connect_timeout_s
        self._closed = False
        self._credentials = credentials
        self._in_use = credentials.value if credentials else None
        self._channel = self._make_channel()
        self._has_connected = False
        """False after a failed attempt, which grpcio retries with the same files."""
        self._calls: WeakSet[Any] = WeakSet()
        self._streams: WeakSet[GrpcioClientStream] = WeakSet()
        self._replaced: dict[grpc.aio.Channel, WeakSet[Any]] = {}
        """Earlier channels, and their calls, which a draining server may still answer."""

    def _make_channel(self) -> grpc.aio.Channel:
        if self._in_use is None:
            return grpc.aio.insecure_channel(self._target, options=self._settings)
        return grpc.aio.secure_channel(
            self._target, self._in_use, options=self._settings
        )

    def _is_ready(self) -> bool:
        if self._closed or (self._credentials and not self._has_connected):
            return False
        return self._channel.get_state() is _READY

    async def connect(self) -> None:
        if self._closed:
            raise NotSent(CHANNEL_CLOSED)
        if self._is_ready():
            return
        self._has_connected = False
        try:
            async with asyncio.timeout(self._connect_timeout_s):
                await self._reload_credentials()
                await self._wait_ready()
        except TimeoutError:
            raise NotSent(f"cannot connect to {self._url}: timed out") from None
        self._has_connected = True

    async def _reload_credentials(self) -> None:
        if self._credentials is None:
            return
        await self._credentials.refresh()
        if self._credentials.value is not self._in_use and not self._closed:
            self._in_use = self._credentials.value
            self._replaced[self._channel] = self._calls
            self._channel = self._make_channel()
            self._calls = WeakSet()
        for channel, calls in tuple(self._replaced.items()):
            if all(call.done() for call in calls):
                self._replaced.pop(channel, None)
                await channel.close()

    async def _wait_ready(self) -> None:
        unreachable = f"cannot connect to {self._url}: the server is unreachable"
        attempted = False
        while True:
            channel = self._channel  # Another call may have replaced it.
            try:
                state = channel.get_state(try_to_connect=True)
                if state is _READY:
                    return
                if state is not _FAILED:
                    attempted = True
                    await channel.wait_for_state_change(state)
                    continue
                if attempted:
                    raise NotSent(unreachable)
                # This failure is stale. grpcio is already reconnecting, but only
                # changes state if it succeeds.
                async with asyncio.timeout(RECONNECT_WAIT_S):
                    await channel.wait_for_state_change(state)
            except TimeoutError:
                raise NotSent(unreachable) from None
            except grpc.aio.UsageError as error:
                raise NotSent(CHANNEL_CLOSED) from error

    async def close(self) -> None:
        self._closed = True
        self._siblings.discard(self)
        # grpcio would cancel only those that a task is waiting for.
        for stream in tuple(self._streams):
            await stream.cancel()
        for channel in (self._channel, *self._replaced):
            await channel.close()

    async def unary(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        timeout_s: float | None = None,
    ) -> bytes:
        deadline = inf if timeout_s is None else native.monotonic() + timeout_s
        if not self._is_ready():
            try:
                async with asyncio.timeout(timeout_s):
                    await self.connect()
            except TimeoutError:
                raise deadlines.PASSED.fresh() from None
            if timeout_s is not None:
                timeout_s = max(deadline - native.monotonic(), 0.001)
        method: Any = self._channel.unary_unary(path)
        try:
            call = method(message, metadata=tuple(metadata.items()), timeout=timeout_s)
            self._calls.add(call)
            # grpcio's own deadline does not end a call whose request is stuck.
            async with asyncio.timeout(timeout_s):
                return bytes(await call)
        except TimeoutError:
            raise deadlines.PASSED.fresh() from None
        except grpc.aio.AioRpcError as error:
            raise _api_error(error, deadline) from error

    async def server_stream(
        self, path: str, message: bytes, metadata: Mapping[str, str] = NO_METADATA
    ) -> GrpcioClientStream:
        await self.connect()
        method: Any = self._channel.unary_stream(path)
        return self._stream(method(message, metadata=tuple(metadata.items())))

    async def bidi_stream(
        self, path: str, metadata: Mapping[str, str] = NO_METADATA
    ) -> GrpcioClientStream:
        await self.connect()
        method: Any = self._channel.stream_stream(path)
        return self._stream(method(metadata=tuple(metadata.items())))

    def _stream(self, call: Any) -> GrpcioClientStream:
        self._calls.add(call)
        stream = GrpcioClientStream(call)
        self._streams.add(stream)
        return stream


def open_channel(url: str, options: ChannelOptions) -> GrpcioClient:
    """Create a channel from ``ChannelOptions``. Raises: ConfigError."""
    if url.partition(":")[0] not in CAPABILITIES.channel_schemes:
        parse_http_url(url)  # Raises; grpcio would connect, and without TLS.
    settings: list[tuple[str, Any]] = [
        ("grpc.use_local_subchannel_pool", 1),
        # A call that starts while the server drains can be retried in an endless
        # loop, which holds the GIL and fills the memory.
        ("grpc.enable_retries", 0),
        ("grpc.initial_reconnect_backoff_ms", RECONNECT_MIN_MS),
        ("grpc.max_reconnect_backoff_ms", RECONNECT_MAX_MS),
        ("grpc.min_reconnect_backoff_ms", int(options.connect_timeout_s * 1000)),
    ]
    if options.keepalive_s:
        settings += [
            ("grpc.keepalive_time_ms", int(options.keepalive_s * 1000)),
            ("grpc.keepalive_timeout_ms", int(options.keepalive_timeout_s * 1000)),
            # grpcio waits this long for the response; the default is a minute.
            ("grpc.http2.ping_timeout_ms", int(options.keepalive_timeout_s * 1000)),
            ("grpc.http2.max_pings_without_data", 0),
        ]
    credentials = None
    if url.startswith(("https://", "unixs:")):
        tls = options.tls or ChannelTls()
        credentials = client_credentials(tls)
        name = tls.server_name
        if not name and socket_path(url):
            name = parse_http_url(url).server_name
        if name:
            settings.append(("grpc.ssl_target_name_override", name))
    return GrpcioClient(url, credentials, settings, options.connect_timeout_s)
