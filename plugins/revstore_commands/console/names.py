"""Reads the first few key names of a range, as cheaply as the server allows."""

from __future__ import annotations

import asyncio

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import RANGE, Span, connection_of, make_span
from revstore.errors import ApiError, Code
from revstore.proto import rpc_pb2
from revstore_commands.ctl.queries.reading import (
    RANGE_STREAM,
    intersect,
    open_stream,
    readable_spans,
)


class NameReader:
    """A ``listing.ReadRange`` that leaves out the keys that the user may not read."""

    def __init__(self, client: AsyncClient, readable: list[Span]) -> None:
        self._client, self._readable = client, readable
        self._can_stream = True

    async def __call__(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        response = rpc_pb2.RangeResponse()
        for part in intersect(self._readable, (request.key, request.range_end)):
            if response.kvs:
                response.more = True
                break
            request.key, request.range_end = part
            response = await self._read(request)
        return response

    async def _read(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        if self._can_stream:
            try:
                return await self._read_start_of_stream(request)
            except ApiError as error:
                # The plain call fails over, renews the token, or raises the same error.
                self._can_stream = error.code != Code.UNIMPLEMENTED
        connection = connection_of(self._client)
        return await connection.caller.call(RANGE, request, connection.options)

    async def _read_start_of_stream(
        self, request: rpc_pb2.RangeRequest
    ) -> rpc_pb2.RangeResponse:
        """Cancel a stream after ``limit`` keys, so that the server counts nothing."""
        unlimited = rpc_pb2.RangeRequest()
        unlimited.CopyFrom(request)
        unlimited.limit = 0
        body, response = unlimited.SerializeToString(), rpc_pb2.RangeResponse()
        async with open_stream(self._client, RANGE_STREAM, body) as stream:
            try:
                async with asyncio.timeout(
                    connection_of(self._client).options.timeout_s
                ):
                    while (
                        not response.more
                        and (data := await stream.receive()) is not None
                    ):
                        part = rpc_pb2.RangeStreamResponse.FromString(data)
                        response.kvs.extend(part.range_response.kvs)
                        response.more = len(response.kvs) >= request.limit
            except TimeoutError:
                raise errors.DEADLINE_EXCEEDED.fresh() from None
        del response.kvs[request.limit :]
        return response


async def make_reader(client: AsyncClient, prefix: bytes) -> NameReader:
    """Return a reader for the keys under a prefix that the user may read."""
    spans = await readable_spans(client, make_span(None, prefix, None, None))
    return NameReader(client, spans)
