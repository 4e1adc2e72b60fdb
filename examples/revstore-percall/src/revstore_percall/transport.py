"""A transport that opens one TCP connection per call.

Both sides send frames: the length (4 bytes), the type (1 byte) and the payload. A call
starts with OPEN and ends when the server sends END. The client then closes the
connection. If the connection is closed earlier, the call is cancelled.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, cast
from urllib.parse import urlsplit

from revstore.errors import ApiError, Code, ConfigError, message_too_large
from revstore.interfaces.channel import (
    NO_METADATA,
    Channel,
    ChannelOptions,
    ChannelStream,
    NotSent,
)
from revstore.interfaces.plugin_tools import get_logger
from revstore.interfaces.transport import (
    ClientServer,
    Method,
    ServeOptions,
    ServiceTable,
    Stream,
    StreamHandler,
    Transport,
)
from revstore.interfaces.transport_tools import (
    INTERNAL_ERROR,
    services_of,
    unimplemented,
)
from revstore_percall.declarations import CAPABILITIES, SCHEME

OPEN, MESSAGE, END = b"O", b"M", b"E"
HEADER_BYTES = 5

_log = get_logger(__name__)


def frame(kind: bytes, payload: bytes) -> bytes:
    return len(payload).to_bytes(4) + kind + payload


def parse_url(url: str) -> tuple[str, int]:
    """Return the host and port of a URL. Raises: ConfigError."""
    parts = urlsplit(url)
    if parts.scheme != SCHEME or parts.hostname is None or parts.port is None:
        raise ConfigError(f"{url} must have the form {SCHEME}://host:port")
    return parts.hostname, parts.port


def format_url(host: str, port: int) -> str:
    """Return the URL of an address; one of IPv6 needs brackets."""
    return f"{SCHEME}://[{host}]:{port}" if ":" in host else f"{SCHEME}://{host}:{port}"


class ServerCall(asyncio.Protocol, Stream):
    """The server's end of a call and its connection."""

    def __init__(self, server: PerCallServer) -> None:
        self._server = server
        self._received = bytearray()
        self._method: Method | None = None
        self._metadata: Mapping[str, str] = {}
        self._handler: StreamHandler | None = None
        self._is_full = False
        self._is_cancelled = False
        self.done = asyncio.Event()

    # Called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._server.calls.add(self)

    def data_received(self, data: bytes) -> None:
        self._received += data
        while len(self._received) >= HEADER_BYTES and not self.done.is_set():
            size = int.from_bytes(self._received[:4])
            limit = self._server.options.request_bytes_max
            if size > limit:
                error = message_too_large(size, limit)
                self._cancel()
                self._send_end(error.code, error.message)
                return
            if len(self._received) < HEADER_BYTES + size:
                return
            kind = bytes(self._received[4:HEADER_BYTES])
            payload = bytes(self._received[HEADER_BYTES : HEADER_BYTES + size])
            del self._received[: HEADER_BYTES + size]
            self._call_service(self._handle_frame, kind, payload)

    def _handle_frame(self, kind: bytes, payload: bytes) -> None:
        if kind == OPEN:
            self._start(*json.loads(payload))
        elif self._method is None:
            self.transport.abort()
        elif self._method.unary is not None:
            self._method.unary(self, payload)
        elif self._handler is not None and kind == MESSAGE:
            self._handler.on_message(payload)
        elif self._handler is not None:
            self._handler.on_half_close()

    def _start(self, path: str, metadata: dict[str, str]) -> None:
        table = self._server.table
        # A name that starts with a colon would let the client claim a certificate.
        self._metadata = {
            name.lower(): value
            for name, value in metadata.items()
            if not name.startswith(":")
        }
        self._method = table.get(path)
        if self._method is None:
            self.fail(unimplemented(services_of(table), path))
        elif self._method.stream is not None:
            self._handler = self._method.stream(self)

    def _call_service(self, call: Callable[..., None], *args: Any) -> None:
        """Call a service; an exception fails only this call."""
        try:
            call(*args)
        except Exception:
            _log.exception("service handler raised")
            self.fail(INTERNAL_ERROR)

    def pause_writing(self) -> None:
        self._is_full = True

    def resume_writing(self) -> None:
        self._is_full = False
        if self._handler is not None and not self.done.is_set():
            self._call_service(self._handler.on_writable)

    def connection_lost(self, exc: Exception | None) -> None:
        self._server.calls.discard(self)
        self._cancel()

    def _cancel(self) -> None:
        if not self.done.is_set():
            self.done.set()
            self._is_cancelled = True
            if self._handler is not None:
                self._call_service(self._handler.on_cancel)

    def stop(self) -> None:
        """Cancel a stream on shutdown; unary calls are left to finish."""
        if self._handler is not None and not self.done.is_set():
            self._cancel()
            self._send_end(Code.UNAVAILABLE, "the server is stopping")

    # Called by the service

    def metadata(self) -> Mapping[str, str]:
        return self._metadata

    def peer(self) -> str:
        return str(self.transport.get_extra_info("peername"))

    def cancelled(self) -> bool:
        return self._is_cancelled

    def reply(self, message: bytes) -> None:
        self.send(message)
        self.finish()

    def send(self, message: bytes) -> None:
        if not self.done.is_set():
            self.transport.write(frame(MESSAGE, message))

    def writable(self) -> bool:
        return not self._is_full and not self.done.is_set()

    def finish(self) -> None:
        self._end(0, "")

    def fail(self, error: ApiError) -> None:
        self._end(error.code, error.message)

    def _end(self, code: int, message: str) -> None:
        if not self.done.is_set():
            self.done.set()
            self._send_end(code, message)

    def _send_end(self, code: int, message: str) -> None:
        # Leave closing to the client; closing here could discard unread data.
        self.transport.write(frame(END, json.dumps([code, message]).encode()))


