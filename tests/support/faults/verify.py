"""Verify the history recorded by ``Load`` once the faults are healed."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from google.protobuf.message import Message

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_sim.linearizability import check, partitions
from tests.support.faults.load import (
    PREFIX,
    TIMEOUT_S,
    WATCH,
    Change,
    Load,
    to_change,
    watch_request,
)

HASH = "/etcdserverpb.Maintenance/HashKV"
PUT = "/etcdserverpb.KV/Put"
SETTLE_TIMEOUT_S = 60.0


async def verify_history(load: Load) -> None:
    """Stop the load and run all checks. Raises: AssertionError."""
    await load.stop()
    context = f"(seed {load.seed}, {dict(load.counts)}, failures {dict(load.failures)})"
    assert not load.unexpected, f"unexpected errors: {load.unexpected[:5]} {context}"
    # A final put marks the end of the history, so that a lost tail shows too.
    end = rpc_pb2.PutRequest(key=PREFIX + b"end")
    response = await _call(load, load.urls[0], PUT, end)
    revision = rpc_pb2.PutResponse.FromString(response).header.revision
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
    """Replay all changes through a fresh watch, up to the put at ``revision``."""
    url = load.urls[-1]
    changes: list[Change] = []
    async with asyncio.timeout(SETTLE_TIMEOUT_S), load.open(url) as channel:
        stream = await channel.bidi_stream(WATCH)
        await stream.send(watch_request(1))
        while not changes or changes[-1].revision < revision:
            message = await stream.receive()
            assert message is not None
            changes += map(to_change, rpc_pb2.WatchResponse.FromString(message).events)
        await stream.cancel()
    return [change for change in changes if change.revision <= revision]


def _check_acknowledged(load: Load, history: Sequence[Change]) -> None:
    """Check that every acknowledged put is in the history at its revision."""
    values = {(change.revision, change.key): change.value for change in history}
    checked = 0
    for operation in load.operations:
        if not operation.known or not operation.writes():
            continue
        branch = operation.then if operation.succeeded else operation.otherwise
        for action in branch:
            if action.kind == "put":
                value = values.get((operation.revision, action.key))
                assert value == action.value, f"lost: {operation.text()}"
                checked += 1
    assert checked, "no put was acknowledged"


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
