"""A member reads the rows of a lone entry while it waits for the entry's commit."""

from __future__ import annotations

from unittest import mock

import pytest

from revstore.common import kernels
from revstore.proto.rpc_pb2 import PutRequest, PutResponse
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from tests.support.members.virtual_cluster import VirtualCluster

PUT = PutRequest(key=b"k", value=b"new", prev_kv=True)


def flush_all(cluster: VirtualCluster) -> None:
    cluster.settle()
    for member in cluster.up:
        member.replica.flusher.flush_soon()
    cluster.settle()


@pytest.mark.parametrize("name", ["a", "b"], ids=["leader", "follower"])
def test_the_row_is_read_once_and_before_the_commit(
    cluster: VirtualCluster, name: str
) -> None:
    """Only the kernel decodes another member's entry cheaply enough to do it twice."""
    cluster["a"].write(b"k", b"old")
    flush_all(cluster)
    member = cluster[name]
    commit, view = member.replica.commit, member.replica.store.layers.snapshot
    commits_at_reads, get = [], CheckedView.get

    def record(self, table, key):
        if self is view and key == b"k":
            commits_at_reads.append(member.replica.commit)
        return get(self, table, key)

    with mock.patch.object(CheckedView, "get", record):
        response = PutResponse.FromString(member.request("KV/Put", PUT))
    assert response.prev_kv.value == b"old"
    is_early = name == "a" or kernels.status() == kernels.IN_USE
    assert commits_at_reads == [commit if is_early else commit + 1]


def test_a_row_that_was_read_early_does_not_outlive_a_change(
    cluster: VirtualCluster,
) -> None:
    """Each put sees the one before it, whether that was flushed meanwhile or not."""
    previous = b""
    for number in range(8):
        value = b"%d" % number
        request = PutRequest(key=b"k", value=value, prev_kv=True)
        member = cluster["abc"[number % 3]]
        response = PutResponse.FromString(member.request("KV/Put", request))
        assert response.prev_kv.value == previous
        previous = value
        if number % 4:
            flush_all(cluster)
