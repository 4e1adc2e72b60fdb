"""Real members on a real PostgreSQL: joining, leaving, snapshots and restores."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

import revstore
from revstore.errors import ApiError, Code, ConfigError
from revstore_postgres.temporary import LocalServer
from tests.support.cluster import Cluster, MemberProcess
from tests.support.process import REVSTORE, run_command, wait_for
from tests.support.releases import RELEASE, release
from tests.support.server import start_server
from tests.support.servers.postgres import PostgresCluster, connect, query, wipe
from tests.support.stores.archives import (
    open_store,
    restored_state,
    state_of,
    wait_archived,
)
from tests.support.stores.converting import backends_of

pytestmark = pytest.mark.slow

SMALL_LOG = "--set=postgres.snapshot_bytes=20000"
IMPATIENT = "--heartbeat-interval=30", "--election-timeout=300"


def listed(member: MemberProcess) -> set[str]:
    with connect(member) as client:
        return {row.name for row in client.cluster.members()}


def table_rows(database: LocalServer, store: str) -> tuple[int, int, int]:
    """Return the first retained index, and the numbers of batches and snapshots."""
    [row] = query(
        database,
        """SELECT min(first_index), count(*),
            (SELECT count(DISTINCT upload) FROM revstore_snapshots WHERE store = %s)
        FROM revstore_log
        WHERE store_id = (SELECT id FROM revstore_stores WHERE name = %s)""",
        store,
        store,
    )
    return row


@pytest.mark.long
def test_members_come_and_go(
    cluster: PostgresCluster, database: LocalServer, store_name: str
) -> None:
    """An evicted member returns through a snapshot, and a new one outlives them all."""
    first, paused, newcomer = cluster.members.values()
    cluster.run(first, SMALL_LOG, *IMPATIENT)
    cluster.run(paused, SMALL_LOG)
    assert listed(first) == {"a", "b"}
    os.kill(paused.pid, signal.SIGSTOP)
    with connect(first) as client:
        with pytest.raises(ApiError, match="maintains itself") as refusal:
            client.cluster.remove(int(paused.member_id, 16))
        assert refusal.value.code == Code.FAILED_PRECONDITION
        client.put("kept", "first")
        wait_for(lambda: listed(first) == {"a"}, "the eviction")

        def is_trimmed() -> bool:
            client.put("filler", b"x" * 5000)
            return table_rows(database, store_name)[0] > 40

        wait_for(is_trimmed, "trimming")
        assert table_rows(database, store_name)[2] <= 3
        os.kill(paused.pid, signal.SIGCONT)
        wait_for(lambda: listed(first) == {"a", "b"}, "the return")
        expected = client.hash_kv()
    with connect(paused) as client:
        assert client.get("kept").value == b"first"
        assert client.hash_kv() == expected
        client.put("kept", "second")
        expected = client.hash_kv()
    assert "applied snapshot" in paused.log_text

    wipe(first)
    wipe(paused)
    cluster.run(newcomer, *IMPATIENT)
    with connect(newcomer) as client:
        assert client.hash_kv(expected.revision) == expected
    wait_for(lambda: listed(newcomer) == {"c"}, "the eviction of the lost members")
    assert database.password not in first.log_text


def test_backups_lead_in_and_out(
    cluster: PostgresCluster, tmp_path: Path, database: LocalServer
) -> None:
    """A backup fills a new store once, and the store's backup restores to Raft."""
    with revstore.open(tmp_path / "source") as source:
        source.put("key", "old")
        lease = source.lease(600)
        source.put("key", "new", lease=lease)
        expected = source.hash_kv()
        source.backup(tmp_path / "in.db")
    restored, empty, _ = cluster.members.values()
    restore = [REVSTORE, "restore", tmp_path / "in.db", *restored.command[2:]]
    run_command(*restore)
    run_command(*restore, f"--data-dir={tmp_path / 'again'}", status=1)
    assert not (tmp_path / "again").exists()
    for member in (empty, restored):
        with connect(cluster.run(member)) as client:
            assert client.hash_kv(expected.revision) == expected
            assert client.leases() == [lease.id]
    with connect(empty) as client:
        client.put("key", "newest")
        expected = client.hash_kv()
        client.backup(tmp_path / "out.db")
    revstore.restore(tmp_path / "out.db", tmp_path / "raft", exact_revisions=True)
    with (
        start_server("lmdb", tmp_path / "raft") as server,
        revstore.connect(server.url) as client,
    ):
        assert client.hash_kv() == expected


def test_previous_release_joins_a_restored_store(
    cluster: PostgresCluster, tmp_path: Path
) -> None:
    """It has the same revisions, although it knows no jump."""
    with revstore.open(tmp_path / "source") as source:
        source.backup(tmp_path / "in.db")
    new, old, _ = cluster.members.values()
    run_command(REVSTORE, "restore", tmp_path / "in.db", *new.command[2:])
    with connect(cluster.run(new)) as client:
        assert client.put("key", "value").revision > 10**15
        expected = client.hash_kv()
    old.command = [*release(RELEASE, tmp_path / "release"), *old.command[1:]]
    old.spawn()
    cluster.await_ready(old)
    with connect(old) as client:
        assert client.hash_kv() == expected


