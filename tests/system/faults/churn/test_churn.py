"""Memory, descriptors, threads and disk space level off while clients come and go.

The caches, log segments and token lifetime are small, so that they reach their bounds
during the warm-up or soon after. A member is measured at rest, and gets time to free
what has expired. The seed chooses the operations, but not how they interleave.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from revstore.plugin.manager import PluginManager
from revstore_member.replica.serving.headers import WATCH_HEADERS_MAX
from revstore_member.state.auth.tokens import _Token
from tests.support.cluster import Cluster
from tests.support.tls.certificates import make_identity
from tests.system.faults.churn import probe
from tests.system.faults.churn.clients import KEYS, TLS_PORT, VALUE_BYTES, Client
from tests.system.faults.churn.usage import Usage, measure, read_metrics

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

SEED = int(os.environ.get("REVSTORE_FAULT_SEED", "1"))
KIB, MIB = 2**10, 2**20
SEGMENT_BYTES = 256 * KIB
SNAPSHOT_COUNT, CATCH_UP_ENTRIES = 200, 100
FLAGS = (
    "--election-timeout=2000",
    "--bcrypt-cost=4",
    "--auth-token-ttl=2",
    "--backend-batch-interval=200ms",
    "--watch-progress-notify-interval=1s",
    f"--snapshot-count={SNAPSHOT_COUNT}",
    f"--snapshot-catchup-entries={CATCH_UP_ENTRIES}",
    f"--set=segment.segment_bytes={SEGMENT_BYTES}",
    f"--set=segment.tail_bytes_max={8 * KIB}",
)
ROCKSDB_FLAGS = (
    f"--set=rocksdb.write_buffer_bytes={MIB}",
    f"--set=rocksdb.block_cache_bytes={MIB}",
)

WARM_UP, ROUND, LONG_ROUNDS = 50, 200, 30
"""Operations for each client before the baseline and in a round; rounds in a long run."""
SETTLE_ATTEMPTS = 60
TOKEN, TOKENS_AT_REST = f"{_Token.__module__}.{_Token.__qualname__}", 20

LIMITS = {
    "keys": KEYS,
    "leases": 0,
    "watchers": 0,
    "watch streams": 2,  # The lasting ones.
    # The log is purged in whole segments, and the next segment is preallocated. A value
    # makes an entry large, but fewer than half of the entries have one.
    "log bytes": (SNAPSHOT_COUNT + CATCH_UP_ENTRIES) * VALUE_BYTES + 3 * SEGMENT_BYTES,
    # For RocksDB: the logs of two write buffers, four new tables, and the merged data.
    "backend bytes": 8 * MIB,
}
"""Upper bounds for a member at rest."""
GROWTH = {
    # Bounded caches, such as a connection's canceled streams, fill up with about 5,000.
    # A cached watch header has three: its revision, its bytes and its place in the order.
    "allocations": 8000 + 3 * WATCH_HEADERS_MAX,
    "memory bytes": 24 * MIB,
    "sockets": 4,  # A peer may have been reconnecting.
    "descriptors": 8,  # Log segments and RocksDB's tables.
    "threads": 2,  # Pools start their threads on demand.
    "used page bytes": 256 * KIB,
    "other bytes": KIB,
}
"""Allowed growth over the baseline. It does not depend on the length of the run."""
OBJECTS_GROWTH = 100
"""The same for each of revstore's classes. A timer queue may hold 64 dead entries, and
two more for each live one."""


@asynccontextmanager
async def running_clients(path: Path) -> AsyncIterator[list[Client]]:
    """Start three members, and yield two clients for each."""
    ca, plugins = make_identity(path, ca=True), PluginManager()
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(Cluster(path, flags=FLAGS))
        for member in cluster.members.values():
            cert, key = ca.issue(member.host).pair
            secure_url = f"https://{member.host}:{TLS_PORT}"
            _, *arguments = cluster.command(
                member,
                f"--listen-client-urls={member.client_url},{member.tcp_url},{secure_url}",
                f"--cert-file={cert}",
                f"--key-file={key}",
                *(ROCKSDB_FLAGS if member.backend == "rocksdb" else ()),
            )
            member.command = [sys.executable, probe.__file__, member.host, *arguments]
        cluster.start()
        members = 2 * list(cluster.members.values())
        clients = [Client(m, ca, plugins, f"{SEED}/{n}") for n, m in enumerate(members)]
        for client in clients:
            await stack.enter_async_context(client.channel)
        await clients[0].set_up()
        await asyncio.gather(*(client.revision() for client in clients))
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(client.keep_token()) for client in clients]
            yield clients
            for task in tasks:
                task.cancel()


def find_excess(usage: Usage, baseline: Usage) -> list[str]:
    """Describe each amount that is over its bound."""
    excess = []
    for name, amount in usage.amounts.items():
        bound = (
            baseline.amounts[name] + GROWTH[name] if name in GROWTH else LIMITS[name]
        )
        if amount > bound:
            excess.append(f"{name}: {amount} > {bound}")
    grown = usage.types - baseline.types
    excess += [
        f"{name}: {count} more"
        for name, count in grown.items()
        if name.startswith("revstore") and count > OBJECTS_GROWTH
    ]
    return excess and [*excess, f"most grown: {grown.most_common(5)}"]


async def settle(
    clients: list[Client], find: Callable[[str, Usage], list[str]]
) -> dict[str, Usage]:
    """Return the members' usage once ``find`` has no complaint about any of them."""
    members = {client.member.name: client.member for client in clients}
    for _ in range(SETTLE_ATTEMPTS):
        # A login frees the expired tokens, and a compaction the expired leases' keys.
        await clients[0].token()
        await clients[0].compact()
        await asyncio.sleep(0.5)
        usages = {n: await asyncio.to_thread(measure, m) for n, m in members.items()}
        excess = {name: find(name, usage) for name, usage in usages.items()}
        if not any(excess.values()):
            break
    for name, usage in usages.items():
        print(name, usage.amounts)  # noqa: T201
    assert not any(excess.values()), f"{excess} (REVSTORE_FAULT_SEED={SEED})"
    return usages


def find_unexpired(_name: str, usage: Usage) -> list[str]:
    """Describe the leases and tokens that would inflate a baseline."""
    excess = find_excess(usage, baseline=usage)
    if (tokens := usage.types[TOKEN]) > TOKENS_AT_REST:
        excess.append(f"{TOKEN}: {tokens} > {TOKENS_AT_REST}")
    return excess


@pytest.mark.long
async def test_usage_levels_off(tmp_path: Path, long_run: bool) -> None:
    """After each round, every member returns to what it held after the warm-up."""
    print(f"REVSTORE_FAULT_SEED={SEED}")  # noqa: T201
    async with running_clients(tmp_path) as clients:
        await asyncio.gather(*(client.run(WARM_UP) for client in clients))
        for client in clients:  # The first request for metrics imports modules.
            await asyncio.to_thread(read_metrics, client.member)
        baseline = await settle(clients, find_unexpired)
        for _ in range(LONG_ROUNDS if long_run else 1):
            await asyncio.gather(*(client.run(ROUND) for client in clients))
            await settle(
                clients, lambda name, usage: find_excess(usage, baseline[name])
            )
        metrics = [read_metrics(client.member) for client in clients[:3]]
    assert sum(m["etcd_debugging_server_lease_expired_total"] for m in metrics) > 0
