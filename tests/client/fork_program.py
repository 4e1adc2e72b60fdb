"""A program that forks while clients are open; ``test_lifecycle`` runs it.

``python -m tests.client.fork_program URL`` prints the outcome of each call in the
child.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable

import revstore.client
from revstore.errors import RevstoreError


def report(name: str, call: Callable[[], object]) -> None:
    """Make a call and print its outcome."""
    try:
        call()
        outcome = "returned"
    except RevstoreError as error:
        outcome = f"{type(error).__name__}: {error}"
    sys.stdout.write(f"{name}: {outcome}\n")


def main(url: str) -> None:
    """Fork while watches and leases are open, then use clients in both processes."""
    client = revstore.client.connect_sync(url, timeout_s=None)
    watcher, lease = client.watch("k"), client.lease(60, keep=True)
    loop = asyncio.new_event_loop()
    other = loop.run_until_complete(revstore.client.connect(url, timeout_s=None))
    child = os.fork()
    if not child:
        report("get", lambda: client.get("k"))
        report("put", lambda: client.put("k", "1"))
        report("range", lambda: list(client.range()))
        report("watch", lambda: client.watch("k"))
        report("next_event", watcher.next_event)
        report("revoke", lease.revoke)
        report("status", client.maintenance.status)
        report("with_options", lambda: client.with_options(timeout_s=1.0).get("k"))
        report("close", client.close)
        fresh = asyncio.new_event_loop()
        report("asyncio", lambda: fresh.run_until_complete(other.get("k")))
        report("asyncio close", lambda: fresh.run_until_complete(other.close()))
        del client, watcher, lease, other
        report("new client", lambda: revstore.client.connect_sync(url).close())
        sys.stdout.flush()
        os._exit(0)
    os.waitpid(child, 0)
    client.put("k", "2")
    assert watcher.next_event(10.0)
    client.close()
    loop.run_until_complete(other.put("k", "3"))
    loop.run_until_complete(other.close())
    loop.close()
    sys.stdout.write("parent: works\n")


if __name__ == "__main__":
    main(sys.argv[1])
