"""Tests for client failover in a real three-member cluster."""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

import revstore.client
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.errors import Unavailable
from tests.support.cluster import Cluster, MemberProcess

pytestmark = [pytest.mark.slow, pytest.mark.etcd]

PUTS_PER_PHASE = 40
WAIT_S = 60.0


class Writer:
    """Puts each key once, and records the outcome."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.acked: dict[bytes, int] = {}
        self.unknown: set[bytes] = set()
        self._numbers = count()

    async def put(self, puts: int = PUTS_PER_PHASE) -> None:
        goal = len(self.acked) + puts
        while len(self.acked) < goal:
            key = b"n/%06d" % next(self._numbers)
            try:
                self.acked[key] = (await self.client.put(key, b"v")).revision
            except OutcomeUnknown:
                self.unknown.add(key)
            except (revstore.ApiError, Unavailable):
                continue  # No leader was found in time, so the put never ran.

    async def read_events(self, watcher: revstore.aio.AsyncWatcher) -> dict[bytes, int]:
        """Read up to the last acknowledged put, checking order and uniqueness."""
        events: dict[bytes, int] = {}
        while max(self.acked) not in events:
            event = await watcher.next_event(WAIT_S)
            assert event is not None
            assert event.key not in events
            assert event.key in self.acked or event.key in self.unknown
            assert event.revision > max(events.values(), default=0)
            events[event.key] = event.revision
        return events


async def find_leader(client: AsyncClient, members: list[MemberProcess]) -> int:
    """Wait for a leader and return its index in ``members``."""
    async with asyncio.timeout(WAIT_S):
        while True:
            for index, url in enumerate(client.endpoints):
                if members[index].returncode is not None:
                    continue
                with suppress(revstore.ApiError, Unavailable):
                    if (await client.maintenance.status(url)).is_leader:
                        return index


async def kill_members(members: list[MemberProcess], scheme: str) -> None:
    urls = [m.client_url if scheme == "http" else m.tcp_url for m in members]
    async with revstore.client.connect(urls, timeout_s=WAIT_S) as client:
        writer = Writer(client)
        lease = await client.lease(10, keep=True)
        await client.put("held", "yes", lease=lease.id)
        async with client.watch(prefix="n/") as watcher:
            for kill_leader in (True, False):
                await writer.put()
                index = await find_leader(client, members)
                victim = members[index if kill_leader else (index + 1) % 3]
                victim.kill()
                await writer.put()
                assert not lease.lost
                victim.start()
            await writer.put(1)
            assert writer.acked.items() <= (await writer.read_events(watcher)).items()
        assert await client.get("held") is not None
        assert not lease.lost
        keys = {pair.key async for pair in client.range(prefix="n/")}
        assert writer.acked.keys() <= keys <= writer.acked.keys() | writer.unknown


@pytest.mark.sample("http")
@pytest.mark.parametrize("scheme", ["http", "tcp"])
async def test_killed_members(tmp_path: Path, scheme: str) -> None:
    """Puts, a watch and a lease all survive killing the leader and then a follower."""
    with Cluster(tmp_path, ("memory", "lmdb", "rocksdb")) as cluster:
        cluster.start()
        await kill_members(list(cluster.members.values()), scheme)


async def suspend_leader(members: list[MemberProcess]) -> None:
    urls = [member.client_url for member in members]
    async with revstore.client.connect(urls, timeout_s=WAIT_S) as client:
        writer = Writer(client.with_options(timeout_s=2.0))
        lease = await client.lease(20, keep=True)
        async with client.watch(prefix="n/") as watcher:
            await writer.put()
            leader = members[await find_leader(client, members)]
            os.kill(leader.pid, signal.SIGSTOP)
            try:
                await writer.put()
                events = await writer.read_events(watcher)
                assert writer.acked.items() <= events.items()
                assert not lease.lost
            finally:
                os.kill(leader.pid, signal.SIGCONT)
            await writer.put(1)
            await writer.read_events(watcher)


async def test_suspended_leader(tmp_path: Path) -> None:
    """The watch and lease fail over when probes fail, even if no connection breaks."""
    with Cluster(tmp_path, ("memory", "memory", "memory")) as cluster:
        cluster.start()
        await suspend_leader(list(cluster.members.values()))
