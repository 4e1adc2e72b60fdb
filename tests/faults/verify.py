"""Verify the history recorded by ``Load`` once the faults are healed."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from google.protobuf.message import Message

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_sim.linearizability import check, partitions
from tests.faults.load import (
    PREFIX,
    PREFIX_END,
    TIMEOUT_S,
    WATCH,
    Change,
    Load,
    to_change,
    watch_request,
)

HASH = "/etcdserverpb.Maintenance/HashKV"
RANGE = "/etcdserverpb.KV/Range"
SETTLE_TIMEOUT_S = 60.0


async def verify_history(load: Load) -> None:
    """Stop the load and run all checks. Raises: AssertionError."""
    await load.stop()
    context = f"(seed {load.seed}, {dict(load.counts)}, failures {dict(load.failures)})"
    assert not load.unexpected, f"unexpected errors: {load.unexpected[:5]} {context}"
    response = await _call(load, load.urls[0], RANGE, rpc_pb2.RangeRequest(key=b"k"))
    revision = rpc_pb2.RangeResponse.FromString(response).header.revision
    history = await _history(load, revision)
    _check_acknowledged(load, history)
    for group in partitions(load.operations):
        verdict = check(group)
        assert verdict.linearizable, f"{verdict.text}\n{context}"
    await _check_watchers(load, history)
    await load.close()
    await _check_hashes(load, revision)


async def _call(load: Load, url: str, path: str, request: Message) -> bytes:
    """Retry a call until the member has recovered and caught up."""
    data = request.SerializeToString()
    async with asyncio.timeout(SETTLE_TIMEOUT_S):
        while True:
            try:
                async with load.open(url) as channel:
                    return await channel.unary(path, data, timeout_s=TIMEOUT_S)
            except ApiError:
                await asyncio.sleep(0.1)


async def _history(load: Load, revision: int) -> list[Change]:
    """Replay all changes through a fresh watch, at least up to the latest put."""
    url, request = load.urls[-1], rpc_pb2.RangeRequest(key=PREFIX, range_end=PREFIX_END)
    kvs = rpc_pb2.RangeResponse.FromString(await _call(load, url, RANGE, request)).kvs
    last_put = max((kv.mod_revision for kv in kvs), default=0)
    changes: list[Change] = []
    async with asyncio.timeout(SETTLE_TIMEOUT_S), load.open(url) as channel:
        stream = await channel.bidi_stream(WATCH)
        await stream.send(watch_request(1))
        while not changes or changes[-1].revision < last_put:
            message = await stream.receive()
            assert message is not None
            changes += map(to_change, rpc_pb2.WatchResponse.FromString(message).events)
        await stream.cancel()
    assert changes[-1].revision <= revision
    return changes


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
    """Check that every watcher saw every change exactly once, in order."""
    last = history[-1].revision
    async with asyncio.timeout(SETTLE_TIMEOUT_S):
        while any(watcher.last_revision < last for watcher in load.watchers):
            await load.poll()
    for watcher in load.watchers:
        seen = [change for change in watcher.changes if change.revision <= last]
        assert seen == list(history), f"watcher history differs (seed {load.seed})"


async def _check_hashes(load: Load, revision: int) -> None:
    """Check that all members have the same HashKV at the final revision."""
    hashes = {}
    for url in load.urls:
        request = rpc_pb2.HashKVRequest(revision=revision)
        response = await _call(load, url, HASH, request)
        hashes[url] = rpc_pb2.HashKVResponse.FromString(response).hash
    assert len(set(hashes.values())) == 1, f"the members differ: {hashes}"
