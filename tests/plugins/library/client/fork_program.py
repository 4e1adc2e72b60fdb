"""Forks while clients are open, then uses them in both processes. Argument: URL."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from contextlib import closing

import pytest

import revstore
from revstore.errors import ClosedError


def check_rejected(*calls: Callable[[], object]) -> None:
    for call in calls:
        with pytest.raises(revstore.RevstoreError, match="before a fork"):
            call()


async def watch(client):
    return await client.watch("k").started()


def main(url: str) -> None:
    client = revstore.client.connect_sync(url, timeout_s=None)
    watcher, lease = client.watch("k"), client.lease(60, keep=True)
    loop = asyncio.new_event_loop()
    async_client = loop.run_until_complete(revstore.client.connect(url, timeout_s=None))
    async_watcher = loop.run_until_complete(watch(async_client))
    status = client.maintenance.status
    closed_client = revstore.connect(url)
    closed_client.close()
    child = os.fork()
    if not child:
        with lease, closing(async_watcher):
            check_rejected(
                watcher.next_event,
                lease.revoke,
                lease.keep,
                lease.keep_alive,
                lambda: asyncio.run(async_watcher.next_event()),
            )
        client.put("child", "1", lease=lease)
        with client.watch("child") as own, client.lease(60, keep=True):
            asyncio.run(async_client.put("child", "2", lease=lease))
            assert own.next_event()
        assert status()
        assert asyncio.run(async_client.maintenance.status())
        client.close()
        for closed in client, closed_client:
            with pytest.raises(ClosedError):
                closed.with_options(timeout_s=1).get("k")
        asyncio.run(async_client.close())
        del client, watcher, lease, async_client
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    assert client.get("child").lease == lease.id
    lease.revoke()
    client.put("k", "2")
    assert loop.run_until_complete(async_watcher.next_event())
    assert watcher.next_event(10.0)
    client.close()
    loop.run_until_complete(async_client.put("k", "3"))
    loop.run_until_complete(async_client.close())
    loop.close()


if __name__ == "__main__":
    main(sys.argv[1])
