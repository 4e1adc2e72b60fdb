"""Links between members over connections that break and stall at random points.

Messages and streams arrive complete, once and in order (P-01, P-10), and the members
reconnect (P-06).
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import urlsplit

import pytest

from revstore.errors import TransportError
from revstore.interfaces.peers import IncomingStream, Lane
from revstore_conformance.subject import find
from revstore_conformance.transport.members import (
    TIMEOUT_S,
    Cluster,
    Member,
    make_payload,
    run,
)

NUMBER = struct.Struct(">I")
ROUNDS = 150
STREAMS = 12
CHUNKS = 12
RELAYED_BYTES_MAX = 120_000
"""Maximum number of bytes before a connection is cut."""


class BreakingRelay:
    """A relay to a member; it breaks or stalls each connection after some bytes."""

    def __init__(self, target: str, random: Random) -> None:
        parts = urlsplit(target)
        self._scheme = parts.scheme
        self._target = (parts.hostname, parts.port)
        self._random = random
        self._server: asyncio.Server | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: list[asyncio.StreamWriter] = []
        self.is_healed = False
        self.cuts = 0

    async def open(self) -> str:
        """Start listening, and return the URL of the relay."""
        self._server = await asyncio.start_server(self._on_connection, "127.0.0.1", 0)
        return f"{self._scheme}://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def close(self) -> None:
        assert self._server is not None
        self._server.close()
        for writer in self._writers:
            writer.transport.abort()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        await self._server.wait_closed()

    def _on_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._writers.append(writer)
        self._tasks.add(asyncio.ensure_future(self._join(reader, writer)))

    async def _join(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        try:
            upstream = await asyncio.open_connection(*self._target)
        except OSError:
            writer.transport.abort()
            return
        self._writers.append(upstream[1])
        budget = self._random.randrange(RELAYED_BYTES_MAX)
        stalls = self._random.random() < 0.3
        await asyncio.gather(
            self._relay(reader, upstream[1], writer, budget, stalls),
            self._relay(upstream[0], writer, upstream[1], budget, stalls),
        )

    async def _relay(
        self,
        source: asyncio.StreamReader,
        target: asyncio.StreamWriter,
        other: asyncio.StreamWriter,
        budget: int,
        stalls: bool,
    ) -> None:
        try:
            while data := await source.read(4096):
                if not self.is_healed and budget < len(data):
                    self.cuts += 1
                    target.write(data[:budget])
                    if stalls:
                        # Only a probe without a response can detect this.
                        await asyncio.get_running_loop().create_future()
                    break
                budget -= len(data)
                target.write(data)
                await target.drain()
        except ConnectionError:
            pass
        finally:
            target.transport.abort()
            other.transport.abort()


@asynccontextmanager
async def breaking_pair(
    cluster: Cluster, random: Random
) -> AsyncIterator[tuple[Member, Member, list[BreakingRelay]]]:
    """Start two members with a relay in each direction."""
    members = [
        await cluster.start(
            number,
            probe_interval_s=0.02,
            probe_timeout_s=0.1,
            connect_timeout_s=0.5,
            stream_window_bytes=50_000,
        )
        for number in (1, 2)
    ]
    first, second = members
    relays = [BreakingRelay(member.peers.addresses()[0], random) for member in members]
    try:
        second.peers.set_peer(1, [await relays[0].open()])
        first.peers.set_peer(2, [await relays[1].open()])
        yield first, second, relays
    finally:
        await cluster.close()
        for relay in relays:
            await relay.close()


def numbered_message(number: int, size: int) -> bytes:
    """Return a message that starts with its number, which determines the rest."""
    return NUMBER.pack(number) + make_payload(number, size)


async def check_messages(cluster: Cluster, random: Random) -> None:
    """Send messages on all lanes in both directions, while connections are cut."""
    async with breaking_pair(cluster, random) as (first, second, relays):
        count = 0
        for _ in range(ROUNDS):
            for source, target in ((first, 2), (second, 1)):
                for lane in Lane:
                    for _ in range(random.randrange(4)):
                        count += 1
                        size = random.choice((0, 10, 100, 1000, 20_000))
                        source.peers.send(target, lane, numbered_message(count, size))
            await asyncio.sleep(0.001)
        for relay in relays:
            relay.is_healed = True
        await cluster.reach(first, second)
        await cluster.reach(second, first)
        assert sum(relay.cuts for relay in relays) > 0
        counts = [check_received(m, lane) for m in (first, second) for lane in Lane]
        assert any(counts)


def check_received(member: Member, lane: Lane) -> int:
    """Check that messages arrived unchanged, once and in order; return their number."""
    received = [p for p in member.payloads(lane) if not p.startswith(b"reach")]
    numbers = [NUMBER.unpack_from(payload)[0] for payload in received]
    assert all(previous < next_number for previous, next_number in pairwise(numbers))
    for number, payload in zip(numbers, received, strict=True):
        assert payload == numbered_message(number, len(payload) - NUMBER.size)
    return len(numbers)


async def check_streams(cluster: Cluster, random: Random) -> None:
    """Open streams while connections are cut; each one is complete or fails."""
    async with breaking_pair(cluster, random) as (first, second, relays):
        await cluster.reach(first, second)
        received: dict[int, list[bytes] | None] = {}
        readers: list[asyncio.Task[None]] = []
        completed: set[int] = set()
        for number in range(STREAMS):
            if number == STREAMS - 1:
                # The bulk lane may be waiting to reconnect, but the last stream must
                # succeed.
                relays[1].is_healed = True
                await cluster.until(
                    lambda: first.peers.send(2, Lane.BULK, b"bulk"), "the lane"
                )
            sent = [
                make_payload(chunk, random.randrange(20_000)) for chunk in range(CHUNKS)
            ]
            writing = asyncio.ensure_future(write(first, number, sent))
            while not writing.done():
                readers += [
                    asyncio.ensure_future(read(stream, received))
                    for stream in second.streams[len(readers) :]
                ]
                await asyncio.sleep(0.001)
            if writing.exception() is None:
                completed.add(number)
                assert received[number] == sent
            else:
                assert isinstance(writing.exception(), TransportError)
                assert received.get(number) in (None, sent)
        assert STREAMS - 1 in completed
        await asyncio.wait_for(asyncio.gather(*readers), TIMEOUT_S)


async def write(first: Member, number: int, sent: list[bytes]) -> None:
    writer = await first.peers.open_stream(2, NUMBER.pack(number))
    for chunk in sent:
        await writer.write(chunk)
    assert await writer.finish() == b"good"


async def read(stream: IncomingStream, received: dict[int, list[bytes] | None]) -> None:
    """Read a stream and record its chunks, or None if it failed."""
    (number,) = NUMBER.unpack(stream.meta)
    try:
        received[number] = [chunk async for chunk in stream.chunks()]
    except TransportError:
        received[number] = None
    else:
        stream.accept(b"good")


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
@pytest.mark.parametrize("transport", ["tcp", "grpc"])
@pytest.mark.parametrize(
    "check", [check_messages, check_streams], ids=["messages", "streams"]
)
def test_cut_connections(
    transport: str,
    seed: int,
    check: Callable[[Cluster, Random], Awaitable[None]],
    tmp_path: Path,
) -> None:
    """Nothing arrives changed, twice, incomplete or out of order."""
    random = Random(seed)
    harness: Any = find(transport).harness(tmp_path)
    run(lambda cluster: check(cluster, random), harness)
