"""Servers that come back after a forced recovery."""

from __future__ import annotations

import pytest

from tests.support.cluster import Cluster
from tests.support.process import wait_for
from tests.support.releases import BEFORE_DEPLOYMENTS, release

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

READY = "ready to serve"
FORCED_OUT = "was forced into a new cluster without this member"


def wait_for_text(member, text):
    member.wait_for_log(lambda log: text in log or None)


def force(member, flag="--force-new-cluster"):
    member.command.append(flag)
    member.start()
    member.command.pop()


def let_members_note_their_links(cluster):
    """They do so twice per election timeout, and no lease expires faster than that."""
    lease = cluster.ctl("lease", "grant", "1").split()[1]
    wait_for(lambda: lease not in cluster.ctl("lease", "list"), "the expiry")


def test_returning_members_never_serve(tmp_path):
    """They say what to do, and stay stopped even once the survivor is out of reach."""
    with Cluster(tmp_path, ("lmdb",) * 3) as cluster:
        cluster.start()
        cluster.kill()
        survivor, *returning = cluster.members.values()
        force(survivor)
        for _ in range(2):
            for member in returning:
                member.spawn()
            for member in returning:
                assert member.wait() == 1
                assert FORCED_OUT in member.run_log_text
                assert "empty this member's data directory" in member.run_log_text
                assert READY not in member.run_log_text
            survivor.kill()


@pytest.mark.long
def test_only_a_member_without_own_writes_starts_over(tmp_path):
    """With automatic membership, the other one keeps what the survivor has missed."""
    with Cluster(tmp_path, ("lmdb",) * 5, ["--auto-membership"]) as cluster:
        cluster.start()
        behind, survivor, ahead, *_ = cluster.members.values()
        behind.stop()
        cluster.ctl("put", "kept", "1", on=survivor)
        survivor.stop()
        cluster.ctl("put", "missed", "1", on=ahead)
        cluster.kill()
        force(survivor, "--force-new-cluster-once=1")

        ahead.spawn()
        assert ahead.wait() == 1
        assert "--salvage" in ahead.run_log_text
        assert not (ahead.data_dir / "damaged").exists()
        behind.spawn()
        assert behind.wait() == 0
        behind.spawn()
        wait_for_text(behind, "joining the cluster")


@pytest.mark.sample("tcp")
@pytest.mark.parametrize("transport", ["tcp", "etcd"])
def test_running_majority_doubts_a_survivor_without_a_record(tmp_path, transport):
    """Such is one that runs an older release."""
    with Cluster(tmp_path, ("lmdb",) * 3, [f"--peer-transport={transport}"]) as cluster:
        cluster.start()
        let_members_note_their_links(cluster)
        mistaken, *majority = cluster.members.values()
        mistaken.stop()
        mistaken.command[:1] = release(BEFORE_DEPLOYMENTS, tmp_path / "release")
        force(mistaken)
        for member in majority:
            wait_for_text(member, "while this one had a majority")
        cluster.ctl("put", "kept", "1", on=majority)


def test_running_majority_outlives_a_forced_member(tmp_path):
    """It goes on, also after all its members have restarted together."""
    with Cluster(tmp_path, ("lmdb",) * 3) as cluster:
        cluster.start()
        mistaken, *majority = cluster.members.values()
        mistaken.stop()
        (mistaken.data_dir / "cluster.json").unlink()  # So it cannot ask its peers.
        force(mistaken)
        for member in majority:
            wait_for_text(member, "while this one had a majority")
        cluster.ctl("put", "kept", "1", on=majority)
        for member in majority:
            member.kill()
        for member in majority:
            member.spawn()
        for member in majority:
            cluster.await_ready(member)
            assert cluster.ctl("get", "kept", on=member) == "kept\n1\n"
