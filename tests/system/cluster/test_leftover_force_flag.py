"""Servers that keep ``--force-new-cluster`` after a recovery."""

from __future__ import annotations

import pytest

from tests.support.cluster import Cluster

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

FORCE = "--force-new-cluster"


@pytest.mark.sample("tcp")
@pytest.mark.parametrize("transport", ["tcp", "grpc", "etcd"])
def test_rebuilt_cluster_restarts_at_once(tmp_path, transport):
    """The survivor is back first, waits for its peer, and stays in their cluster."""
    flags = [f"--peer-transport={transport}", "--consensus=raft"]
    with Cluster(tmp_path, ["lmdb"], flags) as cluster:
        survivor = cluster.members["a"]
        cluster.start()
        survivor.command.append(FORCE)
        survivor.restart()
        added = cluster.add("b", "lmdb", learner=False)
        cluster.kill()

        survivor.spawn()
        survivor.wait_for_log(lambda log: "may be left over" in log or None)
        added.start()
        cluster.await_ready(survivor)
        assert f"ignoring {FORCE}" in survivor.run_log_text
        cluster.ctl("put", "key", "shared", on=added)
        assert cluster.ctl("get", "key", on=survivor) == "key\nshared\n"


def test_new_flag_beside_a_working_cluster(tmp_path):
    """The start is refused, and succeeds once the others have stopped."""
    with Cluster(tmp_path, ["lmdb"] * 3) as cluster:
        cluster.start()
        member = cluster.members["a"]
        member.stop()
        member.command.append(FORCE)
        member.spawn()
        assert member.wait() != 0
        assert "would split the cluster" in member.run_log_text
        cluster.kill()
        member.start()
        cluster.ctl("put", "key", "alone", on=member)
