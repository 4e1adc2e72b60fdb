"""Helpers for testing the "tcp" transport: a server and raw connections."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import urlsplit

from tests.transports.server_support import ServerFactory

from revstore.interfaces.transport import Method
from revstore_conformance.transport.clients import TIMEOUT_S
from revstore_tcp.framing import (
    MAGIC,
    FrameReader,
    Record,
    RecordType,
    frame,
    record,
    records_of,
)
from revstore_tcp.messages import Hello, Role, write_hello
from revstore_tcp.transport import TcpServer, TcpTransport

LOCAL = "tcp://127.0.0.1:0"
HELLO = MAGIC + frame(record(RecordType.HELLO, 0, write_hello(Hello(Role.CLIENT))))


@asynccontextmanager
async def serving(*methods: Method, **options: Any) -> AsyncIterator[TcpServer]:
    """Serve the given methods."""
    async with ServerFactory(TcpTransport, "tcp").serving(
        *methods, **options
    ) as server:
        assert isinstance(server, TcpServer)
        yield server


class RawConnection:
    """A raw connection that can send arbitrary records."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        greeting: bool = False,
    ) -> None:
        self._reader = reader
        self.writer = writer
        self._frames = FrameReader(greeting=greeting)
        self.records: list[Record] = []

    async def until(self, kind: RecordType) -> bytes:
        """Return the payload of the next record of this type."""
        return (await self._next(kind))[3]

    async def stream_of(self, kind: RecordType) -> int:
        """Return the stream id of the next record of this type."""
        return (await self._next(kind))[2]

    async def _next(self, kind: RecordType) -> Record:
        while True:
            while self.records:
                received = self.records.pop(0)
                if received[0] == kind:
                    return received
            data = await asyncio.wait_for(self._reader.read(65536), TIMEOUT_S)
            assert data, f"closed before {kind.name}"
            for body in self._frames.feed(data):
                self.records += records_of(body)

    async def closed(self) -> None:
        """Wait until the other side closes the connection."""
        with contextlib.suppress(ConnectionError):
            while await asyncio.wait_for(self._reader.read(65536), TIMEOUT_S):
                pass

    def send(self, *records: bytes) -> None:
        """Send records in one frame."""
        self.writer.write(frame(b"".join(records)))


@asynccontextmanager
async def raw(
    server: TcpServer, greeting: bytes = HELLO
) -> AsyncIterator[RawConnection]:
    """Open a raw connection and send the greeting."""
    parts = urlsplit(server.addresses()[0])
    reader, writer = await asyncio.open_connection(parts.hostname, parts.port)
    writer.write(greeting)
    try:
        yield RawConnection(reader, writer)
    finally:
        writer.close()
        with contextlib.suppress(ConnectionError):
            await writer.wait_closed()