class PerCallServer(ClientServer):
    """A server's listeners and their open calls."""

    call_type = ServerCall

    def __init__(self, table: ServiceTable, options: ServeOptions) -> None:
        self.table = table
        self.options = options
        self.calls: set[ServerCall] = set()
        self._listeners: list[asyncio.Server] = []

    async def listen(self) -> None:
        """Listen on all addresses. Raises: ConfigError."""
        loop = asyncio.get_running_loop()
        for url in self.options.urls:
            host, port = parse_url(url)
            try:
                listener = await loop.create_server(
                    lambda: self.call_type(self), host, port
                )
            except OSError as exc:
                raise ConfigError(f"cannot listen on {url}: {exc}") from exc
            self._listeners.append(listener)

    def addresses(self) -> Sequence[str]:
        names = [listener.sockets[0].getsockname() for listener in self._listeners]
        return [format_url(*name[:2]) for name in names]

    async def drain(self, grace_s: float) -> None:
        for listener in self._listeners:
            listener.close()
        for call in tuple(self.calls):
            call.stop()
        with suppress(TimeoutError):
            async with asyncio.timeout(grace_s):
                for call in tuple(self.calls):
                    await call.done.wait()
        for call in tuple(self.calls):
            call.transport.close()
        for listener in self._listeners:
            await listener.wait_closed()


class PerCallStream(ChannelStream):
    """The client's end of a call."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._end: ApiError | None = None

    async def _write(self, kind: bytes, payload: bytes) -> None:
        try:
            self._writer.write(frame(kind, payload))
            await self._writer.drain()
        except OSError as exc:
            raise ApiError(Code.UNAVAILABLE, f"connection lost: {exc}") from exc

    async def start(self, path: str, metadata: Mapping[str, str]) -> None:
        """Start the call. Raises: ApiError."""
        await self._write(OPEN, json.dumps([path, dict(metadata)]).encode())

    async def send(self, message: bytes) -> None:
        await self._write(MESSAGE, message)

    async def half_close(self) -> None:
        with suppress(ApiError):
            await self._write(END, b"")

    async def receive(self) -> bytes | None:
        if self._end is None:
            try:
                header = await self._reader.readexactly(HEADER_BYTES)
                payload = await self._reader.readexactly(int.from_bytes(header[:4]))
            except (OSError, EOFError):
                self._end = self._end or ApiError(Code.UNAVAILABLE, "connection lost")
            else:
                if header[4:] == MESSAGE:
                    return payload
                self._end = ApiError(*json.loads(payload))
                self.abort()
        if self._end.code:
            raise self._end.fresh()
        return None

    def abort(self) -> None:
        """Close the connection, which cancels an unfinished call."""
        self._writer.transport.abort()

    async def cancel(self) -> None:
        self._end = ApiError(Code.CANCELLED, "context canceled")
        self.abort()


class PerCallChannel(Channel):
    """A client for one server."""

    def __init__(self, url: str, options: ChannelOptions) -> None:
        self._address = parse_url(url)
        self._options = options
        self._streams: set[PerCallStream] = set()
        self._is_closed = False

    async def _open(self) -> PerCallStream:
        if self._is_closed:
            raise NotSent("the channel is closed")
        try:
            async with asyncio.timeout(self._options.connect_timeout_s):
                streams = await asyncio.open_connection(*self._address)
        except (OSError, TimeoutError) as exc:
            raise NotSent(f"cannot connect to {self._address}: {exc}") from exc
        # Forget streams that have closed since the last call.
        self._streams = {s for s in self._streams if not s._writer.is_closing()}
        stream = PerCallStream(*streams)
        self._streams.add(stream)
        if self._is_closed:  # ``close`` has run while this call was connecting.
            stream.abort()
            raise NotSent("the channel is closed")
        return stream

    async def connect(self) -> None:
        (await self._open()).abort()

    async def unary(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        timeout_s: float | None = None,
    ) -> bytes:
        stream = None
        try:
            async with asyncio.timeout(timeout_s):
                stream = await self._open()
                await stream.start(path, metadata)
                await stream.send(message)
                response = await stream.receive()
        except TimeoutError as exc:
            text = "context deadline exceeded"
            raise ApiError(Code.DEADLINE_EXCEEDED, text) from exc
        finally:
            if stream is not None:
                stream.abort()
        return response or b""

    async def server_stream(
        self, path: str, message: bytes, metadata: Mapping[str, str] = NO_METADATA
    ) -> ChannelStream:
        stream = await self.bidi_stream(path, metadata)
        try:
            await stream.send(message)
        except BaseException:
            await stream.cancel()  # The caller has no stream to cancel yet (H-05).
            raise
        return stream

    async def bidi_stream(
        self, path: str, metadata: Mapping[str, str] = NO_METADATA
    ) -> ChannelStream:
        stream = await self._open()
        await stream.start(path, metadata)
        return stream

    async def close(self) -> None:
        self._is_closed = True
        for stream in self._streams:
            stream.abort()


class PerCallTransport(Transport):
    """Creates servers and client channels."""

    capabilities = CAPABILITIES

    async def serve_clients(
        self, table: ServiceTable, options: ServeOptions
    ) -> ClientServer:
        server = PerCallServer(table, options)
        await server.listen()
        return server

    def open_channel(self, url: str, options: ChannelOptions) -> Channel:
        return PerCallChannel(url, options)
