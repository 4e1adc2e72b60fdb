"""Short requests can touch large rows, so a member handles few rows at a time."""

from __future__ import annotations

from unittest import mock

from revstore.proto.rpc_pb2 import TxnRequest
from revstore_member.state.mvcc.writes.layers import Layers
from tests.support.batches import DirectBatch
from tests.support.members.virtual_cluster import PACKAGE, VirtualCluster
from tests.support.requests import ops

CALLS, WIDTH = 8, 128
KEYS = [b"%d" % number for number in range(WIDTH)]


def send_together(cluster: VirtualCluster, request: TxnRequest) -> DirectBatch:
    batch, method = DirectBatch(CALLS), cluster["a"].table[f"{PACKAGE}KV/Txn"]
    batch.serve(method, [request.SerializeToString()] * CALLS, try_batch=True)
    return batch


def test_wide_transactions_are_not_fetched_together(cluster: VirtualCluster) -> None:
    """Neither the leader nor a follower loads the old rows of all of them at once."""
    batch = send_together(cluster, ops.txn(*map(ops.put, KEYS)))
    with mock.patch.object(
        Layers, "prefetch", autospec=True, side_effect=Layers.prefetch
    ) as prefetch:
        assert all(type(cluster.wait(call)) is bytes for call in batch.calls)
        revision = cluster["a"].replica.store.revision
        cluster.until(
            lambda: {m.replica.store.revision for m in cluster.up} == {revision}
        )
    assert max(len(call.args[1]) for call in prefetch.call_args_list) == WIDTH


def test_wide_transactions_are_answered_one_by_one(cluster: VirtualCluster) -> None:
    """Each response reaches the transport, and its memory limit, before the next."""
    store, revisions = cluster["a"].replica.store, []
    first = store.revision + 1
    batch = send_together(cluster, ops.txn(ops.put(b"k"), *map(ops.get, KEYS[1:])))
    call_type = type(batch.calls[0])
    reply = call_type.reply

    def record(call, message):
        revisions.append(store.revision)
        reply(call, message)

    with mock.patch.object(call_type, "reply", record):
        cluster.wait(batch.calls[-1])
    assert revisions == list(range(first, first + CALLS))