def test_restored_store_goes_on_in_its_archive(
    cluster: PostgresCluster, tmp_path: Path
) -> None:
    """Its timeline starts after the jump, and still succeeds the one before."""
    url = (tmp_path / "archive").as_uri()
    with open_store(tmp_path / "source", url) as source:
        source.put("key", "old")
    member = cluster.members["a"]
    run_command(REVSTORE, "restore", url, *member.command[2:])
    with connect(cluster.run(member, f"--archive={url}")) as client:
        wait_archived(url, client.put("key", "new").revision)
        expected = state_of(client)
    assert member.stop() == 0
    assert restored_state(url, tmp_path) == expected


def test_directories_stay_with_their_store(cluster: PostgresCluster) -> None:
    """A cache never starts with Raft or another store, nor Raft's data as a cache."""
    member, other, _ = cluster.members.values()
    with connect(cluster.run(member)) as client:
        client.put("key", "value")
    assert member.stop() == 0
    typo = f"--set=postgres.store={member.member_id}"
    assert "does not exist" in cluster.refusal(member, typo)
    with pytest.raises(ConfigError, match="cache of an external log"):
        revstore.open(member.data_dir, consensus="raft")
    cluster.run(other, typo)
    assert "is a copy of cluster" in cluster.refusal(member, typo)
    wipe(other)
    absent = "--set=postgres.store=absent", "--force-new-cluster"
    assert "has no data" in cluster.refusal(other, *absent)
    revstore.open(other.data_dir, backend=other.backend).close()
    assert "has a log of its own" in cluster.refusal(other)


@pytest.mark.usefixtures("long_only")
def test_damaged_directory(cluster: PostgresCluster) -> None:
    """A member on its own sets a damaged directory aside and reloads from the log."""
    member = cluster.members["a"]
    with connect(cluster.run(member)) as client:
        client.put("key", "value")
    assert member.stop() == 0
    for path in (member.data_dir / "member" / "lmdb").glob("*.mdb"):
        path.write_bytes(b"damage" * 2000)
    with connect(cluster.run(member)) as client:
        assert client.get("key").value == b"value"
    assert (member.data_dir / "damaged").is_dir()


def test_embedded_stores_are_refused(tmp_path: Path) -> None:
    """An embedded store has no peers, so it cannot use the plugin."""
    with pytest.raises(ConfigError, match="only in 'revstore serve'"):
        revstore.open(tmp_path / "data", consensus="postgres")


@pytest.mark.usefixtures("long_only")
def test_duplicate_peer_url(cluster: PostgresCluster) -> None:
    """A newcomer with a live member's peer URL waits, says why, and replaces it later."""
    member, twin, _ = cluster.members.values()
    cluster.run(member)
    twin.command = cluster.command(
        twin, f"--initial-advertise-peer-urls={member.peer_url}"
    )
    twin.spawn()
    twin.wait_for_log(lambda text: "'a' has the same peer URL" in text or None)
    member.kill()
    cluster.await_ready(twin)
    assert listed(twin) == {"b"}


@pytest.mark.long
def test_cache_converts_its_backend(cluster: PostgresCluster) -> None:
    """The member keeps its ID and its data, also by way of a backend without files."""
    member = cluster.members["a"]
    states = []
    for backend in ("lmdb", "rocksdb", "memory", "lmdb"):
        cluster.run(member, f"--backend={backend}", "--convert-backend", *IMPATIENT)
        with connect(member) as client:
            assert states[-1:] in ([], [(member.member_id, client.hash_kv())])
            client.put("backend", backend)
            states.append((member.member_id, client.hash_kv()))
        assert member.stop() == 0
        assert backends_of(member.data_dir) == {backend}


def test_joining_needs_the_database(cluster: PostgresCluster) -> None:
    """With authentication, a server that knows only a peer URL stays outside."""
    first, second, outsider = cluster.members.values()
    cluster.run(first, "--bcrypt-cost=4")
    with connect(first) as client:
        client.put("kept", "value")
        client.auth.add_user("root", "pw")
        client.auth.grant_role("root", "root")
        client.auth.enable()

    plain = Cluster(cluster.path, ())
    plain.members = {member.name: member for member in (first, outsider)}
    outsider.command = plain.command(outsider, "--auto-membership")
    outsider.spawn()
    outsider.wait_for_log(lambda log: "does not respond" in log or None)

    cluster.run(second)
    with revstore.connect(second.tcp_url, user="root", password="pw") as client:
        assert client.get("kept").value == b"value"
        assert {row.name for row in client.cluster.members()} == {"a", "b"}
