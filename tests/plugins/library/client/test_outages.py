"""The client's log, its leases and its waiters during an outage."""

import asyncio
import logging
from unittest.mock import patch

import pytest

import revstore.aio
from revstore import errors
from revstore.proto import rpc_pb2
from revstore.recipes import AsyncLock
from revstore_library.client.claim_watch import FIRST_CHECK_S, RETRY_S
from revstore_library.store.methods import WATCH
from tests.plugins.library.client.fakes import (
    SERVING,
    LeaseServer,
    encode,
    now,
    watch_rejection,
)
from tests.support.cluster import free_host
from tests.support.server import start_server


async def test_each_change_is_logged_once(cluster, caplog):
    """One member's failure is no outage, and neither is closing the client."""
    caplog.set_level(logging.INFO, "revstore.client")

    async def lines(level):
        await asyncio.sleep(100)
        records = caplog.records.copy()
        caplog.clear()
        return [record.message for record in records if record.levelno >= level]

    LeaseServer(cluster)
    async with cluster.connect() as client:
        await client.lease(10, keep=True)
        assert await lines(logging.INFO) == []
        cluster[0].go_down()
        assert await lines(logging.INFO) == ["lost the connection to fake://m0:1"]
        cluster[1].health = cluster[2].health = errors.NO_LEADER
        (line,) = await lines(logging.WARNING)
        assert "no endpoint has a leader" in line
        cluster.go_down()
        outage, lease = await lines(logging.WARNING)
        assert "no endpoint can be reached (fake://m0:1: " in outage
        assert lease == "lost the lease 9: no member responded in time"
        cluster[1].up, cluster[1].health = True, SERVING
        assert await lines(logging.WARNING) == [
            "the outage is over: fake://m1:1 serves again"
        ]
        LeaseServer(cluster)
        await client.lease(10, keep=True)
    assert await lines(logging.INFO) == []


async def test_a_lease_is_lost_before_the_renewer_has_run(cluster, client):
    """The program was paused, or has blocked its event loop."""
    LeaseServer(cluster)
    lease = await client.lease(10, keep=True)
    renewer = client._connection.owner.resources.renewer
    with patch.object(renewer, "clock", return_value=now() + 10):
        assert lease.lost


async def test_a_released_lease_counts_from_its_last_renewal(cluster, client):
    """It can be kept again until then."""
    LeaseServer(cluster)
    lease = await client.lease(10, keep=True)
    for pause_s, is_lost in ((5, False), (10, True)):
        await asyncio.sleep(60)
        lease.release()
        await asyncio.sleep(pause_s)
        assert lease.lost == is_lost
        lease.keep()


async def test_a_key_that_cannot_be_watched_is_read(cluster, client):
    """A short claim costs no request, and a failed read is no loss."""
    LeaseServer(cluster)
    cluster.serve(WATCH, lambda stream, _: stream.push(watch_rejection("too many")))
    cluster.respond("Range", encode(rpc_pb2.RangeResponse(kvs=[{"lease": 9}]), 7))
    lease = await client.lease(10, keep=True)
    lease._guard(b"k")
    await asyncio.sleep(FIRST_CHECK_S / 2)
    assert not any(cluster.call_counts("Range"))
    await asyncio.sleep(10 * RETRY_S)
    assert sum(cluster.call_counts("Range")) == 10
    cluster.respond("Range", errors.TOO_MANY_REQUESTS)
    assert await lease.wait_lost(60) == ""
    cluster.respond("Range", encode(rpc_pb2.RangeResponse(), 8))
    assert await lease.wait_lost(2 * RETRY_S) == "its key was deleted"


@pytest.mark.slow
async def test_a_waiter_outlasts_an_outage(tmp_path):
    """Its lease is lost meanwhile, and its attempts to enter again time out."""
    url = f"http://{free_host()}:2379"
    with start_server("lmdb", tmp_path / "data", listen_client_urls=url) as server:
        async with revstore.aio.connect(url, timeout_s=60) as store:
            held = await AsyncLock(store, "job", ttl_s=600).take()
            impatient = store.with_options(timeout_s=2)
            async with store.watch(prefix="job/") as watcher:
                waiting = asyncio.create_task(
                    AsyncLock(impatient, "job", ttl_s=2).take()
                )
                first = await watcher.next_event()
                await impatient.count()
            failed, call = asyncio.Event(), impatient._connection.call

            async def note_failure(request):
                try:
                    return await call(request)
                except revstore.RevstoreError:
                    failed.set()
                    raise

            impatient._connection.call = note_failure
            server.kill()
            await failed.wait()
            await asyncio.to_thread(server.start)
            await held.release()
            async with await waiting as second:
                assert second.fence > first.revision
