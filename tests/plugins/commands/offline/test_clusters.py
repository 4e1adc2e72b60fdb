"""Clusters restored from a backup or migrated from etcd."""

from __future__ import annotations

from pathlib import Path

from tests.plugins.commands.offline.saving import save
from tests.support.cluster import Cluster
from tests.support.etcd import start_etcd, tool
from tests.support.servers.backups import assert_consistent, prepare
from tests.support.servers.content import Api, dump_state, fill
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD


def change_backends(cluster: Cluster) -> None:
    """Stop all members, give each a different backend, and start them again."""
    other_backend = {"lmdb": "rocksdb", "rocksdb": "lmdb"}
    for member in cluster.members.values():
        member.stop()
    for member in cluster.members.values():
        old_dir, member.data_dir = member.data_dir, member.data_dir.with_suffix(".new")
        member.backend = other_backend[member.backend]
        member.command = cluster.command(member)
        prepare(member, "migrate", old_dir)
    cluster.start()


def test_restore_a_cluster(tmp_path: Path) -> None:
    """One backup restores members on different backends; a new member catches up."""
    etcd = start_etcd(tmp_path / "etcd", binary=tool("etcd"), bcrypt_cost=4)
    with etcd, Api(etcd.address) as api:
        fill(api)
        before = dump_state(api)
        file = save(etcd.url, tmp_path / "snapshot.db")
    with Cluster(tmp_path / "cluster") as cluster:
        for member in cluster.members.values():
            prepare(member, "restore", file, "--exact-revisions")
        cluster.start()
        with Api(cluster.members["b"].address) as api:
            # A restore leaves out the NOSPACE alarm.
            assert dump_state(api.log_in()) == before | {"alarms": []}
            # The helper that adds members cannot authenticate.
            api("Auth/AuthDisable")
            cluster.add("d", "memory", learner=False)
            api("Auth/AuthEnable")
        assert_consistent(cluster)


def test_migrate_an_etcd_cluster(tmp_path: Path) -> None:
    """All etcd members are stopped, migrated, and restarted as revstore members."""
    with MixedCluster(tmp_path, (ETCD,) * 3, "--bcrypt-cost=4") as etcd:
        etcd.start()
        with Api(etcd.members["a"].address) as api:
            fill(api)
            before = dump_state(api)
    hosts = (member.host for member in etcd.members.values())
    with Cluster(tmp_path / "cluster", hosts=lambda: next(hosts)) as cluster:
        for member in cluster.members.values():
            prepare(member, "migrate", etcd.members[member.name].data_dir)
        cluster.start()
        with Api(cluster.members["b"].address) as api:
            assert dump_state(api.log_in()) == before
        assert_consistent(cluster)
        change_backends(cluster)
        assert_consistent(cluster)
