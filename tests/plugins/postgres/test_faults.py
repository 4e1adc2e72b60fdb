"""Members on PostgreSQL stay correct under load, while they and the database fail.

The run verifies that the history is linearizable, no acknowledged write is lost, no
write is applied twice, every watcher saw each event once, and HashKV matches.
No member may exit and no store may be marked as lost, until a real loss at the end.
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
from tempfile import mkdtemp

import pytest

from revstore_postgres.temporary import LocalServer
from tests.plugins.postgres.poolers import ROUTES, Route
from tests.plugins.postgres.proxy import DatabaseProxy, proxy_for
from tests.plugins.postgres.support import lost_marks, require_standby
from tests.support.cluster import MemberProcess
from tests.support.faults.load import Load
from tests.support.faults.nemesis import Nemesis
from tests.support.faults.verify import verify_history
from tests.support.servers.postgres import (
    PostgresCluster,
    connect,
    query,
    running_copy,
    running_server,
    wipe,
)

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(1200)]

LONG_S = 120.0
SEED = int(os.environ.get("REVSTORE_FAULT_SEED", "1"))


@dataclass
class DatabaseNemesis(Nemesis):
    """Adds wipes and database faults.

    The ``proxies`` are the stable addresses of the primary and the standby.
    """

    primary: LocalServer
    standby: LocalServer
    proxies: list[DatabaseProxy]
    route: Route
    servers: ExitStack

    @property
    def proxy(self) -> DatabaseProxy:
        return self.proxies[0]

    async def inject(self, fault) -> None:
        started_at = time.monotonic()
        await fault(self)
        print(f"{fault.__name__}: {time.monotonic() - started_at:.1f} s")  # noqa: T201
        assert len(self.cluster.running()) == len(self.cluster.members)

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
        old = self.primary
        await asyncio.to_thread(self._fail_over)
        await self.load.wait_for_successes(30)
        await self._boot_again(old)
        await self._boot_again(old, synchronous_standby_names="")

    async def _boot_again(self, old: LocalServer, **settings: object) -> None:
        """Put the old primary back at its address, and make the members reconnect."""
        await asyncio.to_thread(old.start, **settings)
        await asyncio.to_thread(self._connect_to, self.primary, old)
        if self.route.pgpool is None:
            await self.load.wait_for_successes(60)
        else:  # It may offer only the old primary.
            await self.load.wait_for_attempts(60)
        assert not lost_marks(old)
        await asyncio.to_thread(old.stop, "immediate")
        await asyncio.to_thread(self._connect_to, self.primary, self.standby)
        await self.load.wait_for_successes(30)

    def _connect_to(self, *servers: LocalServer) -> None:
        for proxy, server in zip(self.proxies, servers, strict=True):
            proxy.redirect(server)
            proxy.cut_all()
        self.route.reload()

    async def delay_standby(self) -> None:
        """Let the standby acknowledge commits that its queries do not show."""
        await asyncio.to_thread(query, self.standby, "SELECT pg_wal_replay_pause()")
        await self.load.wait_for_successes(100)
        await asyncio.to_thread(query, self.standby, "SELECT pg_wal_replay_resume()")

    async def delay_commit(self) -> None:
        stall = "SELECT FROM revstore_stores FOR UPDATE; SELECT pg_sleep(1)"
        await asyncio.to_thread(query, self.primary, stall)
        await self.load.wait_for_successes(30)

    async def clone_database(self) -> None:
        """Run members on a copy: a new one, and one in the place of a follower."""
        follower = await self.follower()
        await asyncio.to_thread(self._run_clone, follower)
        await self.restart(follower)
        await self.load.wait_for_successes(30)

    def _run_clone(self, follower: MemberProcess) -> None:
        path = Path(mkdtemp(dir=self.cluster.path))
        with (
            running_copy(self.primary) as copy,
            PostgresCluster(path, copy.url, backends=["lmdb"]) as clone,
        ):
            twin = MemberProcess(follower.name, path / "twin", "lmdb", follower.host)
            twin.data_dir.parent.mkdir()
            # The load must not reach it.
            twin.client_url = twin.tcp_url = f"tcp://{follower.host}:2377"
            clone.members["twin"] = twin
            twin.command = clone.command(twin, f"--listen-client-urls={twin.tcp_url}")
            follower.kill()
            clone.start()
            for member in clone.members.values():
                with connect(member) as client:
                    client.put(f"clone/{member.host}", "written")
                    assert client.get(f"clone/{member.host}") is not None
            assert len(clone.running()) == 2
            assert not lost_marks(copy)

    def lose_a_write(self) -> None:
        """Replace the database with an earlier copy of itself."""
        members = list(self.cluster.members.values())
        copy = self.servers.enter_context(running_copy(self.primary))
        with connect(members[0]) as client:
            client.put("acknowledged", "value")
        self._connect_to(copy, copy)
        for member in members:
            assert member.wait() == 1
            assert "has lost acknowledged writes" in member.run_log_text
        assert lost_marks(copy)

    def _fail_over(self) -> None:
        self.primary.stop("immediate")
        self.primary = self.standby
        self.primary.start()
        self.primary.promote()
        self.standby = self.servers.enter_context(running_server(self.primary))
        require_standby(self.primary)
        self.proxies.reverse()
        self._connect_to(self.primary, self.standby)


FAULTS = (
    DatabaseNemesis.lose_replies,
    DatabaseNemesis.pause_leader,
    DatabaseNemesis.wipe_leader,
    DatabaseNemesis.delay_standby,
    DatabaseNemesis.promote_standby,
    DatabaseNemesis.clone_database,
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
    DatabaseNemesis.delay_commit,
)


async def run_faults(nemesis: DatabaseNemesis, long_run: bool) -> None:
    load, faults = nemesis.load, FAULTS + LONG_FAULTS * long_run
    load.start()
    try:
        await load.wait_for_successes(50)
        deadline = time.monotonic() + LONG_S * long_run
        for fault in faults:
            await nemesis.inject(fault)
        while time.monotonic() < deadline:
            await nemesis.inject(nemesis.random.choice(faults))
        await load.wait_for_successes(50)
        await verify_history(load)
    finally:
        await load.close()


@pytest.mark.parametrize("way", ROUTES)
def test_member_and_database_faults(way: str, tmp_path: Path, long_run: bool) -> None:
    """Kills, pauses, wipes, cut connections, failovers and clones lose nothing."""
    if way != "pgbouncer-transaction" and not long_run:
        pytest.skip("needs --long")
    with ExitStack() as stack:
        primary = stack.enter_context(running_server())
        standby = stack.enter_context(running_server(primary))
        require_standby(primary)
        proxies = [stack.enter_context(proxy_for(each)) for each in (primary, standby)]
        route = Route(way, primary, [proxy.port for proxy in proxies], stack)
        flags = ["--set=postgres.snapshot_bytes=10000", "--set=postgres.timeout_s=2"]
        cluster = stack.enter_context(PostgresCluster(tmp_path, route.url, flags=flags))
        cluster.start()
        members = cluster.members.values()
        load = Load([member.tcp_url for member in members], SEED)
        nemesis = DatabaseNemesis(
            cluster, load, Random(SEED), None, primary, standby, proxies, route, stack
        )
        asyncio.run(run_faults(nemesis, long_run))
        assert cluster.running() == list(members)
        assert any("applied snapshot" in member.log_text for member in members)
        assert not lost_marks(nemesis.primary)
        with connect(cluster.leader()) as client:
            assert not client.count(prefix="clone/")
        nemesis.lose_a_write()
    # Every value is unique, so a repeated one is a write that was applied twice.
    changes = load.watchers[0].changes
    puts = {(change.revision, change.key, change.value) for change in changes}
    counts = Counter((key, value) for _, key, value in puts if value is not None)
    assert max(counts.values()) == 1, counts.most_common(3)
    print(f"seed {SEED}: {dict(load.counts)}, {len(changes)} events")  # noqa: T201
