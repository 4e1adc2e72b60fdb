"""Real members report damage, repair it if they can, and otherwise keep their files."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.startup import layout
from tests.support.cluster import Cluster, MemberProcess
from tests.support.faults.damage import digest, flip_pattern
from tests.support.servers import members

pytestmark = pytest.mark.slow

DATA = {b"balance": b"amount=1000", b"other": b"x"}
FLAGS = ("--scrub-interval=0", "--snapshot-count=2", "--snapshot-catchup-entries=1")


def flip_value(member: MemberProcess) -> None:
    flip_pattern(member.data_dir / "member" / "lmdb" / "data.mdb", DATA[b"balance"])


@pytest.mark.etcd
def test_repair_waits_for_a_quorum(tmp_path: Path) -> None:
    """A read finds the damage; the member says so, and rebuilds when peers return."""
    with Cluster(tmp_path, ("lmdb",) * 3, FLAGS) as cluster:
        a, b, c = cluster.members.values()
        wal_dir = f"--wal-dir={tmp_path / 'log'}"
        a.command.append(wal_dir)
        cluster.start()
        members.put(a, DATA)
        assert a.stop() == 0
        # Without peers in its flags, the member relies on the saved addresses.
        alone = f"--initial-cluster=a={a.peer_url}"
        a.command = cluster.command(a, wal_dir, alone, "--election-timeout=2500")
        a.start()
        b.kill()
        c.kill()
        flip_value(a)
        assert not members.call(a, "kv/range", key="YmFsYW5jZQ==", serializable=True)
        members.until(
            lambda: "raft" not in members.request(a, "/debug/vars")[1], "stop"
        )
        members.until(lambda: members.metric(a, "revstore_damaged"), "the report")
        for path in ("/health", "/readyz"):
            status, text = members.request(a, path)
            assert (status, "balance" in text) == (503, True), text
        assert members.request(a, "/livez")[0] == 200
        assert members.request(a, "/v3/kv/range", {"key": "AA=="})[0] == 503
        assert "is repairing its data" in cluster.ctl("put", "k", "v", on=a, fails=True)
        assert not (a.data_dir / files.DAMAGED).exists()
        b.spawn()
        c.spawn()
        members.assert_consistent(cluster, DATA)
        assert members.metric(a, "revstore_repairs_total") == 1
        assert (a.data_dir / files.DAMAGED / "member" / "lmdb" / "data.mdb").exists()


@pytest.mark.parametrize("has_lost_log", [False, True])
def test_two_of_three(tmp_path: Path, long_run: bool, has_lost_log: bool) -> None:
    """With no quorum left, a member keeps its intact log and copies only the backend.

    Regression: the leader still counted each as active, so both gave up their logs.
    """
    if not (has_lost_log or long_run):
        pytest.skip("needs --long")
    with Cluster(tmp_path, ("lmdb",) * 3, FLAGS) as cluster:
        cluster.start()
        members.put(cluster.members["a"], DATA)
        for member in cluster.members.values():
            member.restart()  # The value is now in the backend.
        members.assert_consistent(cluster, DATA)
        leader, *victims = sorted(
            cluster.members.values(),
            key=lambda member: -members.metric(member, "etcd_server_is_leader"),
        )
        for victim in victims:
            flip_value(victim)
        if has_lost_log:
            for file in (victims[0].data_dir / "member" / "wal").glob("*.wal"):
                file.unlink()
        for victim in victims:
            key = "YmFsYW5jZQ=="
            assert not members.call(victim, "kv/range", key=key, serializable=True)
        members.put(leader, {b"later": b"1"})
        members.assert_consistent(cluster, DATA | {b"later": b"1"})
        kept_log = ["replaced the damaged backend" in v.run_log_text for v in victims]
        assert kept_log == [not has_lost_log, True]
        for victim in victims:
            assert (victim.data_dir / "damaged/member/lmdb/data.mdb").exists()


@pytest.mark.etcd
def test_member_that_is_removed_while_it_is_empty_exits(tmp_path: Path) -> None:
    """No leader contacts it any more, so it must connect to its peers by itself."""
    with Cluster(tmp_path, ("lmdb",) * 3, FLAGS) as cluster:
        cluster.start()
        a, b, c = cluster.members.values()
        members.put(a, DATA)
        member_id = c.member_id
        assert c.stop() == 0
        for file in (c.data_dir / "member" / "wal").glob("*.wal"):
            file.unlink()
        # The peers can answer its questions, but no leader can reach its new log.
        command = list(c.command)
        c.command.append(f"--listen-peer-urls=http://{c.host}:2381")
        c.spawn()
        c.wait_for_log(lambda line: "starting empty" in line)
        cluster.ctl("member", "remove", member_id, on=[a, b])
        assert c.wait() == 0
        c.command = command
        c.spawn()
        assert c.wait() == 0
        assert "was removed from the cluster" in c.run_log_text


@pytest.mark.long
def test_damage_does_not_spread(tmp_path: Path) -> None:
    """A damaged leader sends no snapshot; without a healthy quorum it keeps its files."""
    flags = (*FLAGS, "--set=segment.segment_bytes=65536")
    with Cluster(tmp_path, ("lmdb",) * 3, flags) as cluster:
        cluster.start()
        a, b, c = cluster.members.values()
        members.put(a, DATA)
        assert c.stop() == 0
        fillers = {b"filler-%d" % number: bytes(30_000) for number in range(12)}
        for key, value in fillers.items():
            members.put(a, {key: value})
        assert (a.stop(), b.stop()) == (0, 0)
        flip_value(a)
        a.spawn()
        c.spawn()
        assert a.wait() == 1
        assert "--salvage" in a.run_log_text
        assert "applied snapshot" not in c.run_log_text
        assert not (a.data_dir / files.DAMAGED).exists()
        # A kill in the middle of the repair changes nothing.
        files.RepairFiles(a.data_dir, None, "lmdb").set_aside(keep_log=False)
        b.spawn()
        a.spawn()
        members.assert_consistent(cluster, DATA | fillers)


def test_single_member_stops_until_its_data_is_intact(tmp_path: Path) -> None:
    """It names the way out, and from then on verifies its data before it serves."""
    with Cluster(tmp_path, ("lmdb",), FLAGS) as cluster:
        cluster.start()
        (a,) = cluster.members.values()
        members.put(a, DATA)
        a.restart()
        data_file = a.data_dir / "member" / "lmdb" / "data.mdb"
        flip_value(a)
        assert members.contents(a) is None
        assert a.wait() == 1
        assert "--salvage" in a.run_log_text
        before = digest(a.data_dir)
        a.spawn()
        assert a.wait() == 1
        assert "balance" in a.run_log_text
        assert digest(a.data_dir) == before
        flip_pattern(data_file, b"`mount=1000")
        a.start()
        assert members.contents(a) == DATA
        assert not (a.data_dir / layout.SUSPECT).exists()


def test_member_with_a_lost_write_stays_stopped(tmp_path: Path) -> None:
    """After a stale copy's vote, the member that has the write keeps it and exits."""
    with Cluster(tmp_path, ("lmdb",) * 3) as cluster:
        cluster.start()
        a, b, c = cluster.members.values()
        assert (b.stop(), c.stop()) == (0, 0)
        shutil.copytree(c.data_dir, tmp_path / "copy")
        c.start()
        members.put(a, DATA)
        # A handover would raise the term, so that "a" wins and nothing is lost.
        c.kill()
        assert a.stop() == 0
        shutil.rmtree(c.data_dir)
        (tmp_path / "copy").rename(c.data_dir)
        b.spawn()
        c.start()
        for _ in range(2):
            a.spawn()
            assert a.wait() == 1
            assert "may have lost acknowledged writes" in a.run_log_text
        assert "listening for members" not in a.run_log_text
        b.kill()
        c.kill()
        a.command = cluster.command(a, "--force-new-cluster")
        a.start()
        assert members.contents(a) == DATA
        assert not (a.data_dir / layout.DIVERGED).exists()
