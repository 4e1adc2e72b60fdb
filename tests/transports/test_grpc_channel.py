"""The client side of the "grpc" transport."""

from __future__ import annotations

import asyncio

import pytest
from tests.transports.grpc_support import serving_grpc as serving

from revstore.errors import ApiError, ConfigError
from revstore.interfaces.channel import ChannelOptions
from revstore.interfaces.transport import Call, Stream, StreamHandler
from revstore_conformance.transport.clients import bidi, expect_failure, unary, until
from revstore_grpc.client import GrpcChannel, open_channel


async def test_cancellation_reaches_server() -> None:
    """Cancelling a call or stream also cancels it on the server."""
    parked: list[Call] = []
    streams: list[Stream] = []

    def open_stream(stream: Stream) -> StreamHandler:
        streams.append(stream)
        return StreamHandler()

    methods = (
        unary("/t.S/Park", lambda call, message: parked.append(call)),
        bidi("/t.S/In", open_stream),
    )
    async with (
        serving(*methods) as server,
        GrpcChannel(server.addresses()[0]) as channel,
    ):
        call = asyncio.ensure_future(channel.unary("/t.S/Park", b""))
        await until(lambda: bool(parked), "the call")
        call.cancel()
        await until(lambda: parked[0].cancelled(), "the cancellation")
        error = await expect_failure(channel.unary("/t.S/Park", b"", timeout_s=0.02))
        assert error == ApiError(4, "context deadline exceeded")
        await until(lambda: parked[1].cancelled(), "the second cancellation")
        stream = await channel.bidi_stream("/t.S/In")
        await until(lambda: bool(streams), "the stream")
        await stream.cancel()
        await stream.cancel()
        assert (await expect_failure(stream.receive())).code == 1
        await until(streams[0].cancelled, "the third cancellation")
        link = channel._link
        assert link is not None
        assert not link.unary
        assert not link.streams


@pytest.mark.parametrize("metadata", [{"bad name": "x"}, {"name": "a\nb"}])
async def test_invalid_metadata(metadata: dict[str, str]) -> None:
    """Invalid metadata fails the call, and the channel stays usable."""
    async with serving() as server, GrpcChannel(server.addresses()[0]) as channel:
        error = await expect_failure(channel.unary("/t.S/Echo", b"x", metadata))
        assert error.code == 13
        assert await channel.unary("/t.S/Echo", b"x") == b"x"


def test_bad_channel_urls() -> None:
    """An invalid URL is rejected when the channel is created."""
    for url in ("tcp://127.0.0.1:1", "http://", "unix://"):
        with pytest.raises(ConfigError, match="URL"):
            open_channel(url, ChannelOptions())
