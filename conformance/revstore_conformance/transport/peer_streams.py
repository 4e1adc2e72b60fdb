"""Checks of streams between members (P-05, P-09, P-10, and P-11 for streams)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import pytest

from revstore.errors import TransportError, UsageError
from revstore.interfaces.peers import IncomingStream, Lane, OutgoingStream
from revstore_conformance.transport.members import (
    FAILING_PAYLOAD,
    TIMEOUT_S,
    Check,
    Cluster,
    Member,
    make_payload,
)

CHUNK = 64 * 1024
WINDOW = 256 * 1024


async def open_stream(
    cluster: Cluster, first: Member, second: Member, meta: bytes = b"meta"
) -> tuple[OutgoingStream, IncomingStream]:
    """Open a stream from one member to the other; return both ends."""
    await cluster.reach(first, second)
    count = len(second.streams)
    writer = await first.peers.open_stream(second.member, meta)
    await cluster.until(lambda: len(second.streams) > count, "on_stream")
    return writer, second.streams[-1]


async def expect_failure(work: Awaitable[object]) -> str:
    """Return the message of the TransportError that an operation raises."""
    try:
        result = await asyncio.wait_for(work, TIMEOUT_S)
    except TransportError as error:
        return str(error)
    raise AssertionError(f"the operation returned {result!r} instead of an error")


async def read_all(stream: IncomingStream) -> list[bytes]:
    """Read all chunks of a stream."""
    return [chunk async for chunk in stream.chunks()]


async def fill(writer: OutgoingStream, written: list[int], size: int = CHUNK) -> None:
    """Write until the stream fails or the task is cancelled."""
    while True:
        await writer.write(bytes(size))
        written.append(size)


async def check_p05_bulk_does_not_delay(cluster: Cluster) -> None:
    """P-05: an unread stream or a full lane does not delay heartbeats and entries."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    writer, _ = await open_stream(cluster, first, second)
    written: list[int] = []
    filling = asyncio.ensure_future(fill(writer, written))
    previous = -1
    while len(written) != previous:
        previous = len(written)
        await cluster.settle()
    second.messages.clear()
    while first.peers.send(2, Lane.BULK, bytes(4 * 1024 * 1024)):
        pass
    assert first.peers.send(2, Lane.CONTROL, b"heartbeat")
    assert first.peers.send(2, Lane.LOG, b"entry")
    await cluster.until(
        lambda: bool(second.payloads(Lane.CONTROL) and second.payloads(Lane.LOG)),
        "heartbeat and entry",
    )
    assert len(written) == previous, "the stream was read"
    filling.cancel()
    await asyncio.wait([filling])
    writer.abort()


async def check_p09_complete_and_in_order(cluster: Cluster) -> None:
    """P-09, P-10: chunks arrive complete, and the writer gets the reader's response."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    writer, reader = await open_stream(cluster, first, second, b"snapshot 7")
    assert (reader.sender, reader.meta) == (1, b"snapshot 7")
    sizes = [0, 1, 1000, 65_536, 65_537, 1_000_000, 5, *[30_000] * 40]
    sent = [make_payload(number, size) for number, size in enumerate(sizes)]
    reading = asyncio.ensure_future(read_all(reader))
    for chunk in sent:
        await asyncio.wait_for(writer.write(chunk), TIMEOUT_S)
    finishing = asyncio.ensure_future(writer.finish())
    assert await asyncio.wait_for(reading, TIMEOUT_S) == sent
    assert not finishing.done(), "finish returned before the reader accepted"
    reader.accept(b"installed")
    assert await asyncio.wait_for(finishing, TIMEOUT_S) == b"installed"
    assert "finished already" in await expect_failure(writer.write(b"more"))
    reader.refuse("too late")


async def check_p09_empty_stream(cluster: Cluster) -> None:
    """P-09: a stream can have no chunks."""
    first, second = await cluster.pair()
    writer, reader = await open_stream(cluster, first, second, b"")
    finishing = asyncio.ensure_future(writer.finish())
    assert await asyncio.wait_for(read_all(reader), TIMEOUT_S) == []
    reader.accept()
    assert await asyncio.wait_for(finishing, TIMEOUT_S) == b""


async def check_p09_writer_waits(cluster: Cluster) -> None:
    """P-09: the writer is at most the limit plus two chunks ahead of the reader."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    writer, reader = await open_stream(cluster, first, second)
    written: list[int] = []
    filling = asyncio.ensure_future(fill(writer, written))
    bound = WINDOW + 2 * CHUNK
    await cluster.until(lambda: sum(written) >= WINDOW, "a full window")
    await cluster.settle()
    assert sum(written) <= bound
    read = 0
    async for chunk in reader.chunks():
        read += len(chunk)
        assert sum(written) <= read + bound
        if read >= 20 * CHUNK:
            break
    await cluster.until(lambda: sum(written) >= 20 * CHUNK, "the writer")
    filling.cancel()
    await asyncio.wait([filling])
    writer.abort()


async def check_p09_accept_needs_the_end(cluster: Cluster) -> None:
    """P-09: a stream can only be accepted after it was read completely."""
    first, second = await cluster.pair()
    writer, reader = await open_stream(cluster, first, second)
    await writer.write(b"x")
    with pytest.raises(UsageError, match="read to the end"):
        reader.accept()
    writer.abort()


