"""A transport on asyncio streams. Replace them with your library.

``FramedTransport`` adds calls, peers, reconnection, limits and TLS.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from revstore_aiotcp.declarations import CAPABILITIES
from revstore_tcp.base import ByteConnection, Endpoint, FramedTransport, Serve

RECEIVE_BYTES = 256 * 1024


class StreamConnection(ByteConnection):
    """One end of a connection."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._reader = reader
        self._writer = writer

    async def send(self, data: bytes) -> None:
        self._writer.write(data)
        await self._writer.drain()

    async def receive(self) -> bytes:
        return await self._reader.read(RECEIVE_BYTES)

    async def close(self) -> None:
        self._writer.transport.abort()
        await self._writer.wait_closed()

    def remote_address(self) -> tuple[str, int] | None:
        address = self._writer.get_extra_info("peername")
        return (address[0], address[1]) if address else None


class StreamTransport(FramedTransport):
    """Listens and connects, for clients and for peers."""

    capabilities = CAPABILITIES

    @asynccontextmanager
    async def listen(self, endpoint: Endpoint, serve: Serve) -> AsyncIterator[int]:
        async def accept(
            reader: asyncio.StreamReader, writer: asyncio.StreamWriter
        ) -> None:
            await serve(StreamConnection(reader, writer))

        server = await asyncio.start_server(accept, endpoint.host, endpoint.port)
        async with server:
            yield server.sockets[0].getsockname()[1]

    async def connect(self, endpoint: Endpoint) -> ByteConnection:
        reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
        return StreamConnection(reader, writer)
