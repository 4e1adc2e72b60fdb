"""Real members find a value that was planted while one of them was stopped."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection

import pytest

from tests.support.cluster import Cluster
from tests.support.etcd import tool
from tests.support.process import run_command
from tests.support.releases import RELEASE, release
from tests.support.servers.content import Api, fill
from tests.support.servers.digests import (
    FREQUENT,
    assert_agrees,
    plant_value,
    wait_for_report,
)
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD


class CheckedCluster(MixedCluster):
    def command(self, member, *flags):
        own_flags = () if member.backend == ETCD else (FREQUENT,)
        return super().command(member, *own_flags, *flags)


@pytest.mark.parametrize("transport", ["etcd", "grpc", "tcp"])
def test_learner(tmp_path, transport, long_run):
    """A learner is compared with a voter without kernels, until it is removed."""
    if transport != "etcd" and not long_run:
        pytest.skip("needs --long")
    flags = FREQUENT, f"--peer-transport={transport}", "--consensus=raft"
    with Cluster(tmp_path, ["rocksdb"], flags) as cluster:
        voter = cluster.members["a"]
        voter.command = ["env", "REVSTORE_KERNELS=0", *voter.command]
        cluster.start()
        cluster.ctl("put", "key", "right")
        learner = cluster.add("b", "lmdb", learner=True)
        assert_agrees(voter, learner)
        plant_value(learner)
        for member in (voter, learner):
            wait_for_report(member, "b")
        voter.wait_for_log(lambda text: "data differs" in text or None, 20)
        cluster.ctl("member", "remove", learner.member_id, on=voter)
        voter.wait_for_log(lambda text: "no longer reported" in text or None, 20)


def test_beside_etcd(tmp_path):
    """A learner compares HashKV with an etcd leader."""
    with CheckedCluster(tmp_path, (ETCD,), "--bcrypt-cost=4") as cluster:
        cluster.start()
        etcd = cluster.members["a"]
        cluster.ctl("put", "key", "right")
        learner = cluster.join("b", "lmdb", voter=False)
        with Api(etcd.address) as api:
            fill(api)
        assert_agrees(learner, etcd)
        plant_value(learner)
        wait_for_report(learner, "b")


def test_beside_etcd_with_a_bumped_revision(tmp_path):
    """The empty row that etcdutl writes for a bumped revision is no difference."""
    with CheckedCluster(tmp_path, (ETCD,)) as cluster:
        cluster.start()
        etcd, backup = cluster.members["a"], tmp_path / "backup.db"
        cluster.ctl("put", "key", "right")
        cluster.ctl("snapshot", "save", f"{backup}")
        etcd.kill()
        etcd.data_dir.rename(tmp_path / "old")
        prefixes = "--name", "--data-dir", "--initial-"
        flags = [flag for flag in etcd.command if flag.startswith(prefixes)]
        flags += ["--bump-revision=1000", "--mark-compacted"]
        run_command(tool("etcdutl"), "snapshot", "restore", backup, *flags)
        etcd.start()
        learner = cluster.join("b", "lmdb", voter=False)
        assert_agrees(learner, etcd)
        plant_value(learner)
        wait_for_report(learner, "b")


@pytest.mark.long
def test_beside_an_earlier_release(tmp_path):
    """During a rolling upgrade, the new member reports a difference."""
    with Cluster(tmp_path, ["lmdb", "lmdb"]) as cluster:
        old, new = cluster.members.values()
        old.command = [*release(RELEASE, tmp_path / "release"), *old.command[1:]]
        new.command = cluster.command(new, FREQUENT)
        cluster.start()
        cluster.ctl("put", "key", "right")
        assert_agrees(new, old)
        plant_value(new)
        wait_for_report(new, "a", "b")


def test_outvoted_server(tmp_path):
    """It fails probes and reads, also after a restart; clients and backups go on."""
    with Cluster(tmp_path, ["lmdb"] * 3, [FREQUENT]) as cluster:
        cluster.start()
        odd = cluster.members["c"]
        cluster.ctl("put", "key", "right", on=odd)
        plant_value(odd)
        odd.wait_for_log(lambda text: "has stopped serving" in text or None, 20)
        odd.restart()
        paths = ("/livez", "/readyz", "/health", "/health?serializable=true")
        assert [http_status(odd, path) for path in paths] == [200, 503, 503, 503]
        cluster.ctl("endpoint", "health", on=odd, fails=True)
        urls = ",".join(member.client_url for member in cluster.members.values())
        for _ in range(6):
            run_command(tool("etcdctl"), f"--endpoints={urls}", "put", "other", "1")
            assert cluster.ctl("get", "key", "--consistency=s") == "key\nright\n"
        cluster.ctl("snapshot", "save", f"{tmp_path / 'odd.db'}", on=odd)
        assert b"wrong" in (tmp_path / "odd.db").read_bytes()


def http_status(member, path):
    with closing(HTTPConnection(member.host, 2379, timeout=20)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status
