"""Verify the history recorded by ``Load`` once the faults are healed."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from revstore.errors import ApiError
from revstore.interfaces.channel import Channel
from revstore.proto import rpc_pb2
from revstore_sim.linearizability import check, partitions
from tests.faults.load import (
    PREFIX,
    PREFIX_END,
    TIMEOUT_S,
    WATCH,
    Change,
    Load,
    change_of,
)

HASH = "/etcdserverpb.Maintenance/HashKV"
RANGE = "/etcdserverpb.KV/Range"
SETTLE_TIMEOUT_S = 60.0


async def verify_history(load: Load) -> None:
    """Stop the load and run all checks. Raises: AssertionError."""
    await load.stop()
    replay = f"(seed {load.seed}, {dict(load.figures)}, failures {dict(load.failures)})"
    assert not load.dishonest, f"unexpected errors: {load.dishonest[:5]} {replay}"
    revision = await _revision(load)
    history = await _history(load, revision)
    _check_acknowledged(load, history)
    for group in partitions(load.operations):
        verdict = check(group)
        assert verdict.linearizable, f"{verdict.text}\n{replay}"
    await _check_watchers(load, history)
    await load.close()
    await _check_hashes(load, revision)


async def _revision(load: Load) -> int:
    """Return the final revision, after the writers have stopped."""
    request = rpc_pb2.RangeRequest(key=b"k")
    async with asyncio.timeout(SETTLE_TIMEOUT_S):
        while True:
            channel = load.open(load.urls[0])
            try:
                response = await channel.unary(
                    RANGE, request.SerializeToString(), timeout_s=TIMEOUT_S
                )
                return rpc_pb2.RangeResponse.FromString(response).header.revision
            except ApiError:
                await asyncio.sleep(0.1)
            finally:
                await channel.close()


async def _history(load: Load, revision: int) -> list[Change]:
    """All changes, from a fresh watch at one member."""
    channel = load.open(load.urls[-1])
    changes: list[Change] = []
    try:
        async with asyncio.timeout(SETTLE_TIMEOUT_S):
            stream = await channel.bidi_stream(WATCH)
            create = rpc_pb2.WatchCreateRequest(
                key=PREFIX, range_end=PREFIX_END, start_revision=1
            )
            request = rpc_pb2.WatchRequest(create_request=create)
            await stream.send(request.SerializeToString())
            last = await _last_change(channel)
            while not changes or changes[-1].revision < last:
                message = await stream.receive()
                assert message is not None
                response = rpc_pb2.WatchResponse.FromString(message)
                changes += [change_of(event) for event in response.events]
            await stream.cancel()
    finally:
        await channel.close()
    assert changes[-1].revision <= revision
    return changes


async def _last_change(channel: Channel) -> int:
    """Revision of the newest put below the prefix; deletes may be newer."""
    request = rpc_pb2.RangeRequest(
        key=PREFIX,
        range_end=PREFIX_END,
        sort_order=rpc_pb2.RangeRequest.DESCEND,
        sort_target=rpc_pb2.RangeRequest.MOD,
        limit=1,
    )
    response = await channel.unary(RANGE, request.SerializeToString(), timeout_s=10.0)
    kvs = rpc_pb2.RangeResponse.FromString(response).kvs
    return kvs[0].mod_revision if kvs else 0


def _check_acknowledged(load: Load, history: Sequence[Change]) -> None:
    """Check that every acknowledged put is in the history at its revision."""
    values = {(change.revision, change.key): change.value for change in history}
    newest = history[-1].revision
    for operation in load.operations:
        if not operation.known or not operation.writes():
            continue
        branch = operation.then if operation.succeeded else operation.otherwise
        for action in branch:
            if action.kind == "put" and operation.revision <= newest:
                value = values.get((operation.revision, action.key))
                assert value == action.value, f"lost: {operation.text()}"


async def _check_watchers(load: Load, history: Sequence[Change]) -> None:
    """Every watcher has seen everything, in order, once."""
    last = history[-1].revision
    async with asyncio.timeout(SETTLE_TIMEOUT_S):
        while any(watcher.seen_to < last for watcher in load.watchers):
            await load.look()
    for watcher in load.watchers:
        seen = [change for change in watcher.changes if change.revision <= last]
        assert seen == list(history), (
            f"a watcher saw a different history (seed {load.seed})"
        )


async def _check_hashes(load: Load, revision: int) -> None:
    """HashKV is equal on all members at the last revision."""
    hashes = {}
    request = rpc_pb2.HashKVRequest(revision=revision).SerializeToString()
    async with asyncio.timeout(SETTLE_TIMEOUT_S):
        for url in load.urls:
            while url not in hashes:
                channel = load.open(url)
                try:
                    response = await channel.unary(HASH, request, timeout_s=TIMEOUT_S)
                    hashes[url] = rpc_pb2.HashKVResponse.FromString(response).hash
                except ApiError:
                    # The member has not applied that revision yet.
                    await asyncio.sleep(0.1)
                finally:
                    await channel.close()
    assert len(set(hashes.values())) == 1, f"the members differ: {hashes}"