async def check_p09_two_streams(cluster: Cluster) -> None:
    """P-09: a stream that is not read does not block other streams."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    stuck, _ = await open_stream(cluster, first, second)
    filling = asyncio.ensure_future(fill(stuck, []))
    await cluster.settle()
    writer, reader = await open_stream(cluster, first, second)
    reading = asyncio.ensure_future(read_all(reader))
    sent = [make_payload(number, 50_000) for number in range(20)]
    for chunk in sent:
        await asyncio.wait_for(writer.write(chunk), TIMEOUT_S)
    finishing = asyncio.ensure_future(writer.finish())
    assert await asyncio.wait_for(reading, TIMEOUT_S) == sent
    reader.accept()
    await asyncio.wait_for(finishing, TIMEOUT_S)
    filling.cancel()
    await asyncio.wait([filling])
    stuck.abort()


async def check_p10_aborted(cluster: Cluster) -> None:
    """P-10: if the writer aborts the stream, the reader gets an error."""
    first, second = await cluster.pair()
    writer, reader = await open_stream(cluster, first, second)
    await writer.write(b"part")
    reading = asyncio.ensure_future(read_all(reader))
    await cluster.settle()
    writer.abort()
    assert "aborted" in await expect_failure(reading)
    await expect_failure(writer.write(b"more"))
    reader.accept(b"ignored")


async def check_p10_rejected(cluster: Cluster) -> None:
    """P-10: if the reader rejects the stream, the writer gets the reason."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    writer, reader = await open_stream(cluster, first, second)
    filling = asyncio.ensure_future(fill(writer, []))
    await cluster.settle()
    reader.refuse("the disk is full")
    assert "the disk is full" in await expect_failure(filling)
    await expect_failure(read_all(reader))


async def check_p10_rejected_at_the_end(cluster: Cluster) -> None:
    """P-10: if the reader rejects a complete stream, ``finish`` raises the reason."""
    first, second = await cluster.pair()
    writer, reader = await open_stream(cluster, first, second)
    await writer.write(b"x")
    finishing = asyncio.ensure_future(writer.finish())
    assert await asyncio.wait_for(read_all(reader), TIMEOUT_S) == [b"x"]
    reader.refuse("bad contents")
    assert "bad contents" in await expect_failure(finishing)


async def check_p10_reader_stops(cluster: Cluster) -> None:
    """P-10: if the reading member stops, the writer gets an error."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    writer, _ = await open_stream(cluster, first, second)
    filling = asyncio.ensure_future(fill(writer, []))
    await cluster.settle()
    await second.peers.close()
    assert "stream" in await expect_failure(filling)


async def check_p10_writer_stops(cluster: Cluster) -> None:
    """P-10: if the writing member stops, the reader gets an error."""
    first, second = await cluster.pair()
    writer, reader = await open_stream(cluster, first, second)
    await writer.write(b"part")
    reading = asyncio.ensure_future(read_all(reader))
    await cluster.settle()
    await first.peers.close()
    assert "stream" in await expect_failure(reading)
    again = await cluster.start(1)
    again.peers.set_peer(2, second.peers.addresses())
    writer, reader = await open_stream(cluster, again, second)
    await writer.write(b"whole")
    finishing = asyncio.ensure_future(writer.finish())
    assert await asyncio.wait_for(read_all(reader), TIMEOUT_S) == [b"whole"]
    reader.accept()
    await asyncio.wait_for(finishing, TIMEOUT_S)


async def check_p10_unreachable_member(cluster: Cluster) -> None:
    """P-10: opening a stream to an unknown or unreachable member fails at once."""
    first = await cluster.start(1)
    assert "not known" in await expect_failure(first.peers.open_stream(9, b""))
    second = await cluster.start(2)
    first.peers.set_peer(2, second.peers.addresses())
    await second.peers.close()
    text = await expect_failure(first.peers.open_stream(2, b""))
    assert "cannot be reached" in text


async def check_p11_streams_of_a_removed_member(cluster: Cluster) -> None:
    """P-11: removing a member fails its streams on both ends."""
    first, second = await cluster.pair(stream_window_bytes=WINDOW)
    writer, reader = await open_stream(cluster, first, second)
    filling = asyncio.ensure_future(fill(writer, []))
    await cluster.settle()
    second.peers.remove_peer(1)
    await expect_failure(filling)
    await expect_failure(read_all(reader))


async def check_p14_stream_handler_raises(cluster: Cluster) -> None:
    """P-14: an exception in ``on_stream`` fails only that stream."""
    first, second = await cluster.pair()
    second.failing_payload = FAILING_PAYLOAD
    writer, _ = await open_stream(cluster, first, second, FAILING_PAYLOAD)
    assert "internal error" in await expect_failure(writer.finish())
    writer, reader = await open_stream(cluster, first, second)
    finishing = asyncio.ensure_future(writer.finish())
    assert await asyncio.wait_for(read_all(reader), TIMEOUT_S) == []
    reader.accept()
    await asyncio.wait_for(finishing, TIMEOUT_S)


STREAM_CHECKS: tuple[Check, ...] = (
    check_p05_bulk_does_not_delay,
    check_p09_complete_and_in_order,
    check_p09_empty_stream,
    check_p09_writer_waits,
    check_p09_accept_needs_the_end,
    check_p09_two_streams,
    check_p10_aborted,
    check_p10_rejected,
    check_p10_rejected_at_the_end,
    check_p10_reader_stops,
    check_p10_writer_stops,
    check_p10_unreachable_member,
    check_p11_streams_of_a_removed_member,
    check_p14_stream_handler_raises,
)
