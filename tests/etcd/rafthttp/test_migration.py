"""Live migration from etcd to revstore and back."""

from __future__ import annotations

import asyncio
from pathlib import Path

from tests.support.faults.load import Load
from tests.support.faults.verify import verify_history
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD

ETCD_STOPPED = "raft: stopped"
"""etcd's error (code UNKNOWN) for requests in flight when the member is removed."""
RESPONSES = 100
"""Number of responses to wait for between membership changes."""


async def replace(cluster: MixedCluster, load: Load, backend: str, names: str) -> None:
    """Replace the oldest members, one at a time, with members using ``backend``."""
    for name in names:
        old = cluster.members[next(iter(cluster.members))]
        member = await asyncio.to_thread(cluster.join, name, backend)
        load.urls.append(member.client_url)
        await load.wait_for_successes(RESPONSES)
        load.urls.remove(old.client_url)
        await asyncio.to_thread(cluster.leave, old)
        await load.wait_for_successes(RESPONSES)


def test_migration_and_rollback(tmp_path: Path, long_run: bool) -> None:
    """A three-member etcd cluster migrates to revstore under load, then rolls back.

    The rollback replaces one member, or all three in a long run. Every read is
    linearizable, no watcher misses an event, and all members have the same HashKV.
    """

    async def run(cluster: MixedCluster) -> None:
        load = Load([member.client_url for member in cluster.members.values()], 1)
        load.start()
        await replace(cluster, load, "lmdb", "d")
        await replace(cluster, load, "rocksdb", "e")
        await replace(cluster, load, "lmdb", "f")
        assert {m.backend for m in cluster.members.values()} == {"lmdb", "rocksdb"}
        await replace(cluster, load, ETCD, "ghi" if long_run else "g")
        load.unexpected = [
            error for error in load.unexpected if ETCD_STOPPED not in error
        ]
        await verify_history(load)

    with MixedCluster(tmp_path, (ETCD,) * 3) as cluster:
        cluster.start()
        asyncio.run(run(cluster))
