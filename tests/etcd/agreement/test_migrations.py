"""A move from etcd keeps the acknowledged state, also after an untidy end."""

from functools import partial

import pytest

import revstore
from revstore.cli.main import main
from revstore.proto import rpc_pb2 as rpc
from tests.etcd.agreement.traffic import Traffic
from tests.support import etcd
from tests.support.cluster import Cluster
from tests.support.process import REVSTORE, run_command, wait_for
from tests.support.releases import LEGACY_RELEASE, release
from tests.support.requests.random_logged import ROLES, USERS
from tests.support.servers.backups import backup_of
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD


def migrate(cluster, member):
    """Turn a stopped etcd member into a revstore member; return the exit status."""
    source = cluster.path / member.name
    member.data_dir = source.with_suffix(".migrated")
    member.backend = "lmdb"
    member.command = cluster.command(member, "--peer-transport=tcp")
    return main(["migrate", str(source), *member.command[2:]])


@pytest.mark.long
@pytest.mark.parametrize("leaders_value", ["right", "wrong"])
def test_lagging_member_waits_for_a_confirmed_leader(tmp_path, leaders_value):
    """A leader with other data cannot make itself a majority by sending a snapshot."""
    right = backup_of(tmp_path / "right", "right")
    leaders = backup_of(tmp_path / "leaders", leaders_value)
    with MixedCluster(tmp_path, (ETCD,) * 3) as cluster:
        lagging, other, leader = cluster.members.values()
        for member, file in (lagging, right), (other, right), (leader, leaders):
            names = ("--name", "--init", "--data-dir")
            flags = [flag for flag in member.command if flag.startswith(names)]
            run_command(etcd.tool("etcdutl"), "snapshot", "restore", file, *flags)
        cluster.start()
        cluster.make_leader(leader)
        lagging.stop()
        cluster.ctl("put", "later", "", on=leader)
        for member in lagging, other, leader:
            member.stop()
            assert migrate(cluster, member) == 0
        lagging.spawn()
        leader.spawn()
        wait_for(lambda: "a lagging member waits" in leader.run_log_text, "the advice")
        other.spawn()
        if leaders_value == "wrong":
            wait_for(lambda: "differs" in leader.run_log_text, "the report")
            assert "ready to serve" not in leader.run_log_text
            cluster.kill()
            for member in lagging, other:
                member.command.append("--digest-check-time=0")
                member.spawn()
        cluster.await_ready(lagging)
        with revstore.connect(lagging.client_url) as client:
            assert client.get("key").value == b"right"
            assert client.get("later") is not None


def maybe_stop_cleanly(member):
    """Start and stop etcd. It serves just before it handles signals, so it may die."""
    member.start()
    member.stop()
    return "received signal" in member.run_log_text


@pytest.mark.skipif(etcd.ETCD is None, reason=etcd.NO_ETCD)
def test_killed_old_etcd_loses_no_write(tmp_path, capsys):
    """Only etcd 3.7 checks the keys of a lease that a transaction uses."""
    with MixedCluster(tmp_path, (ETCD,), "--bcrypt-cost=4") as cluster:
        member = cluster.members["a"]
        unflushed = ("--logger=zap", "--backend-batch-interval=1h")
        old_command = member.command = [etcd.ETCD, *member.command[1:], *unflushed]
        cluster.start()
        with Traffic([member], 0) as traffic:
            traffic.enable_auth()
            traffic.call(member, "Lease/LeaseGrant", ID=5, TTL=900)
            traffic.call(member, "KV/Put", key=b"root's", lease=5)
            put = rpc.RequestOp(request_put={"key": b"c", "lease": 5})
            traffic.call(member, "KV/Txn", USERS[0], success=[put])
            member.kill()
            assert migrate(cluster, member) != 0
            assert "start etcd once more" in capsys.readouterr().err
            member.backend, member.command = ETCD, old_command
            wait_for(partial(maybe_stop_cleanly, member), "a clean stop of etcd")
            assert migrate(cluster, member) == 0
            member.start()
            assert traffic.call(member, "KV/Range", key=b"c").count == 1


def test_new_member_agrees_with_a_legacy_replay(tmp_path):
    """Release 0.4 has replayed etcd's log by its own rules, and its state lives on."""
    with MixedCluster(tmp_path, (ETCD,), "--bcrypt-cost=4") as cluster:
        founder = cluster.members["a"]
        cluster.start()
        with Traffic([founder], 0) as traffic:
            traffic.enable_auth()
            for kind, end in ("READ", b"z"), ("READ", b""), ("WRITE", b""):
                perm = {"permType": kind, "key": b"x", "range_end": end}
                traffic.call(
                    founder, "Auth/RoleGrantPermission", name=ROLES[0], perm=perm
                )
            old_program = release(LEGACY_RELEASE, tmp_path / "release")
            traffic.join(cluster, "b", "lmdb", old_program)
            heir = cluster.members["b"]
        cluster.kill()
        del cluster.members["a"]
        cluster.command = partial(Cluster.command, cluster)  # The tcp peer transport.
        heir.command = cluster.command(heir, "--force-new-cluster")
        heir.start()
        with Traffic([heir], 0) as traffic:
            traffic.join(cluster, "c", "lmdb", [REVSTORE])
            traffic.check_agreement()
