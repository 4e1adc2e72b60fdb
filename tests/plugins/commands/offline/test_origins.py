"""Restored members form a cluster only if they start from the same state."""

import shutil
from itertools import chain, count, product
from random import Random

import pytest

import revstore
from revstore.cli.main import main
from revstore.plugin.manager import PluginManager
from revstore.proto.auth_pb2 import Role, User
from revstore.proto.lease_pb2 import Lease
from revstore.proto.rpc_pb2 import AlarmMember
from revstore_commands.offline.restore import Revisions, restore_snapshot
from revstore_library.embedded.settings import make_settings
from revstore_member.backup import schema
from revstore_member.backup.file import open_snapshot
from revstore_member.state.mvcc.rows.records import encode_kv, encode_tombstone
from revstore_member.state.mvcc.tables import log_key
from tests.support.cluster import Cluster
from tests.support.etcd import needs_tools, tool
from tests.support.process import run_command, wait_for
from tests.support.refusals import await_refusal, peer_transports, refusal
from tests.support.servers.backups import backup_of
from tests.support.stores.bolt import write

pytestmark = pytest.mark.slow


def buckets_of(file):
    with open_snapshot(file) as database:
        return {name: dict(chain(*database.rows(name))) for name in database.buckets}


def with_row(buckets, name, key, row):
    return buckets | {name: buckets[name] | {key: row}}


@pytest.fixture
def cluster_id(tmp_path):
    """A function that restores a backup's buckets, and returns the cluster's ID."""
    numbers = count()

    def restore(buckets, backend="memory", **options):
        path = tmp_path / f"restored{next(numbers)}"
        file = path.with_suffix(".db")
        write({name: sorted(rows.items()) for name, rows in buckets.items()}, file)
        settings = make_settings(path, backend=backend)
        result = restore_snapshot(
            file, settings, PluginManager(), skip_hash_check=True, **options
        )
        shutil.rmtree(path)
        return result.identity.cluster_id

    return restore


def test_every_difference_changes_the_id(tmp_path, cluster_id):
    """States with the same revision get different IDs, and so do different bumps."""
    base = buckets_of(backup_of(tmp_path / "base", "1", "2"))
    rows = [
        (schema.LEASES, b"1", Lease(ID=1, TTL=60).SerializeToString()),
        (schema.LEASES, b"1", Lease(ID=1, TTL=61).SerializeToString()),
        (schema.USERS, b"u", User(name=b"u", password=b"1").SerializeToString()),
        (schema.USERS, b"u", User(name=b"u", password=b"2").SerializeToString()),
        (schema.ROLES, b"r", Role(name=b"r").SerializeToString()),
        (schema.AUTH, schema.ENABLED, b"\x01"),
        (schema.AUTH, schema.REVISION, (9).to_bytes(8)),
        (schema.ALARM, AlarmMember(alarm="CORRUPT").SerializeToString(), b""),
        (schema.META, schema.SCHEDULED, log_key(2, 0, False)),
    ]
    ids = [
        *(cluster_id(base, revisions=Revisions(bump=bump)) for bump in (0, 1, 2)),
        cluster_id(buckets_of(backup_of(tmp_path / "value", "1", "x"))),
        cluster_id(buckets_of(backup_of(tmp_path / "history", "x", "2"))),
        *(cluster_id(with_row(base, *row)) for row in rows),
    ]
    assert len(set(ids)) == len(ids)


@pytest.mark.parametrize("seed", range(3))
def test_equal_states_get_the_same_id(tmp_path, cluster_id, seed):
    """The backend, the log position and a compaction's progress make no difference."""
    random = Random(seed)
    with revstore.open(tmp_path / "source", backend="memory") as store:
        for number in range(40):
            store.put(random.choice("abcdef"), f"{number}")
            store.delete(random.choice("abcdefghijkl"))
        store.backup(tmp_path / "before.db")
        revision = random.randrange(20, store.revision)
        store.compact(revision, physical=True)
        store.backup(tmp_path / "after.db")
    before = buckets_of(tmp_path / "before.db")
    after = buckets_of(tmp_path / "after.db")
    assert len(after[schema.KEY]) < len(before[schema.KEY])
    begun = with_row(before, schema.META, schema.SCHEDULED, log_key(revision, 0, False))
    backend = ("lmdb", "rocksdb", "memory")[seed]
    assert cluster_id(begun) == cluster_id(after, backend)


@pytest.mark.parametrize(
    ("marks", "expected"),
    [
        ((), 0x188CC65CB669462E),
        ((schema.SCHEDULED,), 0xB864EAC9E7995361),
        ((schema.SCHEDULED, schema.FINISHED), 0x1ADA4770358B9536),
    ],
)
def test_ids_are_stable(cluster_id, marks, expected):
    """The ID of a state that spans many batches never changes."""
    rows = {}
    for revision, sub in product(range(2, 800), range(3)):
        key, deleted = b"%d" % ((revision << sub) % 97), revision % 11 == sub
        put = encode_kv(key, 2, revision, 1, key * 200, 0)
        rows[log_key(revision, sub, deleted)] = (
            encode_tombstone(key) if deleted else put
        )
    meta = dict.fromkeys(marks, log_key(500, 0, False))
    exact = Revisions(is_exact=True)
    assert (
        cluster_id({schema.KEY: rows, schema.META: meta}, revisions=exact) == expected
    )


def test_members_of_other_origins_are_refused(tmp_path, long_run):
    """A member with another backup, or none, stays out until it follows the advice."""
    right = backup_of(tmp_path / "right", "right")
    wrong = backup_of(tmp_path / "wrong", "wrong")
    for name in peer_transports(long_run):
        with Cluster(tmp_path / name, flags=[f"--peer-transport={name}"]) as cluster:
            check_refusals(cluster, right, wrong)


@needs_tools
def test_migrated_member_with_other_data_is_refused(tmp_path, long_run):
    """etcdutl gives different states one cluster ID, which ``migrate`` keeps."""
    right = backup_of(tmp_path / "right", "right")
    wrong = backup_of(tmp_path / "wrong", "wrong")
    for name in peer_transports(long_run):
        with Cluster(tmp_path / name, flags=[f"--peer-transport={name}"]) as cluster:
            a, b, c = cluster.members.values()
            for member, file in (a, right), (b, right), (c, wrong):
                source = member.data_dir.with_suffix(".etcd")
                flags = [
                    f for f in member.command if f.startswith(("--name", "--init"))
                ]
                restore = tool("etcdutl"), "snapshot", "restore", file
                run_command(*restore, f"--data-dir={source}", *flags)
                assert main(["migrate", str(source), *member.command[2:]]) == 0
                member.spawn()
            assert "migrated from etcd differs" in await_refusal(c)
            cluster.await_ready(a)
            assert not (a.data_dir / "migrated").exists()
            assert (c.data_dir / "migrated").exists()


def check_refusals(cluster, right, wrong):
    a, b, c = cluster.members.values()
    for member, file in (a, right), (b, right), (c, wrong):
        assert main(["restore", str(file), *member.command[2:]]) == 0
        member.spawn()
    cluster.await_ready(a)
    advice = "restore every member from the same backup"
    wait_for(lambda: all(advice in m.run_log_text for m in (a, b, c)), "the advice")
    assert "ready to serve" not in c.run_log_text
    c.kill()
    shutil.rmtree(c.data_dir)
    assert advice in refusal(c)
    c.command = cluster.command(c, "--initial-cluster-state=existing")
    c.start()
    with revstore.connect(c.client_url) as client:
        assert client.get("key").value == b"right"
