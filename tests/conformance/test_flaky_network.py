"""Peer transports over connections that break or stall at random (P-01, P-06, P-10)."""

from __future__ import annotations

import asyncio
import struct
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest

from revstore.errors import TransportError
from revstore.interfaces.peers import IncomingStream, Lane
from revstore_conformance.harness import Check, find
from revstore_conformance.transport.channel import Proxy
from revstore_conformance.transport.members import (
    TIMEOUT_S,
    PeerGroup,
    RecordingPeer,
    make_payload,
    run,
)

NUMBER = struct.Struct(">I")
ROUNDS = 150
STREAMS = 12
CHUNKS = 12
RELAYED_BYTES_MAX = 120_000
"""Maximum number of bytes before a connection is cut."""


class FlakyProxy(Proxy):
    """Breaks or stalls each connection after a random number of bytes."""

    def __init__(self, target_url: str, random: Random) -> None:
        super().__init__(target_url)
        self._random = random
        self.is_healed = False
        self.cuts = 0

    async def forward(self, source: StreamReader, target: StreamWriter) -> None:
        budget = self._random.randrange(RELAYED_BYTES_MAX)
        stalls = self._random.random() < 0.3
        while data := await source.read(4096):
            if not self.is_healed and budget < len(data):
                self.cuts += 1
                target.write(data[:budget])
                if stalls:  # Only a probe timeout can detect this.
                    await asyncio.Event().wait()
                return
            budget -= len(data)
            target.write(data)
            await target.drain()


@asynccontextmanager
async def flaky_pair(
    cluster: PeerGroup, random: Random
) -> AsyncIterator[tuple[RecordingPeer, RecordingPeer, list[FlakyProxy]]]:
    """Start two members with a proxy in each direction."""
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
    proxies = [FlakyProxy(member.peers.addresses()[0], random) for member in members]
    try:
        second.peers.set_peer(1, [await proxies[0].open()])
        first.peers.set_peer(2, [await proxies[1].open()])
        yield first, second, proxies
    finally:
        await cluster.close()
        for proxy in proxies:
            await proxy.stop()


def numbered_message(number: int, size: int) -> bytes:
    """Return a sequence number followed by a payload derived from it."""
    return NUMBER.pack(number) + make_payload(number, size)


async def check_messages(cluster: PeerGroup, random: Random) -> None:
    """Send messages on all lanes in both directions, while connections are cut."""
    async with flaky_pair(cluster, random) as (first, second, proxies):
        count = 0
        for _ in range(ROUNDS):
            for source, target in ((first, 2), (second, 1)):
                for lane in Lane:
                    for _ in range(random.randrange(4)):
                        count += 1
                        size = random.choice((0, 10, 100, 1000, 20_000))
                        source.peers.send(target, lane, numbered_message(count, size))
            await asyncio.sleep(0.001)
        for proxy in proxies:
            proxy.is_healed = True
        await cluster.reach(first, second)
        await cluster.reach(second, first)
        assert sum(proxy.cuts for proxy in proxies) > 0
        counts = [check_received(m, lane) for m in (first, second) for lane in Lane]
        assert any(counts)


def check_received(member: RecordingPeer, lane: Lane) -> int:
    """Check that messages arrived intact, in order, at most once; return the count."""
    received = [p for p in member.payloads(lane) if not p.startswith(b"reach")]
    numbers = [NUMBER.unpack_from(payload)[0] for payload in received]
    assert all(previous < next_number for previous, next_number in pairwise(numbers))
    for number, payload in zip(numbers, received, strict=True):
        assert payload == numbered_message(number, len(payload) - NUMBER.size)
    return len(numbers)


async def check_streams(cluster: PeerGroup, random: Random) -> None:
    """Open streams while connections are cut; each one either completes or fails."""
    async with flaky_pair(cluster, random) as (first, second, proxies):
        await cluster.reach(first, second)
        received: dict[int, list[bytes] | None] = {}
        readers: list[asyncio.Task[None]] = []
        completed: set[int] = set()
        for number in range(STREAMS):
            if number == STREAMS - 1:
                # The last stream must succeed, so wait for the bulk lane to reconnect.
                proxies[1].is_healed = True
                await cluster.until(
                    lambda: first.peers.send(2, Lane.BULK, b"bulk"), "the lane"
                )
            sent = [
                make_payload(chunk, random.randrange(20_000)) for chunk in range(CHUNKS)
            ]
            write_task = asyncio.ensure_future(write(first, number, sent))
            while not write_task.done():
                readers += [
                    asyncio.ensure_future(read(stream, received))
                    for stream in second.streams[len(readers) :]
                ]
                await asyncio.sleep(0.001)
            if write_task.exception() is None:
                completed.add(number)
                assert received[number] == sent
            else:
                assert isinstance(write_task.exception(), TransportError)
                assert received.get(number) in (None, sent)
        assert STREAMS - 1 in completed
        await asyncio.wait_for(asyncio.gather(*readers), TIMEOUT_S)


async def write(first: RecordingPeer, number: int, sent: list[bytes]) -> None:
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
@pytest.mark.parametrize("check", [check_messages, check_streams])
def test_flaky_connections(
    transport: str, seed: int, check: Check, tmp_path: Path
) -> None:
    """Nothing arrives corrupted, duplicated, truncated or out of order."""
    random = Random(seed)
    harness: Any = find(transport).harness(tmp_path)
    run(lambda cluster: check(cluster, random), harness)
