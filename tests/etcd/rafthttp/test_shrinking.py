"""Members take turns to shrink over etcd's peer protocol too."""

import os

import revstore
from tests.support.process import wait_for
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD


def test_etcd_blocks_no_turn(tmp_path):
    """The revstore members shrink, although etcd does not know their question."""
    cluster = MixedCluster(tmp_path, ("lmdb", "lmdb", ETCD))
    ours = [cluster.members[name] for name in "ab"]
    for member in ours:
        member.command = cluster.command(member, "--shrink-after=200ms")
    with cluster:
        cluster.start()
        with revstore.connect(ours[0].client_url, timeout_s=60) as client:
            for number in range(8):
                client.put(f"big/{number}", os.urandom(1 << 20))
            client.delete(prefix="big/")
            client.put("kept", "value")
            client.compact()
        for member in ours:
            wait_for(lambda m=member: "shrank" in m.run_log_text, "smaller files")
