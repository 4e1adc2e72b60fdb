"""Tests for watches and leases while members fail."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

import revstore
from revstore import errors
from revstore.client import AsyncClient
from revstore.errors import Unavailable
from revstore_library.client import watch_session
from revstore_library.store.methods import WATCH
from tests.plugins.library.client.fakes import (
    CONNECTION_LOST,
    AuthServer,
    FakeCluster,
    FakeStream,
    LeaseServer,
    WatchServer,
    now,
    raises_api_error,
    wait_until,
    watch_rejection,
    watch_response,
)

BAD_TOKEN = watch_rejection(f"rpc error: desc = {errors.INVALID_AUTH_TOKEN.message}")


async def read_revisions(watcher: revstore.aio.AsyncWatcher, count: int) -> list[int]:
    return [(await anext(watcher)).revision for _ in range(count)]


async def test_watch_fails_over(cluster: FakeCluster, client: AsyncClient) -> None:
    """The watch resumes on another member without losing or repeating an event."""
    server = WatchServer(cluster)
    async with client.watch("k") as watcher:
        server.write(3)
        assert await read_revisions(watcher, 3) == [2, 3, 4]
        cluster.streams()[0].member.go_down()
        server.write(2)
        assert await read_revisions(watcher, 2) == [5, 6]
        assert watcher.revision == 6
    assert server.starts == [0, 5]


async def test_unsent_requests_are_discarded(cluster: FakeCluster) -> None:
    """If the first stream breaks right away, each watch is still created only once."""
    del cluster[1:]
    server = WatchServer(cluster)
    cluster[0].stream_error = CONNECTION_LOST
    async with cluster.connect() as client:
        watchers = [client.watch("k"), client.watch("k")]
        await wait_until(lambda: cluster[0].streams_opened)
        cluster[0].stream_error = None
        for watcher in watchers:
            await watcher.started()
        assert server.starts == [0, 0]
        server.write()
        for watcher in watchers:
            assert await read_revisions(watcher, 1) == [2]


async def test_watches_share_stream(cluster: FakeCluster, client: AsyncClient) -> None:
    """Ten watches use one stream, which is closed along with the last watch."""
    server = WatchServer(cluster)
    watchers = [await client.watch("k").started() for _ in range(10)]
    assert len(cluster.streams()) == 1
    server.write()
    for watcher in watchers:
        assert await read_revisions(watcher, 1) == [2]
        watcher.close()
        assert await watcher.next_event() is None
    await wait_until(lambda: not cluster.streams())
    async with client.watch("k") as watcher:
        server.write()
        assert await read_revisions(watcher, 1) == [3]


async def test_slow_reader(
    cluster: FakeCluster, client: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slow reader has a bounded queue, misses nothing, and does not block others."""
    monkeypatch.setattr(watch_session, "QUEUE_EVENTS_MAX", 10)
    server = WatchServer(cluster)
    async with client.watch("k") as slow, client.watch("k") as fast:
        for revision in range(2, 52):
            server.write()
            assert await read_revisions(fast, 1) == [revision]
        assert len(cast(Any, slow._feed)._watch.items) <= 12
        assert await read_revisions(slow, 50) == list(range(2, 52))


async def test_unresponsive_member(cluster: FakeCluster, client: AsyncClient) -> None:
    """Streams fail over when a member stops responding to probes."""
    server = WatchServer(cluster)
    async with client.watch("k") as watcher:
        hung = cluster.streams()[0].member
        hung.health = None
        await wait_until(lambda: cluster.streams() and not hung.streams)
        server.write()
        assert await read_revisions(watcher, 1) == [2]


async def test_compacted_watch(cluster: FakeCluster, client: AsyncClient) -> None:
    """Queued events are delivered first, then an error with the compact revision."""
    server = WatchServer(cluster)
    watcher = await client.watch("k").started()
    server.write()
    cluster.streams()[0].push(watch_response(0, canceled=True, compact_revision=40))
    assert await read_revisions(watcher, 1) == [2]
    for _ in range(2):
        with pytest.raises(revstore.WatchCanceled, match="revision 40") as caught:
            await watcher.next_event()
        assert caught.value.compact_revision == 40
    await wait_until(lambda: not cluster.streams())


async def test_rejected_watch(cluster: FakeCluster, client: AsyncClient) -> None:
    """Starting a watch that the member rejects raises the member's error."""
    cluster.serve(WATCH, lambda stream, _: stream.push(watch_rejection("denied")))
    with pytest.raises(revstore.WatchCanceled, match="denied"):
        async with client.watch("k"):
            pass
    for member in cluster:
        member.stream_error = errors.PERMISSION_DENIED
    with raises_api_error(errors.PERMISSION_DENIED):
        await client.watch("k").started()


