"""Real members with and without ``encrypt``, in one cluster or on one external log."""

import re
import subprocess
from base64 import b64encode

import pytest

import revstore
from tests.support.cluster import Cluster
from tests.support.process import REVSTORE, wait_for
from tests.support.servers import members
from tests.support.servers.postgres import (
    PostgresCluster,
    connect,
    query,
    running_server,
    wipe,
)
from tests.support.stores.layers import (
    BCRYPT_MARKS,
    MARK,
    encrypt_flags,
    key,
    read_files,
    readable_files,
    secret,
)

pytestmark = pytest.mark.slow

SHORT_LOG = [
    "--snapshot-count=10",
    "--snapshot-catchup-entries=1",
    "--set=segment.segment_bytes=65536",
    "--backend-batch-interval=10ms",
    "--bcrypt-cost=4",
]


class Writer:
    """Writes values with a mark, and remembers them."""

    def __init__(self):
        self.expected = {}

    def write(self, member, count):
        for _ in range(count):
            number = len(self.expected)
            pair = {b"key/%d" % number: secret(number, 10_000)}
            members.put(member, pair)
            self.expected |= pair


def launch(cluster, member, *flags):
    member.command = cluster.command(member, *flags)
    member.spawn()
    return member


def assert_no_key_in(text):
    for number in (1, 2):
        assert b64encode(key(number)).decode()[:20] not in text
        assert key(number).hex()[:20] not in text


@pytest.mark.sample("memory")
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_no_file_has_a_value(tmp_path, backend):
    """After writes, a kill, a snapshot from a peer, a defragmentation and a rotation.

    The memory backend keeps the received snapshot, so the search sees that file too.
    """
    writer = Writer()
    with Cluster(tmp_path, ("lmdb", "lmdb", backend), SHORT_LOG) as cluster:
        plain, other, member = cluster.members.values()

        def search():
            members.assert_consistent(cluster, writer.expected)
            assert not readable_files(member.data_dir)

        member.command = cluster.command(member, *encrypt_flags(tmp_path, 1))
        cluster.start()
        writer.write(member, 10)
        with revstore.connect(member.client_url) as client:
            client.auth.add_user("alice", "a password")
        search()
        assert readable_files(plain.data_dir, [MARK])
        assert readable_files(plain.data_dir, BCRYPT_MARKS)

        member.kill()
        assert not readable_files(member.data_dir)
        writer.write(plain, 60)
        member.start()
        member.wait_for_log(lambda text: "applied snapshot" in text)
        search()
        assert backend != "memory" or (member.data_dir / "member/snapshot.in").exists()

        members.compact(other)
        assert members.call(member, "maintenance/defragment") is not None
        search()

        assert member.stop() == 0
        rotation = ["--convert-backend", *encrypt_flags(tmp_path, 2, 1)]
        cluster.await_ready(launch(cluster, member, *rotation))
        writer.write(member, 3)
        search()
        member.kill()
        command = [REVSTORE, "check", member.data_dir, encrypt_flags(tmp_path, 2)[1]]
        subprocess.run(command, check=True)
        assert_no_key_in(member.log_text)


def test_only_real_damage_is_repaired(tmp_path):
    """A damaged member with the wrong key waits for the right one."""
    writer = Writer()
    flags = encrypt_flags(tmp_path, 1)
    with Cluster(tmp_path, ("lmdb",) * 2, flags) as cluster:
        cluster.start()
        healthy, member = cluster.members.values()
        writer.write(healthy, 3)
        assert member.stop() == 0
        data = member.data_dir / "member" / "lmdb" / "data.mdb"
        data.write_bytes(bytes(data.stat().st_size))
        (member.data_dir / "outdated").touch()  # A start goes straight to a repair.
        before = read_files(member.data_dir)
        assert launch(cluster, member, *encrypt_flags(tmp_path, 2)).wait() != 0
        assert re.search(r"key \w{8} is not in", member.run_log_text)
        assert read_files(member.data_dir) == before
        (member.data_dir / "outdated").unlink()
        cluster.await_ready(launch(cluster, member))
        members.assert_consistent(cluster, writer.expected)
        assert (member.data_dir / "damaged").is_dir()
        assert not readable_files(member.data_dir)
        assert_no_key_in(member.log_text)


def test_external_log_needs_the_same_key(tmp_path):
    """The database has no value, and a member that cannot read it does not join."""
    writer = Writer()
    flags = ["--set=postgres.snapshot_bytes=20000"]
    with (
        running_server(fsync="off") as server,
        PostgresCluster(tmp_path, server.url, backends=["lmdb"] * 2) as cluster,
    ):
        first, second = cluster.members.values()
        writer.write(cluster.run(first, *flags, *encrypt_flags(tmp_path, 1)), 8)
        saved = "SELECT 1 FROM revstore_stores WHERE snapshot_index > 0"
        wait_for(lambda: query(server, saved), "a snapshot")
        writer.write(first, 1)
        tables = query(
            server, "SELECT tablename FROM pg_tables WHERE tablename ~ '^revs'"
        )
        dump = repr([query(server, f"SELECT * FROM {name}") for (name,) in tables])
        assert len(dump) > 80_000
        assert MARK.decode() not in dump
        assert not readable_files(first.data_dir)

        assert "but this member has no layer" in cluster.refusal(second)
        assert "is not in" in cluster.refusal(second, *encrypt_flags(tmp_path, 2))
        assert not second.data_dir.exists()
        wipe(first)
        with connect(cluster.run(second, *encrypt_flags(tmp_path, 2, 1))) as client:
            rows = {row.key: row.value for row in client.range(prefix="")}
        assert rows == writer.expected
        assert "applied snapshot" in second.log_text


@pytest.mark.long
def test_backup_restores_to_an_encrypted_external_log(tmp_path):
    """That is how such a store gets its layers; a conversion says so."""
    with revstore.open(tmp_path / "old") as store:
        store.put("key", secret(1))
        store.backup(tmp_path / "backup.db")
    flags = encrypt_flags(tmp_path, 1)
    with (
        running_server(fsync="off") as server,
        PostgresCluster(tmp_path, server.url, backends=["lmdb"]) as cluster,
    ):
        restore = [REVSTORE, "restore", tmp_path / "backup.db", *cluster.flags, *flags]
        subprocess.run([*restore, f"--data-dir={tmp_path}/restored"], check=True)
        (member,) = cluster.members.values()
        with connect(cluster.run(member, *flags)) as client:
            assert client.get("key").value == secret(1)
        assert member.stop() == 0
        removal = [*flags, "--layer=none", "--convert-backend"]
        assert "restore a backup to a new store" in cluster.refusal(member, *removal)
        rotation = [*encrypt_flags(tmp_path, 2, 1), "--convert-backend"]
        with connect(cluster.run(member, *rotation)) as client:
            assert client.get("key").value == secret(1)
