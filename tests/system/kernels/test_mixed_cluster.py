"""Members with and without kernels form one cluster."""

import random
from contextlib import ExitStack
from types import SimpleNamespace

import grpc
import pytest

from revstore.common import kernels
from revstore.proto import rpc_pb2
from tests.support.cluster import Cluster
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.kernels import needs_kernels
from tests.system.kernels.compare_writes import LEASES, METHODS, TAGS, Requests

TIMEOUT_S = 60


def ask(channel, name, request):
    response = getattr(rpc_pb2, type(request).__name__.replace("Request", "Response"))
    call = channel.unary_unary(f"/etcdserverpb.{name}")
    data = call(request.SerializeToString(), timeout=TIMEOUT_S, wait_for_ready=True)
    return response.FromString(data)


def state(channel):
    """Return a member's keys, leases and hash, after it has caught up."""
    keys = ask(channel, "KV/Range", rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
    leases = ask(channel, "Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest()).leases
    request = rpc_pb2.HashKVRequest(revision=keys.header.revision)
    hashed = ask(channel, "Maintenance/HashKV", request)
    ids = sorted(lease.ID for lease in leases)
    return keys.header.revision, hashed.hash, list(keys.kvs), ids


@needs_kernels
@pytest.mark.slow
@pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)
def test_equal_hashes(tmp_path):
    """Random writes through every member, under both kinds of leader, and a replay."""
    rng, store = random.Random(1), SimpleNamespace(revision=1)
    requests = Requests(rng, store)
    writes = [tag for tag in TAGS if not METHODS[tag].startswith("Lease")]
    with Cluster(tmp_path) as cluster, ExitStack() as stack:
        compiled, _, python = members = list(cluster.members.values())
        python.command[:0] = ["env", f"{kernels.VARIABLE}=0"]
        cluster.start()
        assert "switched off" in python.log_path.read_text()
        assert "switched off" not in compiled.log_path.read_text()
        channels = [
            stack.enter_context(grpc.insecure_channel(f"{member.host}:2379"))
            for member in members
        ]
        for lease in LEASES:
            grant = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=3600)
            ask(channels[0], "Lease/LeaseGrant", grant)
        for leader in (python, compiled):
            cluster.ctl("move-leader", leader.member_id)
            for _ in range(40):
                tag, requests.oddness = rng.choice(writes), rng.choice((0, 0, 1))
                call = rng.choice(channels).unary_unary(f"/etcdserverpb.{METHODS[tag]}")
                messages = [requests.message(tag) for _ in range(25)]
                for future in [call.future(data, TIMEOUT_S) for data in messages]:
                    if future.exception() is None:
                        # Every response has its header in the same field.
                        reply = rpc_pb2.CompactionResponse.FromString(future.result())
                        store.revision = reply.header.revision
        compiled.kill()
        compiled.spawn()
        cluster.await_ready(compiled)
        cluster.leader()
        first, second, third = map(state, channels)
    assert first == second == third
    assert first[0] > 800
