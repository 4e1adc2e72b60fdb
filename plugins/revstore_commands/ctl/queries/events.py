"""Reads the changes between two revisions through a watch, and detects their end.

The last revision need not change a watched key, so the server has to say when the watch
has caught up. A progress notification does that, except on older releases of etcd 3.4
and 3.5, which send it at once. There, two probes do; see ``revstore_library.client.progress``.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncGenerator, Sequence
from contextlib import AsyncExitStack, aclosing, suppress

from revstore import errors
from revstore.client import AsyncClient
from revstore.client.raw import (
    PROBE_REVISION,
    TOKEN_ERRORS,
    WATCH,
    Span,
    cancel_reason,
    connection_of,
)
from revstore.errors import ApiError, CompactedError
from revstore.interfaces.channel import ChannelStream
from revstore.proto import kv_pb2, rpc_pb2
from revstore_commands.ctl.queries.readable import is_readable
from revstore_commands.ctl.queries.reading import open_stream, recover

PROGRESS_INTERVAL_S = 0.1
"""etcd drops a progress request while a watch is behind, so it is repeated."""
_QUIET_PROBES = 2

Events = Sequence[kv_pb2.Event]


async def read_events(
    client: AsyncClient, span: Span, first: int, last: int
) -> AsyncGenerator[Events, None]:
    """Yield the events of revisions ``first`` to ``last``; resumes if a member fails.

    Raises:
        CompactedError: a revision was compacted before it was read.
    """
    has_yielded = False
    try:
        async with aclosing(_read(client, span, first, last)) as blocks:
            async for events in blocks:
                has_yielded = True
                yield events
        return
    except CompactedError:
        if has_yielded or first == 1 or not await is_readable(client, span, first - 1):
            raise
    # A restore has skipped ``first``. A watch from the restored revision crosses the gap.
    async with aclosing(_read(client, span, first - 1, last)) as blocks:
        async for events in blocks:
            if later := events[bisect_left(events, first, key=_revision) :]:
                yield later


async def _read(
    client: AsyncClient, span: Span, first: int, last: int
) -> AsyncGenerator[Events, None]:
    request = rpc_pb2.WatchCreateRequest(key=span[0], range_end=span[1], fragment=True)
    # A revision may span several messages, so the position includes an event count.
    revision, delivered, failures = first, 0, 0
    while revision <= last:
        request.start_revision, skip = revision, delivered
        token = connection_of(client).caller.token
        try:
            async with aclosing(_watch(client, request, last)) as blocks:
                async for block in blocks:
                    events, skip = block[skip:], max(skip - len(block), 0)
                    if events:
                        if (newest := events[-1].kv.mod_revision) > revision:
                            revision, delivered = newest, 0
                        delivered += _count_trailing(events, revision)
                        failures = 0
                        yield events
            return
        except ApiError as error:
            failures += 1
            await recover(client, error, token, failures)


def _count_trailing(events: Events, revision: int) -> int:
    return len(events) - bisect_left(events, revision, key=_revision)


def _revision(event: kv_pb2.Event) -> int:
    return event.kv.mod_revision


async def _watch(
    client: AsyncClient, request: rpc_pb2.WatchCreateRequest, last: int
) -> AsyncGenerator[Events, None]:
    probe = rpc_pb2.WatchCreateRequest(key=request.key, start_revision=PROBE_REVISION)
    async with open_stream(client, WATCH) as stream, AsyncExitStack() as stack:
        await _create(stream, request)
        watch_id = _check(await _receive(stream)).watch_id
        await _create(stream, probe)
        quiet_probes, member_revision = 0, 0
        while True:
            response = await _receive(stream)
            if response.created and response.canceled:
                task = asyncio.create_task(_request_progress(stream))
                stack.callback(task.cancel)
            elif response.created:
                member_revision = response.header.revision
            elif response.canceled and response.watch_id != watch_id:
                quiet_probes += member_revision >= last
                if quiet_probes == _QUIET_PROBES:
                    return
                await _create(stream, probe)
            elif events := _check(response).events:
                quiet_probes, newest = 0, events[-1].kv.mod_revision
                yield events[: bisect_left(events, last + 1, key=_revision)]
                if newest > last or (newest == last and not response.fragment):
                    return
            elif response.header.revision >= last:
                return


async def _create(stream: ChannelStream, request: rpc_pb2.WatchCreateRequest) -> None:
    await stream.send(rpc_pb2.WatchRequest(create_request=request).SerializeToString())


async def _request_progress(stream: ChannelStream) -> None:
    request = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())
    with suppress(ApiError):  # The reader gets the same error.
        while True:
            await stream.send(request.SerializeToString())
            await asyncio.sleep(PROGRESS_INTERVAL_S)


async def _receive(stream: ChannelStream) -> rpc_pb2.WatchResponse:
    if (message := await stream.receive()) is None:
        raise ApiError(errors.Code.UNAVAILABLE, "the server ended the watch")
    return rpc_pb2.WatchResponse.FromString(message)


def _check(response: rpc_pb2.WatchResponse) -> rpc_pb2.WatchResponse:
    """Return the response, or raise the reason why the watch was canceled."""
    if response.compact_revision:
        raise errors.COMPACTED.fresh()
    if response.canceled:
        reason = cancel_reason(response)
        for error in (errors.PERMISSION_DENIED, *TOKEN_ERRORS):
            if error.message in reason:
                raise error.fresh()
        raise ApiError(errors.Code.UNAVAILABLE, reason)
    return response
