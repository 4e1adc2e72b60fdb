"""Runs a writer, watches and a lease while members randomly fail, hang and recover."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from itertools import count, product
from random import Random

import pytest

from revstore import errors
from revstore.client import AsyncClient
from revstore.errors import ApiError, Unavailable
from revstore.proto import rpc_pb2
from tests.plugins.library.client.fakes import (
    CONNECTION_LOST,
    SERVING,
    FakeCluster,
    FakeMember,
    LeaseServer,
    Reply,
    WatchServer,
    now,
)

ROUNDS = 150
LEASE_S = 20


class FaultyStore:
    def __init__(self, cluster: FakeCluster, random: Random) -> None:
        self.cluster, self.random = cluster, random
        self.watches = WatchServer(cluster, random)
        self.leases = LeaseServer(cluster, LEASE_S)
        self.hung = self.leases.hung = self.watches.hung
        for member in cluster:
            member.handlers["Put"] = partial(self.put, member)

    def put(self, member: FakeMember, body: bytes, _: object) -> Reply:
        if member in self.hung:
            return None
        chance = self.random.random()
        if chance < 0.1:
            return errors.NO_LEADER
        if chance < 0.15:
            return errors.TIMEOUT
        self.watches.write(key=rpc_pb2.PutRequest.FromString(body).key)
        return CONNECTION_LOST if chance < 0.25 else b""

    def inject_fault(self) -> None:
        member = self.random.choice(self.cluster)
        match self.random.choice(
            ["down", "hang", "break", "no leader", "heal", "heal"]
        ):
            case "down":
                member.go_down()
            case "hang":
                self.hung.add(member)
                member.health = None
            case "break":
                error = self.random.choice([CONNECTION_LOST, errors.NO_LEADER])
                member.break_streams(error)
            case "no leader":
                member.health = errors.NO_LEADER
            case _:
                self.heal(member)

    def heal(self, member: FakeMember) -> None:
        self.hung.discard(member)
        member.up, member.health = True, SERVING
        self.watches.send_events()


async def put_keys(client: AsyncClient, acknowledged: set[bytes]) -> None:
    for number in count():
        key = b"%06d" % number
        with suppress(Unavailable, ApiError):
            await client.put(key, b"v")
            acknowledged.add(key)
        await asyncio.sleep(0.05)


@pytest.mark.slow
@pytest.mark.sample(every=3)
@pytest.mark.parametrize("seed", range(12))
async def test_random_faults(cluster: FakeCluster, seed: int) -> None:
    """Puts run at most once, events arrive exactly once, and ``lost`` is accurate."""
    store = FaultyStore(cluster, Random(seed))
    acknowledged: set[bytes] = set()
    async with cluster.connect(timeout_s=5.0) as client:
        lease = await client.lease(LEASE_S, keep=True)
        watchers = [await client.watch("k", start_revision=1).started()]
        writer = asyncio.create_task(put_keys(client, acknowledged))
        for step in range(ROUNDS):
            store.inject_fault()
            await asyncio.sleep(store.random.random())
            if step == ROUNDS // 2:
                watchers.append(client.watch("k", start_revision=1))
        for member in cluster:
            store.heal(member)
        await asyncio.sleep(30)
        writer.cancel()
        history = store.watches.keys
        store.watches.random = None
        store.watches.send_events()
        for watcher, expected in product(watchers, history.items()):
            event = await watcher.next_event(60)
            assert event is not None
            assert (event.revision, event.key) == expected
        assert len(set(history.values())) == len(history), "a put was executed twice"
        assert len(acknowledged) > 20
        assert acknowledged <= set(history.values())
        assert lease.lost == (now() >= store.leases.expires_at), lease.loss
