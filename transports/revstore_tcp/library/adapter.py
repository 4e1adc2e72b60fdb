"""Presents a ``ByteConnection`` to a protocol as an asyncio transport.

Invariants:

1. The protocol is paused while unsent output is over its limit, and nothing is received
   while it has paused reading. Back pressure thus works in both directions.
2. The connection is closed exactly once, before ``connection_lost``.
3. A library's ``close`` may discard unsent data. After an orderly close with output,
   such as a GOAWAY, the other side therefore gets ``CLOSE_S`` from the last send to
   hang up first.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from revstore.interfaces.plugin_tools import get_logger, normalize_ip
from revstore_net.link import CLOSE_S, WRITE_HIGH_WATER, wake
from revstore_tcp.byte_connection import SEND_BYTES_MAX, ByteConnection

_log = get_logger(__name__)

BURST_CALLS_MAX = 16
"""A library whose calls need not wait yields to the event loop after this many."""

_UNKNOWN_ADDRESS = ("::", 0)
"""No address at all would mean a Unix socket, whose callers' names are not checked."""
_BUGS = (AttributeError, NameError, TypeError)


class ConnectionAdapter(asyncio.Transport):
    """Moves bytes between a connection and a protocol, with a task for each direction."""

    def __init__(self, connection: ByteConnection, extra: dict[str, Any]) -> None:
        super().__init__(extra)
        self._loop = asyncio.get_running_loop()
        self._connection = connection
        self._protocol = asyncio.Protocol()
        self._output: deque[bytes] = deque()
        self._output_bytes = 0
        """Includes what the connection is sending."""
        self._output_bytes_max = WRITE_HIGH_WATER
        self._has_output = asyncio.Event()
        self._is_writing_paused = False
        self._may_read = asyncio.Event()
        self._may_read.set()
        self._is_closing = False
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._error: OSError | None = None
        self._timer: asyncio.TimerHandle | None = None

    def start(self, protocol: asyncio.Protocol) -> None:
        """Connect the protocol. The caller must then await ``run``."""
        self._protocol = protocol
        protocol.connection_made(self)

    async def run(self) -> None:
        """Serve the connection until it ends. The caller closes it."""
        tasks = [self._loop.create_task(work) for work in (self._write(), self._read())]
        try:
            await self._ended
        finally:
            self.abort()
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks, timeout=CLOSE_S)

    def report_lost(self) -> None:
        """Tell the protocol that the connection has been closed."""
        self._protocol.connection_lost(self._error)

    # Called by the protocol.

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        if self._is_closing:
            return
        data = bytes(data)
        for start in range(0, len(data), SEND_BYTES_MAX):
            self._output.append(data[start : start + SEND_BYTES_MAX])
        self._output_bytes += len(data)
        self._has_output.set()
        if self._output_bytes > self._output_bytes_max and not self._is_writing_paused:
            self._is_writing_paused = True
            self._protocol.pause_writing()

    def set_write_buffer_limits(
        self, high: int | None = None, low: int | None = None
    ) -> None:
        self._output_bytes_max = high or WRITE_HIGH_WATER

    def get_write_buffer_size(self) -> int:
        return self._output_bytes

    def pause_reading(self) -> None:
        self._may_read.clear()

    def resume_reading(self) -> None:
        self._may_read.set()

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        if self._output_bytes:
            self._linger()
        elif not self._is_closing:
            self.abort()

    def abort(self) -> None:
        self._is_closing = True
        self._output.clear()
        if self._timer is not None:
            self._timer.cancel()
        wake(self._ended)

    def _linger(self) -> None:
        """Take no more output, and read until the end, for a while (invariant 3)."""
        if not self._is_closing:
            self._is_closing = True
            self._may_read.set()
            self._restart_timer()

    def _restart_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_later(CLOSE_S, self.abort)

    async def _write(self) -> None:
        try:
            while True:
                await self._has_output.wait()
                for _ in range(BURST_CALLS_MAX):
                    if not self._output:
                        self._has_output.clear()
                        break
                    await self._send_next()
                else:
                    await asyncio.sleep(0)
        except Exception as error:
            self._error = self._error or as_os_error(error)
        finally:  # A library may also fail a send by cancelling it.
            self._linger()  # The other side's last responses may still be unread.

    async def _send_next(self) -> None:
        output = self._output
        pieces = [output.popleft()]
        size = len(pieces[0])
        while output and size + len(output[0]) <= SEND_BYTES_MAX:
            size += len(output[0])
            pieces.append(output.popleft())
        await self._connection.send(b"".join(pieces))
        self._output_bytes -= size
        if self._is_closing and not self._ended.done():
            self._restart_timer()
        has_room = self._output_bytes <= self._output_bytes_max // 4
        if self._is_writing_paused and has_room and not self._is_closing:
            self._is_writing_paused = False
            self._call_protocol(self._protocol.resume_writing)

    async def _read(self) -> None:
        try:
            while True:
                for _ in range(BURST_CALLS_MAX):
                    data = await receive_bytes(self._connection)
                    if not data:
                        return
                    await self._may_read.wait()
                    if self._ended.done():
                        return
                    self._call_protocol(self._protocol.data_received, data)
                await asyncio.sleep(0)
        except Exception as error:
            self._error = self._error or as_os_error(error)
        finally:
            self.abort()

    def _call_protocol(self, callback: Callable[..., None], *args: bytes) -> None:
        """Keep our own bugs apart from the library's errors, which are not logged."""
        try:
            callback(*args)
        except Exception:
            _log.exception("unhandled exception in a connection")
            self.abort()


async def receive_bytes(connection: ByteConnection) -> bytes:
    """Return the next bytes, or b"" at the end. Raises: anything."""
    data: object = await connection.receive()
    if isinstance(data, (bytes, bytearray, memoryview)):
        return bytes(data)
    if data is None:
        return b""
    # The other side can cause this, for example with a WebSocket text message.
    raise ConnectionError(f"received {type(data).__name__} instead of bytes")


def remote_address(connection: ByteConnection) -> tuple[str, int]:
    """Return the other end's IP address and port, or a placeholder for them."""
    address = connection.remote_address()
    if address and normalize_ip(address[0].partition("%")[0]):
        return address[0], address[1]
    return _UNKNOWN_ADDRESS


@asynccontextmanager
async def closing(connection: ByteConnection) -> AsyncIterator[None]:
    """Close the connection after the block, without waiting long or raising."""
    try:
        yield
    finally:
        try:
            async with asyncio.timeout(CLOSE_S):
                await connection.close()
        except Exception as error:
            _log.debug("cannot close a connection", reason=str(as_os_error(error)))


def as_os_error(error: Exception) -> OSError:
    """Translate a library's exception, and log it if it looks like a plugin's bug."""
    if isinstance(error, OSError):
        return error
    if type(error) in _BUGS:  # Libraries derive their own errors from these.
        _log.exception("unhandled exception in a transport plugin")
    translated = ConnectionError(f"{type(error).__name__}: {error}".removesuffix(": "))
    translated.__cause__ = error
    return translated
