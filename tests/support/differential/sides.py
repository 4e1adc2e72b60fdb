"""A client for either server in a differential run."""

from __future__ import annotations

import asyncio
from typing import Any

from google.protobuf.message import Message

from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc
from revstore_grpcio.client import GrpcioClient
from tests.support.differential.ops import UNARY
from tests.support.differential.recorder import WatchRecorder
from tests.support.etcd import EtcdProcess
from tests.support.server import ServerProcess

TIMEOUT_S = 60.0
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
NO_RESPONSE_CODES = {4, 14}
"""DEADLINE_EXCEEDED and UNAVAILABLE: the server may not have responded."""


class Side:
    """A server, its connection, and its watch streams."""

    def __init__(self, process: EtcdProcess | ServerProcess) -> None:
        self.process = process
        self.name = "etcd" if isinstance(process, EtcdProcess) else "revstore"
        self.client = GrpcioClient(process.url)
        self.streams: dict[int, WatchRecorder] = {}

    async def close(self) -> None:
        """Close the watch streams and the connection."""
        for number in list(self.streams):
            await self.close_watch(number)
        await self.client.close()

    async def restart(self, *, kill: bool) -> None:
        """Restart the server and reconnect."""
        await self.close()
        await asyncio.to_thread(self.process.restart, kill=kill)
        self.client = GrpcioClient(self.process.url)

    async def call(self, name: str, request: Message) -> Any:
        """Return a unary call's response or error. Raises: ConnectionError."""
        path, _, response = UNARY[name]
        try:
            raw = await self.client.unary(
                path, request.SerializeToString(), timeout_s=TIMEOUT_S
            )
        except ApiError as error:
            if error.code in NO_RESPONSE_CODES:
                log = self.process.log_text[-3000:]
                raise ConnectionError(f"{path}: {error}\n{log}") from error
            return error
        return response.FromString(raw)

    async def watch(self, stream: int) -> WatchRecorder:
        """Return the given watch stream, opening it on first use."""
        if stream not in self.streams:
            self.streams[stream] = await WatchRecorder.open(self.client, self.name)
        return self.streams[stream]

    async def close_watch(self, stream: int) -> None:
        if stream in self.streams:
            await self.streams.pop(stream).close()

    async def keep_alive(self, leases: tuple[int, ...]) -> list[Any]:
        """Renew the leases on one stream and return the responses."""
        stream = await self.client.bidi_stream(KEEP_ALIVE)
        responses = []
        for lease in leases:
            request = rpc.LeaseKeepAliveRequest(ID=lease)
            await stream.send(request.SerializeToString())
            async with asyncio.timeout(TIMEOUT_S):
                message = await stream.receive()
            assert message is not None, "the keep-alive stream ended early"
            responses.append(rpc.LeaseKeepAliveResponse.FromString(message))
        await stream.half_close()
        async with asyncio.timeout(TIMEOUT_S):
            assert await stream.receive() is None, "unexpected extra response"
        return responses

    async def range_stream(self, request: Message) -> Message | ApiError:
        """Call RangeStream and merge its responses."""
        stream = await self.client.server_stream(
            RANGE_STREAM, request.SerializeToString()
        )
        merged = rpc.RangeResponse()
        try:
            async with asyncio.timeout(TIMEOUT_S):
                while (message := await stream.receive()) is not None:
                    part = rpc.RangeStreamResponse.FromString(message)
                    merged.MergeFrom(part.range_response)
        except ApiError as error:
            return error
        return merged
