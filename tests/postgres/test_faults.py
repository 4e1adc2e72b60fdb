"""Members on PostgreSQL stay correct under load, while they and the database fail.

The run verifies that the history is linearizable, no acknowledged write is lost, no
write is applied twice, every watcher saw each event once, and HashKV matches.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from random import Random

import pytest

from revstore_postgres.temporary import LocalServer
from tests.faults.load import Load
from tests.faults.nemesis import Nemesis
from tests.faults.verify import verify_history
from tests.postgres.proxy import DatabaseProxy, proxy_for
from tests.postgres.support import (
    PostgresCluster,
    require_standby,
    running_server,
    wipe,
)

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(1200)]

LONG_S = 120.0
SEED = int(os.environ.get("REVSTORE_FAULT_SEED", "1"))


@dataclass
class DatabaseNemesis(Nemesis):
    """Adds wipes and database faults. ``proxy`` is the database's stable address."""

    primary: LocalServer
    standby: LocalServer
    proxy: DatabaseProxy
    servers: ExitStack

    async def wipe_leader(self) -> None:
        member = await self.leader()
        wipe(member)
        await self.load.wait_for_successes(30)
        await self.restart(member)

    async def wipe_all(self) -> None:
        members = list(self.cluster.members.values())
        for member in members:
            wipe(member)
        await self.restart(*members)
        await self.load.wait_for_successes(30)

    async def cut_connections(self) -> None:
        for _ in range(5):
            self.proxy.cut_all()
            await self.load.wait_for_successes(10)

    async def lose_replies(self) -> None:
        """Cut the leader's connection between its commit and the reply."""
        goal = self.proxy.lost_replies + 5
        while self.proxy.lost_replies < goal:
            self.proxy.lose_reply_to = b"k/"
            await self.load.wait_for_successes(10)

    async def freeze_database(self) -> None:
        self.proxy.is_frozen = True
        await self.load.wait_for_attempts(20)
        self.proxy.is_frozen = False
        await self.load.wait_for_successes(30)

    async def crash_database(self) -> None:
        await asyncio.to_thread(self.primary.stop, "immediate")
        await asyncio.to_thread(self.primary.start)
        await self.load.wait_for_successes(30)

    async def promote_standby(self) -> None:
        """Fail over at the worst time: the primary has writes that the standby lacks."""
        await asyncio.to_thread(self.standby.stop)
        await self.load.wait_for_attempts(8)
        # After a restart, queries see the commit that was waiting for the standby.
        await asyncio.to_thread(self.primary.stop, "immediate")
        await asyncio.to_thread(self.primary.start)
        await self.load.wait_for_attempts(30)
        await asyncio.to_thread(self._fail_over)
        await self.load.wait_for_successes(30)

    def _fail_over(self) -> None:
        self.primary.stop("immediate")
        self.primary = self.standby
        self.primary.start()
        self.primary.promote()
        self.standby = self.servers.enter_context(running_server(self.primary))
        require_standby(self.primary)
        self.proxy.redirect(self.primary)


FAULTS = (
    DatabaseNemesis.lose_replies,
    DatabaseNemesis.pause_leader,
    DatabaseNemesis.wipe_leader,
    DatabaseNemesis.promote_standby,
)
LONG_FAULTS = (
    DatabaseNemesis.transfer_leadership,
    DatabaseNemesis.crash_database,
    DatabaseNemesis.cut_connections,
    DatabaseNemesis.kill_leader,
    DatabaseNemesis.kill_follower,
    DatabaseNemesis.kill_all,
    DatabaseNemesis.wipe_all,
    DatabaseNemesis.freeze_database,
)


async def run_faults(nemesis: DatabaseNemesis, long_run: bool) -> None:
    load, faults = nemesis.load, FAULTS + LONG_FAULTS * long_run
    load.start()
    try:
        await load.wait_for_successes(50)
        deadline = time.monotonic() + LONG_S * long_run
        for fault in faults:
            await fault(nemesis)
        while time.monotonic() < deadline:
            await nemesis.random.choice(faults)(nemesis)
        await load.wait_for_successes(50)
        await verify_history(load)
    finally:
        await load.close()


def test_member_and_database_faults(tmp_path: Path, long_run: bool) -> None:
    """Kills, pauses, wipes, cut connections, a crash and a failover lose nothing."""
    with ExitStack() as stack:
        primary = stack.enter_context(running_server())
        standby = stack.enter_context(running_server(primary))
        require_standby(primary)
        proxy = stack.enter_context(proxy_for(primary))
        flags = ["--set=postgres.snapshot_bytes=10000", "--set=postgres.timeout_s=2"]
        cluster = stack.enter_context(PostgresCluster(tmp_path, proxy.url, flags=flags))
        cluster.start()
        members = cluster.members.values()
        load = Load([member.tcp_url for member in members], SEED)
        nemesis = DatabaseNemesis(
            cluster, load, Random(SEED), None, primary, standby, proxy, stack
        )
        asyncio.run(run_faults(nemesis, long_run))
        assert cluster.running() == list(members)
        assert any("applied snapshot" in member.log_text for member in members)
    # Every value is unique, so a repeated one is a write that was applied twice.
    changes = load.watchers[0].changes
    puts = {(change.revision, change.key, change.value) for change in changes}
    counts = Counter((key, value) for _, key, value in puts if value is not None)
    assert max(counts.values()) == 1, counts.most_common(3)
    print(f"seed {SEED}: {dict(load.counts)}, {len(changes)} events")  # noqa: T201
