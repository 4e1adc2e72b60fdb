"""revstore stays away from etcd before 3.7, whose clusters migrate offline instead.

``OLD_ETCDS`` lists etcd programs, separated by colons; the default is the system's.
"""

import asyncio
import json
import os
from contextlib import nullcontext
from types import SimpleNamespace
from urllib.request import ProxyHandler, build_opener

import pytest

from revstore.errors import ConfigError, TransportError
from revstore_member.backup.file import open_snapshot
from revstore_member.backup.load import load_cluster_version
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.startup.conf_entries import draft_store
from revstore_member.server.etcd.old_members import check_versions
from revstore_member.server.etcd.versions import next_version
from revstore_member.state.apply.cluster import ClusterState
from tests.support import etcd
from tests.support.cluster import Cluster, free_host
from tests.support.process import wait_for
from tests.support.refusals import await_refusal, refusal
from tests.support.servers.backups import assert_consistent, prepare
from tests.support.servers.content import Api, dump_state, fill
from tests.support.servers.mixed_cluster import (
    ETCD,
    NEEDS_ETCD,
    MixedCluster,
    MixedMember,
)

pytestmark = NEEDS_ETCD

OLD_ETCDS = list(filter(None, os.environ.get("OLD_ETCDS", etcd.ETCD or "").split(":")))


@pytest.fixture(params=OLD_ETCDS)
def old(request, tmp_path):
    """A running cluster of three old etcd members."""
    with MixedCluster(tmp_path, (ETCD,) * 3, "--bcrypt-cost=4") as cluster:
        for member in cluster.members.values():
            member.command = [request.param, *member.command[1:], "--logger=zap"]
        cluster.start()
        yield cluster


def test_old_cluster_is_not_joined(old, tmp_path):
    """A learner and a member with data both exit with advice, and etcd is unharmed."""
    a, b, c = old.members.values()
    learner = MixedMember("d", tmp_path, "lmdb", free_host())
    old.ctl("member", "add", "d", f"--peer-urls={learner.peer_url}", "--learner")
    old.members["d"] = learner
    c.kill()
    learner.command = old.command(learner, "--initial-cluster-state=existing")
    assert "revstore migrate" in refusal(learner)
    assert not learner.data_dir.exists()

    # This member starts while no peer can report its version.
    a.kill()
    b.kill()
    source = c.data_dir
    c.data_dir = tmp_path / "migrated"
    c.backend = "lmdb"
    c.command = old.command(c)
    prepare(c, "migrate", source)
    c.spawn()
    wait_for(lambda: "listening for members" in c.run_log_text, "the peer port")
    a.spawn()
    b.start()
    assert "revstore migrate" in await_refusal(c)
    old.ctl("put", "key", "value", on=b)


@pytest.fixture(params=["migrate", "migrate after a kill", "restore"])
def way(request, long_run):
    if request.param != "migrate" and not long_run:
        pytest.skip("needs --long")
    return request.param


def test_old_cluster_moves_offline(tmp_path, way, old):
    """The ways that the guide names keep the history, leases, users and roles."""
    snapshot = tmp_path / "snapshot.db"
    with Api(old.members["a"].address) as api:
        fill(api)
        before = dump_state(api)
    old.ctl("--user=root:pw", "snapshot", "save", str(snapshot), on=old.members["a"])
    if way == "migrate":
        for member in old.members.values():
            member.stop()
    old.kill()
    hosts = (member.host for member in old.members.values())
    with Cluster(tmp_path / "new", hosts=lambda: next(hosts)) as new:
        for member in new.members.values():
            if way == "restore":
                prepare(member, "restore", snapshot, "--exact-revisions")
            else:
                prepare(member, "migrate", old.members[member.name].data_dir)
        new.start()
        with Api(new.members["b"].address) as api:
            after = dump_state(api.log_in())
        if way == "restore":
            before["alarms"] = []  # A restore leaves out the NOSPACE alarm.
        # etcd 3.4 has no AuthStatus.
        assert after == before | {"auth": before["auth"] or after["auth"]}
        assert_consistent(new)


@pytest.mark.parametrize(
    ("servers", "cluster", "error"),
    [
        (["3.7.1", None], "3.7.0", ""),
        (["3.7.1", None], "3.0.0", ""),
        (["3.7.1", None], "not_decided", ""),
        (["3.7.1", "3.7.0"], "3.6.0", ""),
        (["3.7.1", None], "3.6.0", "does not report"),
        (["3.7.1", "3.6.5"], "3.6.0", "runs etcd 3.6.5"),
        ([None, "3.4.23"], "not_decided", "runs etcd 3.4.23"),
        (["3.10.0"], "3.10.0", "too new"),
    ],
)
def test_versions_of_peers(servers, cluster, error):
    """The cluster's version stands in for that of a member that does not respond."""

    async def ask(url, *_):
        if (server := servers[int(url)]) is None:
            raise TransportError("down")
        return json.dumps({"etcdserver": server, "etcdcluster": cluster}).encode()

    urls = [[f"{number}"] for number in range(len(servers))]
    with pytest.raises(ConfigError, match=error) if error else nullcontext():
        asyncio.run(check_versions(urls, PeerSettings(SimpleNamespace(ask=ask), ()), 1))


@pytest.mark.parametrize(
    ("current", "lowest", "target", "expected"),
    [
        ("", None, "", "3.0.0"),
        ("3.6.0", (3, 7), "", "3.7.0"),
        ("3.6.0", None, "", "3.6.0"),
        ("3.7.0", (3, 7), "3.6.0", "3.6.0"),
        ("3.6.0", (3, 7), "3.6.0", "3.6.0"),
        ("3.7.0", (3, 7), "3.5.0", "3.7.0"),
    ],
)
def test_next_version(current, lowest, target, expected):
    """The version stays at a downgrade's target until the downgrade ends."""
    assert next_version(current, lowest, target) == expected


def wait_for_version(cluster, expected):
    def version(member):
        with build_opener(ProxyHandler({})).open(f"{member.peer_url}/version") as reply:
            return json.load(reply)["etcdcluster"]

    wait_for(lambda: set(map(version, cluster.running())) == {expected}, expected)


def check_snapshot_has_downgrade(cluster, member, file):
    """A member that catches up from this snapshot must not raise the version again."""
    cluster.ctl("snapshot", "save", str(file), on=member)
    state = ClusterState(draft_store(()))
    with open_snapshot(file) as database:
        load_cluster_version(database, state)
    assert state.downgrade_target() == "3.6.0"


def test_downgrade_in_a_mixed_cluster(tmp_path, long_run):
    """revstore refuses a downgrade, and carries out one that etcd has accepted."""
    with MixedCluster(tmp_path, (ETCD, "lmdb")) as cluster:
        cluster.start()
        a, b = cluster.members.values()
        with Api(a.address) as theirs, Api(b.address) as ours:
            for leader in (b, a) if long_run else (b,):
                wait_for_version(cluster, "3.7.0")
                cluster.make_leader(leader)
                with pytest.raises(Exception, match="replace every revstore member"):
                    ours("Maintenance/Downgrade", action="ENABLE", version="3.6")
                theirs("Maintenance/Downgrade", action="ENABLE", version="3.6")
                wait_for_version(cluster, "3.6.0")
                check_snapshot_has_downgrade(cluster, a, tmp_path / "snapshot.db")
                ours("Maintenance/Downgrade", action="CANCEL")
                assert not ours("Maintenance/Status").downgradeInfo.enabled
