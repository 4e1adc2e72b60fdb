"""Archiving servers and clusters."""

import os
import shutil
import socket
from random import Random

import pytest

import revstore
from revstore.errors import LeaseNotFoundError
from revstore_member.state.auth.state import AuthState
from tests.plugins.archive.support import SECRET_KEY, metric, s3_url
from tests.support.cluster import Cluster
from tests.support.etcd import start_etcd, tool
from tests.support.process import run_command, wait_for
from tests.support.refusals import refusal
from tests.support.server import start_server
from tests.support.servers.postgres import (
    PostgresCluster,
    connect,
    running_copy,
    running_server,
    wipe,
)
from tests.support.stores.archives import restored, run, spans, wait_archived

pytestmark = pytest.mark.slow

CHOSEN_SEEDS = [int(seed) for seed in os.environ.get("ARCHIVE_SEEDS", "").split()]
FLAGS = ("--archive-interval=50ms", "--archive-close-timeout=20s", "--bcrypt-cost=4")


def client_state(client):
    users = {name: client.auth.user_roles(name) for name in client.auth.users()}
    return client.hash_kv(), sorted(client.leases()), users, client.auth.roles()


def embedded_state(store):
    def read_auth(replica):
        state = AuthState(replica.store)
        users = {u.name.decode(): tuple(u.roles) for u in state.users.values()}
        return users, tuple(sorted(r.name.decode() for r in state.roles.values()))

    return store.hash_kv(), sorted(store.leases()), *store.run(read_auth)


class RandomHistory:
    """Changes a cluster at random, and records the state after each revision."""

    def __init__(self, cluster, random):
        self.cluster, self.random = cluster, random
        self.states = {}
        self.count = 0

    def write(self, count):
        urls = [member.url for member in self.cluster.running()]
        with revstore.connect(self.random.choice(urls), timeout_s=60) as client:
            for _ in range(count):
                self.count += 1
                self._change(client, f"key{self.random.randrange(8)}")
                value = self.random.randbytes(40_000)
                revision = client.put(f"key{self.count % 8}", value).revision
                self.states[revision] = client_state(client)

    def _change(self, client, key):
        random, name = self.random, f"name{self.count}"
        match random.randrange(6):
            case 0:
                client.put(key, name, lease=client.lease(9000, lease_id=self.count))
            case 1:
                for lease in sorted(client.leases())[:1]:
                    client.revoke(lease)
            case 2:
                client.auth.add_user(name, "password")
                client.auth.add_role(name)
                client.auth.grant_role(name, name)
            case 3:
                client.delete(start=key, end="key9")
            case 4:
                client.compact(client.put(key, name).revision - random.randrange(2))
            case 5:
                with pytest.raises(LeaseNotFoundError):
                    client.put(key, name, lease=10**9)


def leader_of(cluster):
    def find():
        return next((m for m in cluster.running() if metric(m, "revision")), None)

    return wait_for(find, "a member that archives", poll_s=0.05)


def run_history(cluster, root, random, faults):
    """Write between faults; return the states. The bucket is a link that can break."""
    history, link = RandomHistory(cluster, random), root / "link"
    link.symlink_to(root / "archive")
    (root / "archive").mkdir()
    (root / "file").touch()

    def point_link_at(name):
        (root / "new-link").symlink_to(root / name)
        (root / "new-link").replace(link)

    cluster.start()
    history.write(2)
    wait_archived(f"file://{link}", max(history.states))
    for fault in faults:
        leader = leader_of(cluster)
        if "outage" in fault:
            point_link_at("file")
        history.write(3)
        if "kill all" in fault:
            cluster.kill()
            cluster.start()
        elif "leader" in fault:
            leader.kill() if "kill" in fault else leader.stop()
            wait_for(lambda: has_new_leader(cluster), "an election", poll_s=0.05)
            history.write(3)
            if "outage" not in fault:  # Archived entries are purged from the log.
                wait_archived(f"file://{link}", max(history.states))
                history.write(5)
            leader.spawn()
            cluster.await_ready(leader)
        history.write(2)
        point_link_at("archive")
        wait_archived(f"file://{link}", max(history.states))
    cluster.kill()
    return history.states


def has_new_leader(cluster):
    for member in cluster.running():
        with revstore.connect(member.url) as client:
            if f"{client.maintenance.status().leader:x}" == member.member_id:
                return True
    return False


def check_revisions(url, tmp_path, states, random, capsys):
    assert len(spans(url)) == 1, "there is a gap"
    for revision in [*random.sample(sorted(states), 7), max(states)]:
        backend = random.choice(["lmdb", "rocksdb", "memory"])
        with restored(url, tmp_path, to_revision=revision, backend=backend) as store:
            assert embedded_state(store) == states[revision], revision
            store.backup(tmp_path / "backup.db")
    run(capsys, "archive", "verify", url)


