"""Clusters restored from a backup or migrated from etcd."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from revstore.proto import rpc_pb2 as r
from tests.backup.content import Api, facts, fill
from tests.clients.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.cluster import Cluster, MemberProcess
from tests.support.etcd import NO_TOOLS, READY, start_etcd, tool
from tests.support.process import READY_S, LoggingProcess, wait_for

pytestmark = [
    pytest.mark.slow,
    pytest.mark.etcd,
    pytest.mark.skipif(tool("etcd") is None, reason=NO_TOOLS),
    pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL),
]


def prepare(member: MemberProcess, command: str, source: Path) -> None:
    """Run ``revstore restore`` or ``migrate`` with the member's own flags."""
    program, _, *flags = member.command
    result = subprocess.run(
        [program, command, str(source), *flags],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr


def assert_consistent(cluster: Cluster) -> None:
    """Wait for every member to catch up, and compare their contents."""
    leader = cluster.members["a"]
    for member in cluster.members.values():
        with Api(leader.address) as first, Api(member.address) as other:
            first.log_in()
            other.log_in()
            revision = first.put_after(member.name)

            def caught_up(api: Api = other, revision: int = revision) -> bool:
                return api.revision() >= revision

            wait_for(caught_up, f"member {member.name} has revision {revision}")
            assert facts(first) == facts(other)


def change_backends(cluster: Cluster) -> None:
    """Stop all members, give each another backend, and start them again."""
    others = {"lmdb": "rocksdb", "rocksdb": "lmdb"}
    for member in cluster.members.values():
        member.stop()
    for member in cluster.members.values():
        old, member.data_dir = member.data_dir, member.data_dir.with_suffix(".new")
        member.backend = others[member.backend]
        member.command = cluster.command(member)
        prepare(member, "migrate", old)
    cluster.start()


def test_restore_a_cluster(tmp_path: Path) -> None:
    """Members on different backends restore one file; a later member catches up."""
    with (
        start_etcd(tmp_path / "etcd", binary=tool("etcd"), bcrypt_cost=4) as etcd,
        Api(etcd.address) as api,
    ):
        fill(api)
        before = facts(api)
        command = [str(tool("etcdctl")), f"--endpoints={etcd.url}", "--user=root:pw"]
        file = tmp_path / "snapshot.db"
        subprocess.run([*command, "snapshot", "save", file], check=True)
    with Cluster(tmp_path / "cluster") as cluster:
        for member in cluster.members.values():
            prepare(member, "restore", file)
        cluster.start()
        with Api(cluster.members["b"].address) as api:
            api.log_in()
            assert facts(api) == before
            # The helper that adds members has no password.
            api.do("Auth/AuthDisable", r.AuthDisableRequest())
            cluster.add("d", "memory", learner=False)
            api.do("Auth/AuthEnable", r.AuthEnableRequest())
        assert_consistent(cluster)


def test_migrate_an_etcd_cluster(tmp_path: Path) -> None:
    """All etcd members are stopped, migrated, and restarted as revstore members."""
    with Cluster(tmp_path / "cluster") as cluster, ExitStack() as running:
        etcds: dict[str, LoggingProcess] = {}
        for member in cluster.members.values():
            command = [
                str(tool("etcd")),
                f"--name={member.name}",
                f"--data-dir={tmp_path / member.name}",
                f"--listen-client-urls={member.client_url}",
                f"--advertise-client-urls={member.client_url}",
                f"--listen-peer-urls={member.peer_url}",
                f"--initial-advertise-peer-urls={member.peer_url}",
                f"--initial-cluster={cluster.initial_cluster()}",
                "--bcrypt-cost=4",
            ]
            log = tmp_path / f"{member.name}.log"
            etcd = running.enter_context(LoggingProcess(command, log, None))
            etcd.spawn()
            etcds[member.name] = etcd
        for etcd in etcds.values():
            etcd.wait_for_log(lambda text: True if READY in text else None, READY_S)
        with Api(cluster.members["a"].client_url.partition("://")[2]) as api:
            fill(api)
            before = facts(api)
        for etcd in etcds.values():
            etcd.kill()
        for member in cluster.members.values():
            prepare(member, "migrate", tmp_path / member.name)
        cluster.start()
        with Api(cluster.members["b"].address) as api:
            api.log_in()
            assert facts(api) == before
        assert_consistent(cluster)
        change_backends(cluster)
        assert_consistent(cluster)
