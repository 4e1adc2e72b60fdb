"""Raw connections for testing the "tcp" transport."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from revstore_conformance.transport.server import TIMEOUT_S
from revstore_tcp.framing import (
    MAGIC,
    Flag,
    FrameReader,
    Record,
    RecordType,
    frame,
    parse_records,
    record,
)
from revstore_tcp.messages import (
    GoAway,
    Hello,
    Role,
    read_end,
    read_goaway,
    write_hello,
    write_open,
)
from tests.transports.support import open_socket


def greeting(hello: Hello) -> bytes:
    return MAGIC + frame(record(RecordType.HELLO, 0, write_hello(hello)))


HELLO = greeting(Hello(Role.CLIENT))


def open_record(stream: int, path: str = "", message: bytes | None = None) -> bytes:
    payload = write_open(path.encode(), b"", 0, message or b"")
    return record(RecordType.OPEN, stream, payload, 0 if message is None else Flag.BODY)


@dataclass
class RawConnection:
    """A connection that can send arbitrary records."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    frames: FrameReader = field(default_factory=FrameReader)
    records: deque[Record] = field(default_factory=deque)

    def send(self, *records: bytes) -> None:
        """Send records in one frame."""
        self.writer.write(frame(b"".join(records)))

    async def next_record(self, kind: RecordType) -> Record:
        """Return the next record of this type, skipping any others."""
        while True:
            while self.records:
                if (received := self.records.popleft())[0] == kind:
                    return received
            data = await asyncio.wait_for(self.reader.read(1 << 20), TIMEOUT_S)
            assert data, f"closed before {kind.name}"
            for body in self.frames.feed(data):
                self.records += parse_records(body)

    async def expect(self, kind: RecordType) -> bytes:
        """Like ``next_record``, but return only the payload."""
        return (await self.next_record(kind))[3]

    async def expect_end(self) -> Any:
        return read_end(await self.expect(RecordType.END))

    async def expect_goaway(self, code: GoAway = GoAway.PROTOCOL) -> str:
        """Wait for a GOAWAY and the disconnect that follows it. Return the reason."""
        actual, reason = read_goaway(await self.expect(RecordType.GOAWAY))
        assert actual == code
        await self.wait_closed()
        return reason

    async def wait_closed(self) -> None:
        with contextlib.suppress(ConnectionError):
            await asyncio.wait_for(self.reader.read(), TIMEOUT_S)


@asynccontextmanager
async def raw(url: str, data: bytes = HELLO) -> AsyncIterator[RawConnection]:
    """Open a raw connection and send ``data``."""
    async with open_socket(url) as (reader, writer):
        writer.write(data)
        yield RawConnection(reader, writer)