@pytest.mark.parametrize("seed", CHOSEN_SEEDS or range(1, 6))
def test_random_history(seed, tmp_path, url, long_run, capsys):
    """After kills, leader changes and outages, revisions restore exactly, without gaps.

    etcd 3.7, if it is built, then serves a backup of the last restored store.
    ``ARCHIVE_SEEDS="7 8"`` runs other seeds.
    """
    if seed > 1 and not (long_run or CHOSEN_SEEDS):
        pytest.skip("runs with --long")
    random = Random(seed)
    faults = ["stop leader", "kill leader in an outage", "kill all in an outage"]
    faults += ["kill leader", "outage", "kill all", *faults] * 3 * long_run
    random.shuffle(faults)
    flags = (*FLAGS, f"--archive=file://{tmp_path}/link", "--archive-base-interval=5s")
    # Snapshots are sent to members that were down, and the log is purged.
    flags += ("--snapshot-count=5", "--snapshot-catchup-entries=1")
    flags += ("--set=segment.segment_bytes=65536", "--backend-batch-limit=1")
    # Spurious elections on a busy machine would fail the writes.
    flags += ("--election-timeout=2000", "--heartbeat-interval=100")
    with Cluster(tmp_path, flags=flags) as cluster:
        states = run_history(cluster, tmp_path, random, faults)
    check_revisions(url, tmp_path, states, random, capsys)
    if tool("etcd") is not None:
        assert etcd_state(tmp_path) == states[max(states)]


def etcd_state(tmp_path):
    """Return the state in which etcd 3.7 serves ``backup.db``."""
    data_dir, backup = tmp_path / "etcd", tmp_path / "backup.db"
    run_command(tool("etcdutl"), "snapshot", "restore", backup, "--data-dir", data_dir)
    with (
        start_etcd(data_dir, binary=tool("etcd")) as etcd,
        revstore.connect(etcd.url, timeout_s=60) as client,
    ):
        return client_state(client)


@pytest.mark.long
def test_members_on_postgres(tmp_path, url, capsys):
    """Members without a local log hand the archive over without a gap."""
    random = Random(2)
    with (
        running_server(fsync="off") as database,
        PostgresCluster(tmp_path, database.url, "archived") as cluster,
    ):
        del cluster.members["c"]
        for member in cluster.members.values():
            flags = (*FLAGS, f"--archive=file://{tmp_path}/link")
            member.command = cluster.command(member, *flags, "--election-timeout=2000")
        states = run_history(cluster, tmp_path, random, ["kill leader in an outage"])
    check_revisions(url, tmp_path, states, random, capsys)


def test_postgres_restored_behind_its_archive(tmp_path, url):
    """The archive shows the loss, although no member's directory remembers it."""
    flags = [f"--archive={url}", "--archive-interval=50ms"]
    with (
        running_server(fsync="off") as database,
        PostgresCluster(
            tmp_path, database.url, backends=["lmdb"], flags=flags
        ) as cluster,
    ):
        member = cluster.run(cluster.members["a"])
        with connect(member) as client:
            client.put("key", "kept")
        with running_copy(database) as backup:
            with connect(member) as client:
                client.put("key", "lost")
                wait_archived(url, client.put("key", "lost too").revision)
            wipe(member)
            member.command = cluster.command(member, f"--set=postgres.url={backup.url}")
            assert "revisions 3 to 4" in refusal(member)


@pytest.mark.long
def test_restore_if_empty_with_authentication(tmp_path, url):
    """A member that lost its disk comes back with its data and its permissions."""
    data = tmp_path / "data"
    (tmp_path / "archive").mkdir()
    flags = {"archive": url, "restore_if_empty": "true", "bcrypt_cost": 4}
    with start_server("lmdb", data, archive_close_timeout="20s", **flags) as server:
        with revstore.connect(server.url) as client:
            for name in ("root", "guest"):
                client.auth.add_user(name, "password")
            client.auth.add_role("root")
            client.auth.grant_role("root", "root")
            client.auth.enable()
        with revstore.connect(server.url, user="root", password="password") as client:
            revision = client.put("key", "allowed").revision
        with (
            revstore.connect(server.url, user="guest", password="password") as client,
            pytest.raises(revstore.errors.ApiError, match="permission denied"),
        ):
            client.put("key", "denied")
        assert server.stop() == 0
        shutil.rmtree(data)
        server.start()
        with revstore.connect(server.url, user="root", password="password") as client:
            assert client.get("key").value == b"allowed"
            assert client.revision > revision
            assert client.auth.status().enabled
        wait_for(lambda: len({s.timeline for s in spans(url)}) == 2, "a new timeline")
        assert server.stop() == 0
        shutil.rmtree(data)
        server.start()  # The restored store and its ancestor are not ambiguous.
        wait_for(lambda: metric(server, "last_upload_timestamp_seconds"), "an upload")


def test_hanging_bucket(tmp_path):
    """A bucket that never responds shows as lag, and allows a start, writes and an exit."""
    pytest.importorskip("obstore")
    with start_server("lmdb", tmp_path / "data") as server:  # An empty one would wait.
        assert server.stop() == 0
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = s3_url(silent.getsockname()[1], "bucket/path")
        flags = {"archive": url, "archive_close_timeout": "100ms"}
        with start_server("lmdb", tmp_path / "data", **flags) as server:
            with revstore.connect(server.url) as client:
                client.put("key", "value")
            with silent.accept()[0]:
                assert metric(server, "lag_seconds") > 0
                assert server.stop() == 0
    assert "stopped before everything was archived" in server.log_text
    assert SECRET_KEY not in server.log_text


def test_shutdown_allows_for_the_close_timeout(tmp_path, url, monkeypatch):
    """A server that waits for its bucket is not taken for one with a stalled disk."""
    hook = "import revstore_member.server.server as s; s.SHUTDOWN_S = s.SHUTDOWN_TIMEOUTS = 0"
    (tmp_path / "sitecustomize.py").write_text(hook)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    flags = {"archive": url, "archive_close_timeout": "1000h"}
    with start_server("lmdb", tmp_path / "data", **flags) as server:
        assert server.stop() == 0
    assert "Traceback" not in server.log_text
