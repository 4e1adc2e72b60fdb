"""With ``raft.lease_reads``, a leader's lease ends in time even if its ticks stop."""

import pytest

from revstore.proto import rpc_pb2
from revstore_member.replica.settings import PluginChoice
from tests.support.members.virtual_cluster import VirtualCluster

pytestmark = pytest.mark.slow

GET = rpc_pb2.RangeRequest(key=b"k")


@pytest.mark.parametrize("ticks_first", [False, True])
@pytest.mark.parametrize("reader", ["a", "b"])
def test_paused_leader_serves_no_stale_read(tmp_path, reader, ticks_first):
    """That holds for its own reads, and for those of a follower that paused with it."""
    consensus = PluginChoice("raft", {"lease_reads": True})
    with VirtualCluster(tmp_path, 5, consensus=consensus) as cluster:
        cluster.until(cluster.leaders)
        cluster.leaders()[0].replica.leadership.hand_over(cluster["a"].id)
        cluster.advance(1)
        cluster["a"].write(b"k", b"old")
        assert cluster["a"].call("KV/Range", GET).outcome, "the lease needs no message"

        cluster["a"].paused = cluster["b"].paused = True
        cluster.until(cluster.leaders)
        cluster["c"].write(b"k", b"new")
        cluster["a"].paused = cluster["b"].paused = False
        if ticks_first:
            cluster["a"].replica.tick()
        call = cluster[reader].call("KV/Range", GET)
        minority = {cluster["a"].id, cluster["b"].id}
        cluster.should_drop = lambda sender, to, data: {sender, to} != minority
        cluster.settle()
        assert call.outcome is None
