"""The counters behind etcd's metrics."""

from random import Random

import pytest

from revstore.common.steps import finish
from revstore.proto import rpc_pb2 as pb
from revstore_member.state.mvcc.reads.key_count import count_keys
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import KEYSPACES
from revstore_memory.backend import MemoryBackend


def test_key_count():
    """The count equals a scan's, after any writes and at any stage of a flush."""
    random, store, job = Random(1), Store(MemoryBackend(KEYSPACES)), None
    for _ in range(400):
        key, choice, txn = b"%d" % random.randrange(30), random.random(), store.begin()
        if choice < 0.6:
            txn.put(key, b"")
        else:
            finish(txn.delete(key, key + b"5" if choice < 0.7 else b"", None))
        txn.commit()
        if random.random() < 0.1:
            if job:
                job.run()
                store.flushes.end(job)
            job = None if job else store.flushes.begin()
        assert count_keys(store.layers) == len(store.range(RangeQuery(b"0", b"a")).kvs)
    store.suspend()
    assert count_keys(store.layers) is None


def test_leases(member):
    """Grants, renewals, revocations and expiries are counted."""
    for number in (1, 2, 3):
        member.call("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=number, TTL=2**number))
    member.stream("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=3))
    member.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=2))
    member.advance(3)
    counts = member.replica.lessor.counts
    assert (counts.granted, counts.renewed, counts.revoked, counts.expired) == (
        3,
        1,
        2,
        1,
    )


@pytest.mark.slow
def test_late_heartbeats_and_slow_read_indexes(cluster):
    """A healthy cluster counts neither, and each delay is counted once."""
    leader, follower = (cluster[name].replica.slow_requests for name in "ab")
    cluster["b"].request("KV/Range", pb.RangeRequest(key=b"k"))
    cluster.advance(1)
    assert (leader.late_heartbeats, follower.slow_read_indexes) == (0, 0)
    cluster.clock.time += 0.3
    cluster.advance(0.3)
    assert (leader.late_heartbeats, follower.late_heartbeats) == (2, 0)
    cluster.partition("b")
    cluster["b"].call("KV/Range", pb.RangeRequest(key=b"k"))
    cluster.advance(0.9)
    assert follower.slow_read_indexes == 1
