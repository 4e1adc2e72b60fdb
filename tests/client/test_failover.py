"""Tests of one client while its three real members are killed one after the other."""

from __future__ import annotations

import asyncio
import os
import signal
from pathlib import Path

import pytest

import revstore.client
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.errors import Unavailable
from tests.support.cluster import Cluster, MemberProcess

pytestmark = [pytest.mark.slow, pytest.mark.etcd]

PUTS_BETWEEN = 40
WAIT_S = 60.0


class Writer:
    """Puts each key once, and records the outcome."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.done: dict[bytes, int] = {}
        self.unknown: set[bytes] = set()
        self.next = 0

    async def put(self, count: int) -> None:
        """Continue until ``count`` more puts are acknowledged."""
        goal = len(self.done) + count
        while len(self.done) < goal:
            key = b"n/%06d" % self.next
            self.next += 1
            try:
                result = await self.client.put(key, b"v")
                self.done[key] = result.revision
            except OutcomeUnknown:
                self.unknown.add(key)
            except (revstore.ApiError, Unavailable):
                # There was no leader until the timeout, so the put was not executed.
                continue


async def read_all(
    watcher: revstore.client.AsyncWatcher, last: bytes
) -> list[tuple[bytes, int]]:
    """Return the events up to the one of the last key."""
    events: list[tuple[bytes, int]] = []
    async with asyncio.timeout(WAIT_S):
        async for event in watcher:
            events.append((event.key, event.revision))
            if event.key == last:
                return events
    raise AssertionError("the watch ended")


async def leader_of(client: AsyncClient, members: list[MemberProcess]) -> int:
    """Wait for a leader and return its index in ``members``."""
    async with asyncio.timeout(WAIT_S):
        while True:
            for index, url in enumerate(client.endpoints):
                if members[index].returncode is not None:
                    continue
                try:
                    if (await client.maintenance.status(url)).is_leader:
                        return index
                except (revstore.ApiError, Unavailable):
                    continue


async def kill_members(cluster: Cluster, scheme: str) -> None:
    """Kill the leader, then a follower, while a writer, watch and lease are active."""
    members = list(cluster.members.values())
    urls = [m.client_url if scheme == "http" else m.tcp_url for m in members]
    async with await revstore.client.connect(urls, timeout_s=WAIT_S) as client:
        writer = Writer(client)
        lease = await client.lease(10, keep=True)
        await client.put("held", "yes", lease=lease.id)
        async with client.watch(prefix="n/") as watcher:
            for kill_leader in (True, False):
                await writer.put(PUTS_BETWEEN)
                index = await leader_of(client, members)
                victim = members[index if kill_leader else (index + 1) % 3]
                victim.kill()
                await writer.put(PUTS_BETWEEN)
                assert not lease.lost
                victim.start()
            await writer.put(1)
            events = await read_all(watcher, max(writer.done))
        pair = await client.get("held")
        assert pair is not None
        assert not lease.lost
        check_events(writer, events)
        keys = {pair.key async for pair in client.range(prefix="n/")}
        assert writer.done.keys() <= keys <= writer.done.keys() | writer.unknown


def check_events(writer: Writer, events: list[tuple[bytes, int]]) -> None:
    """Check that no acknowledged put is missing and that events are unique and in
    order."""
    revision_by_key = dict(events)
    assert len(revision_by_key) == len(events), "an event was delivered twice"
    revisions = [revision for _, revision in events]
    assert revisions == sorted(set(revisions))
    assert {key: revision_by_key.get(key) for key in writer.done} == writer.done
    assert revision_by_key.keys() <= writer.done.keys() | writer.unknown


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_a_client_survives_killed_members(tmp_path: Path, scheme: str) -> None:
    """Acknowledged puts are kept, the watch gets each event once, and the lease stays
    alive."""
    with Cluster(tmp_path, ("memory", "lmdb", "rocksdb")) as cluster:
        cluster.start()
        asyncio.run(kill_members(cluster, scheme))


async def suspend_leader(cluster: Cluster) -> None:
    """Suspend the leader's process and continue without it."""
    members = list(cluster.members.values())
    urls = [member.client_url for member in members]
    async with await revstore.client.connect(urls, timeout_s=WAIT_S) as client:
        writer = Writer(client.with_options(timeout_s=2.0))
        lease = await client.lease(20, keep=True)
        async with client.watch(prefix="n/") as watcher:
            await writer.put(PUTS_BETWEEN)
            leader = members[await leader_of(client, members)]
            os.kill(leader.pid, signal.SIGSTOP)
            try:
                await writer.put(PUTS_BETWEEN)
                events = await read_all(watcher, max(writer.done))
                assert not lease.lost
                check_events(writer, events)
            finally:
                os.kill(leader.pid, signal.SIGCONT)
            await writer.put(1)
            await read_all(watcher, max(writer.done))


def test_a_client_leaves_a_suspended_leader(tmp_path: Path) -> None:
    """Connections to a suspended leader do not break, but after failed probes the watch
    and the lease move to other members."""
    with Cluster(tmp_path, ("memory", "memory", "memory")) as cluster:
        cluster.start()
        asyncio.run(suspend_leader(cluster))
