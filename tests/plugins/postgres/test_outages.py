"""Members ride out a database that is away, and stop for one that has lost writes."""

from __future__ import annotations

import time
from contextlib import suppress
from pathlib import Path

import pytest

from revstore.errors import ApiError, Code
from revstore_postgres.temporary import LocalServer
from tests.plugins.postgres.proxy import proxy_for
from tests.plugins.postgres.support import failover_url
from tests.support.cluster import MemberProcess
from tests.support.process import wait_for
from tests.support.servers.postgres import (
    PostgresCluster,
    connect,
    query,
    running_server,
)

pytestmark = pytest.mark.slow

LOST = "has lost acknowledged writes"


def has_leader(member: MemberProcess) -> bool:
    with connect(member) as client:
        return bool(client.maintenance.status().leader)


def test_outage(tmp_path: Path, database: LocalServer, store_name: str) -> None:
    """Writes fail, serializable reads work, and a lease outlives its TTL."""
    with (
        proxy_for(database) as proxy,
        PostgresCluster(tmp_path, proxy.url, store_name, ["lmdb"]) as cluster,
    ):
        member = cluster.run(cluster.members["a"])
        with connect(member) as client:
            lease = client.lease(4)
            client.put("key", "value", lease=lease)
            proxy.is_frozen = True
            expired_at = time.monotonic() + 4.5
            wait_for(lambda: not has_leader(member), "the leader to step down")
            with pytest.raises(ApiError) as error:
                client.with_options(timeout_s=0.5).put("other", "value")
            assert error.value.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
            local = client.with_options(serializable=True)
            assert local.get("key").value == b"value"
            wait_for(lambda: time.monotonic() > expired_at, "the TTL to pass")
            proxy.cut_all()
            proxy.is_frozen = False
            assert client.keep_alive(lease) == 4
            assert client.get("key").value == b"value"
        proxy.is_frozen = True
        assert member.stop() == 0


def test_asynchronous_failover(tmp_path: Path) -> None:
    """After a lossy failover no member serves, until one's directory refills a store."""
    with (
        running_server() as primary,
        running_server(primary) as standby,
        PostgresCluster(tmp_path, failover_url(primary, standby)) as cluster,
    ):
        witness, stale, empty = cluster.members.values()
        cluster.run(stale)
        assert stale.stop() == 0
        cluster.run(witness)
        replicated = "SELECT 1 FROM revstore_stores WHERE last_index > 3"

        def has_caught_up() -> bool:
            with suppress(Exception):
                return bool(query(standby, replicated))
            return False

        wait_for(has_caught_up, "replication")
        standby.stop()
        with connect(witness) as client:
            client.put("acknowledged", "value")
            expected = client.hash_kv()
        primary.stop("immediate")
        standby.start()
        standby.promote()

        assert witness.wait() == 1
        assert LOST in witness.run_log_text
        assert LOST in cluster.refusal(stale)
        assert LOST in cluster.refusal(empty)

        rescued = "--set=postgres.store=rescued"
        cluster.run(witness, rescued, "--force-new-cluster")
        with connect(cluster.run(stale, rescued)) as client:
            assert client.hash_kv() == expected


@pytest.mark.usefixtures("long_only")
def test_corrupt_batch(
    cluster: PostgresCluster, database: LocalServer, store_name: str
) -> None:
    """A member stops at a corrupt row instead of applying it, and the others go on."""
    healthy, newcomer, _ = cluster.members.values()
    with connect(cluster.run(healthy)) as client:
        client.put("key", "value")
        query(
            database,
            """UPDATE revstore_log SET data = set_byte(data, length(data) / 2, 33)
            WHERE store_id = (SELECT id FROM revstore_stores WHERE name = %s)""",
            store_name,
        )
        assert "checksum mismatch" in cluster.refusal(newcomer)
        client.put("key", "later")


@pytest.mark.usefixtures("long_only")
def test_startup(tmp_path: Path, database: LocalServer, store_name: str) -> None:
    """A wrong password stops a member at once, but an absent database is awaited."""
    with (
        proxy_for(database) as proxy,
        PostgresCluster(tmp_path, proxy.url, store_name) as cluster,
    ):
        member = cluster.members["a"]
        wrong = database.url.replace(database.password, "wrong-password")
        log = cluster.refusal(member, f"--set=postgres.url={wrong}")
        assert "password authentication failed" in log
        assert "wrong-password" not in log
        assert not member.data_dir.exists()
        proxy.is_frozen = True
        member.command = cluster.command(member, "--set=postgres.timeout_s=2")
        member.spawn()
        member.wait_for_log(lambda text: "waiting for it" in text or None)
        proxy.is_frozen = False
        cluster.await_ready(member)