async def test_streams_renew_rejected_tokens(cluster: FakeCluster) -> None:
    """A token is renewed whether it is rejected in a stream status or in a message."""
    server = WatchServer(cluster)
    AuthServer(cluster)

    def check_token(stream: FakeStream, body: bytes) -> None:
        if stream.metadata["token"] == "token1":
            stream.finish(errors.INVALID_AUTH_TOKEN)
        elif stream.metadata["token"] == "token2":
            stream.push(BAD_TOKEN)
        else:
            server.handle(stream, body)

    cluster.serve(WATCH, check_token)
    client = await cluster.connect(user="u", password="secret")
    async with client, client.watch("k") as watcher:
        server.write()
        assert await read_revisions(watcher, 1) == [2]
        assert cluster.streams()[0].metadata["token"] == "token3"


async def test_token_renewals_back_off(cluster: FakeCluster) -> None:
    """Repeated renewals slow down, since each one costs the server a password hash."""
    del cluster[1:]
    auth = AuthServer(cluster)
    cluster.serve(WATCH, lambda stream, _: stream.push(BAD_TOKEN))
    async with cluster.connect(user="u", password="secret") as client:
        watcher = client.watch("k")
        await asyncio.sleep(60)
        assert 10 < auth.issued < 100
        watcher.close()


async def test_watch_start_timeout(cluster: FakeCluster, client: AsyncClient) -> None:
    """Starting a watch raises Unavailable if no member creates it in time."""
    with pytest.raises(Unavailable, match="is not responding"):
        await client.watch("k").started()
    cluster.go_down()
    with pytest.raises(Unavailable, match="m0"):
        async with client.watch("k"):
            pass


async def test_lease_renewal(cluster: FakeCluster, client: AsyncClient) -> None:
    """A lease is renewed three times per TTL, and releasing it closes the stream."""
    leases = LeaseServer(cluster)
    lease = await client.lease(10, keep=True)
    await asyncio.sleep(60)
    assert not lease.lost
    assert 17 <= len(leases.renewals) <= 18
    assert len({member for _, member in leases.renewals}) == 1
    lease.release()
    await asyncio.sleep(1)
    assert not cluster.streams()
    lease.keep()
    await asyncio.sleep(0)
    lease.release()


async def test_release_while_connecting(cluster: FakeCluster) -> None:
    """If a lease is released while its stream is being opened, the stream is closed."""
    cluster.go_down()
    async with cluster.connect(wait=False) as client:
        lease = revstore.aio.AsyncLease(client._connection, 9, 10, now()).keep()
        await asyncio.sleep(0.1)
        lease.release()
        await asyncio.sleep(0.1)
        cluster[0].up = True
        await asyncio.sleep(5)
        assert cluster[0].streams_opened == 1
        assert not cluster.streams()


async def test_lease_fails_over(cluster: FakeCluster, client: AsyncClient) -> None:
    """If one member is down and another hangs, the third renews the lease in time."""
    leases = LeaseServer(cluster)
    lease = await client.lease(10, keep=True)
    await wait_until(lambda: leases.renewals)
    leases.renewals.pop()[1].go_down()
    await wait_until(lambda: leases.renewals)
    leases.hung.add(leases.renewals[-1][1])
    await asyncio.sleep(60)
    assert not lease.lost
    assert leases.renewals[-1][1] not in leases.hung


async def test_expired_lease(cluster: FakeCluster, client: AsyncClient) -> None:
    """The lease is lost as soon as a member reports that it has expired."""
    leases = LeaseServer(cluster)
    lease = await client.lease(10, keep=True)
    leases.expires_at = 0
    assert "expired or was revoked" in await lease.wait_lost()
    assert lease.lost
    assert now() < 5
    await wait_until(lambda: not cluster.streams())


async def test_lease_timeout(cluster: FakeCluster, client: AsyncClient) -> None:
    """A lease is lost exactly one TTL after its last acknowledged renewal was sent."""
    leases = LeaseServer(cluster)
    lease = await client.lease(10, keep=True)
    await wait_until(lambda: len(leases.renewals) == 2)
    cluster.go_down()
    assert "in time" in await lease.wait_lost()
    assert now() == pytest.approx(leases.renewals[1][0] + 10, abs=0.02)


async def test_keep_alive_fails_over(cluster: FakeCluster, client: AsyncClient) -> None:
    """``keep_alive`` keeps trying other members until it times out."""
    leases = LeaseServer(cluster)
    cluster[0].stream_error = cluster[1].stream_error = errors.NO_LEADER
    await asyncio.sleep(0.1)
    assert await client.keep_alive(9) == 10
    leases.expires_at = 0
    assert await client.keep_alive(9) == 0
    cluster[2].stream_error = errors.NO_LEADER
    with pytest.raises(Unavailable, match="lease 9"):
        await client.keep_alive(9)
