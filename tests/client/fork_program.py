"""Forks while clients are open, then uses them in both processes. Argument: URL."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from functools import partial

import pytest

import revstore


def check_rejected(*calls: Callable[[], object]) -> None:
    for call in calls:
        with pytest.raises(revstore.RevstoreError, match="before a fork"):
            call()


def main(url: str) -> None:
    client = revstore.client.connect_sync(url, timeout_s=None)
    watcher, lease = client.watch("k"), client.lease(60, keep=True)
    loop = asyncio.new_event_loop()
    async_client = loop.run_until_complete(revstore.client.connect(url, timeout_s=None))
    child = os.fork()
    if not child:
        child_loop = asyncio.new_event_loop()
        check_rejected(
            partial(client.get, "k"),
            partial(client.put, "k", "1"),
            client.range,
            client.watch,
            watcher.next_event,
            lease.revoke,
            client.maintenance.status,
            partial(client.with_options(timeout_s=1.0).get, "k"),
            partial(child_loop.run_until_complete, async_client.get("k")),
        )
        client.close()
        child_loop.run_until_complete(async_client.close())
        del client, watcher, lease, async_client
        revstore.connect(url).close()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    client.put("k", "2")
    assert watcher.next_event(10.0)
    client.close()
    loop.run_until_complete(async_client.put("k", "3"))
    loop.run_until_complete(async_client.close())
    loop.close()


if __name__ == "__main__":
    main(sys.argv[1])
