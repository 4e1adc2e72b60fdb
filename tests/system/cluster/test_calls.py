"""Servers forward requests to the leader, and compare their data."""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.checked import checked
from tests.support.cluster import Cluster, MemberProcess
from tests.support.process import wait_for

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

CHECKS = (
    "--feature-gates=InitialCorruptCheck=true,CompactHashCheck=true",
    "--corrupt-check-time=1s",
    "--compact-hash-check-time=1s",
)


def test_followers_forward_lease_requests(cluster: Cluster) -> None:
    """Leases can be renewed and queried via a follower, even after a leader change."""
    follower = cluster.followers()[0]
    text = cluster.ctl("lease", "grant", "30", on=follower)
    lease = text.split()[1]
    cluster.ctl("put", "k", "v", f"--lease={lease}", on=follower)
    text = cluster.ctl("lease", "keep-alive", "--once", lease, on=follower)
    assert "keepalived with TTL(30)" in text
    text = cluster.ctl("lease", "timetolive", lease, "--keys", on=follower)
    assert "granted with TTL(30s)" in text
    assert "attached keys([k])" in text
    old_leader = cluster.leader()
    follower = cluster.followers()[0]
    old_leader.kill()
    text = cluster.ctl("lease", "keep-alive", "--once", lease, on=follower)
    assert "keepalived with TTL(30)" in text


def test_followers_forward_promotions(cluster: Cluster) -> None:
    """The leader checks whether the learner is ready."""
    learner = cluster.add("d", "lmdb", learner=True)
    follower = next(m for m in cluster.followers() if m is not learner)
    cluster.promote(learner, through=follower)
    cluster.ctl("member", "remove", learner.member_id, on=follower)
    assert cluster.ctl("member", "list", on=follower).count("started") == 3


def test_token_is_valid_on_all_members(cluster: Cluster) -> None:
    """etcdctl gets a token from one endpoint, and uses it for all of them."""
    cluster.ctl("user", "add", "root:pw")
    cluster.ctl("user", "grant-role", "root", "root")
    cluster.ctl("auth", "enable")
    members = list(cluster.members.values())
    for member in members:
        cluster.ctl("put", "k", member.name, "--user=root:pw", on=member)
    text = cluster.ctl("get", "k", "--user=root:pw", on=members)
    assert text == f"k\n{members[-1].name}\n"


def test_consistent_members_pass_all_checks(tmp_path: Path) -> None:
    """Members on different backends agree on hashes during writes and compactions."""
    with Cluster(tmp_path, ("lmdb", "rocksdb", "memory"), CHECKS) as cluster:
        cluster.start()
        for number in range(30):
            cluster.ctl("put", f"k{number % 7}", f"v{number}")
        cluster.ctl("compact", "20")

        def is_logged(text: str) -> bool:
            pattern = rf'{text}.*"compared":3.*"hashes":1'
            logs = "".join(member.log_text for member in cluster.members.values())
            return re.search(pattern, logs) is not None

        for check in ("peer corruption", "compaction hash"):
            wait_for(partial(is_logged, f"finished {check} check"), check)
        member = cluster.followers()[0]
        member.kill()
        member.start()
        assert is_logged("initial corruption checking passed")
        assert cluster.ctl("alarm", "list") == ""


def corrupt_row(member: MemberProcess) -> None:
    """Change a value in a stopped member's backend, as a bug would: with a checksum."""
    path = member.data_dir / "member" / member.backend
    engine = PluginManager().make_backend(member.backend, path, tables.KEYSPACES)
    backend = checked(engine)
    with closing(backend), closing(backend.snapshot()) as snapshot:
        batch = WriteBatch()
        for rows in snapshot.scan(tables.CURRENT, b"", None):
            for key, row in rows:
                if b"precious" in row:
                    changed = row.replace(b"precious", b"worthles")
                    batch.put(tables.CURRENT, key, changed)
        assert batch.keyspaces
        backend.write(batch, Durability.SYNC)


def test_corrupt_row_is_detected(tmp_path: Path) -> None:
    """The leader raises an alarm, and the member then fails its startup check."""
    with Cluster(tmp_path, ("lmdb", "lmdb", "lmdb"), CHECKS[1:]) as cluster:
        cluster.start()
        cluster.ctl("put", "k", "precious")
        corrupt = cluster.followers()[0]
        assert corrupt.stop() == 0
        corrupt_row(corrupt)
        corrupt.start()
        text = wait_for(lambda: cluster.ctl("alarm", "list"), "the alarm")
        assert text == f"memberID:{int(corrupt.member_id, 16)} alarm:CORRUPT \n"
        text = cluster.ctl("put", "more", "1", fails=True)
        assert "etcdserver: corrupt cluster" in text
        corrupt.kill()
        corrupt.command.append(CHECKS[0])
        corrupt.spawn()
        assert corrupt.wait() != 0
        assert "differs at revision" in corrupt.run_log_text
