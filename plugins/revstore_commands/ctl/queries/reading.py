"""Reads a range of a revstore or etcd cluster at one revision, in bounded memory."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import (
    INT64_MAX,
    RANGE,
    TARGET_PAGE_BYTES,
    TOKEN_ERRORS,
    Span,
    connection_of,
    count_call,
    latest_revision_call,
    typed_error,
)
from revstore.errors import ApiError, FutureRevisionError
from revstore.interfaces.channel import ChannelStream
from revstore.proto import kv_pb2, rpc_pb2
from revstore_commands.ctl.queries.identity import own_roles
from revstore_commands.ctl.queries.readable import next_readable

OPEN_END = b"\x00"
RANGE_STREAM = "/etcdserverpb.KV/RangeStream"
STREAM_FAILURES_MAX = 10
"""Number of times in a row that a stream may break without delivering anything."""
PAGE_ROWS_MAX = 2048
"""A page is limited by rows, not by bytes, and the next values may be much larger."""
_NO_METHOD = RANGE._replace(path="/revstore.Activity/None")
"""gRPC's error says whether the service or only the method is unknown."""

Pairs = Sequence[kv_pb2.KeyValue]


async def current_revision(client: AsyncClient, span: Span) -> int:
    """Return the store's revision; requires only permission to read the span."""
    return await connection_of(client).call(latest_revision_call((span[0], b"")))


async def revision_bounds(client: AsyncClient, span: Span) -> tuple[int, int]:
    """Return the oldest readable revision and the current one."""
    current = await current_revision(client, span)
    return await next_readable(client, span, 1, current), current


async def is_etcd(client: AsyncClient) -> bool:
    """Return True if the server lacks revstore's own gRPC service."""
    connection = connection_of(client)
    try:
        await connection.caller.call(
            _NO_METHOD, rpc_pb2.RangeRequest(), connection.options
        )
    except ApiError as error:
        return "unknown method" not in error.message
    return True


async def readable_spans(client: AsyncClient, span: Span) -> list[Span]:
    """Return the parts of a range that the user may read, in key order.

    Raises:
        ApiError: PERMISSION_DENIED if there are none, or they cannot be determined.
    """
    try:
        # Permissions are checked before the revision, so no key is read.
        await connection_of(client).call(count_call(span, INT64_MAX))
    except FutureRevisionError:
        pass
    except ApiError as error:
        if error != errors.PERMISSION_DENIED:
            raise
        granted = [
            (grant.key or b"\x00", grant.end or grant.key + b"\x00")
            for role in await own_roles(client)
            for grant in await client.auth.role_permissions(role)
            if "READ" in grant.kind
        ]
        if spans := intersect(granted, span):
            return spans
        raise
    return [span]


def intersect(spans: list[Span], bounds: Span) -> list[Span]:
    """Return the union of ``spans`` within ``bounds``, as disjoint ranges."""

    def order(end: bytes) -> tuple[bool, bytes]:
        return end == OPEN_END, end

    merged: list[Span] = []
    for start, end in sorted(spans):
        start, end = max(start, bounds[0]), min(end, bounds[1], key=order)
        if order(end) <= (False, start):
            continue
        if merged and (False, start) <= order(merged[-1][1]):
            start, previous_end = merged.pop()
            end = max(end, previous_end, key=order)
        merged.append((start, end))
    return merged


async def read_pairs(
    client: AsyncClient, span: Span, revision: int
) -> AsyncGenerator[Pairs, None]:
    """Yield a range in key order, in non-empty blocks; resumes if a member fails.

    Raises:
        CompactedError: the revision was compacted, possibly after some blocks.
    """
    caller = connection_of(client).caller
    request = rpc_pb2.RangeRequest(key=span[0], range_end=span[1], revision=revision)
    read, failures = _stream, 0
    while True:
        token = caller.token
        try:
            async with aclosing(read(client, request)) as blocks:
                async for pairs in blocks:
                    if pairs:
                        request.key, failures = pairs[-1].key + b"\x00", 0
                        yield pairs
            return
        except ApiError as error:
            if read is _stream and error.code == errors.Code.UNIMPLEMENTED:
                read = _pages  # etcd before 3.7.
            else:
                failures += 1
                await recover(client, error, token, failures)


async def recover(
    client: AsyncClient, error: ApiError, token: str, failures: int
) -> None:
    """Wait until a broken stream can be reopened, or raise the error."""
    caller = connection_of(client).caller
    is_transient = error.code == errors.Code.UNAVAILABLE or error in TOKEN_ERRORS
    if failures > STREAM_FAILURES_MAX or not is_transient:
        raise typed_error(error) from None
    await caller.recover_stream("", error, token)
    await caller.back_off(failures)


async def _stream(
    client: AsyncClient, request: rpc_pb2.RangeRequest
) -> AsyncGenerator[Pairs, None]:
    async with open_stream(client, RANGE_STREAM, request.SerializeToString()) as stream:
        while (message := await stream.receive()) is not None:
            yield rpc_pb2.RangeStreamResponse.FromString(message).range_response.kvs


@asynccontextmanager
async def open_stream(
    client: AsyncClient, path: str, request: bytes | None = None
) -> AsyncIterator[ChannelStream]:
    """Open a stream of its own, so that a slow reader slows the server down."""
    caller = connection_of(client).caller
    url, stream, _ = await caller.open_stream(
        path, connection_of(client).options, request
    )
    try:
        yield stream
    except ApiError as error:
        caller.pool.report(url, error)
        raise
    finally:
        await stream.cancel()


async def _pages(
    client: AsyncClient, request: rpc_pb2.RangeRequest
) -> AsyncGenerator[Pairs, None]:
    """Yield pages of about the target size. The caller advances ``request.key``."""
    connection = connection_of(client)
    request.limit = 1
    while True:
        page = await connection.caller.call(RANGE, request, connection.options)
        yield page.kvs
        if not page.more:
            return
        fitting = len(page.kvs) * TARGET_PAGE_BYTES // page.ByteSize()
        request.limit = max(min(fitting, 2 * request.limit, PAGE_ROWS_MAX), 1)
