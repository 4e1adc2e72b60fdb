"""Random requests leave etcd and revstore members in the same state."""

from __future__ import annotations

from pathlib import Path
from random import Random

import grpc

from revstore.proto import rpc_pb2
from tests.support.differential.generate import Generator
from tests.support.differential.harness import get_seed
from tests.support.differential.ops import UNARY, Unary
from tests.support.process import wait_for
from tests.support.servers.content import Api, dump_state
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD

WRITES = {"Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke", "Alarm"}
OPS, OPS_LONG = 800, 10_000
ROUNDS = 4
"""Number of leadership changes per run."""


def test_every_request_has_the_same_effect(tmp_path: Path, long_run: bool) -> None:
    """Data, leases, events and the hash at every revision match on both members.

    This holds whichever member leads or receives the request, and even for requests
    that only etcd accepts.
    """
    seed = get_seed(1)
    random = Random(seed)
    generator = Generator(random)
    with MixedCluster(tmp_path, (ETCD,)) as cluster:
        cluster.start()
        members = [cluster.members["a"], cluster.join("b", "lmdb")]
        with Api(members[0].address) as etcd, Api(members[1].address) as revstore:
            for round_number in range(ROUNDS):
                cluster.make_leader(members[round_number % 2])
                done = 0
                while done < (OPS_LONG if long_run else OPS) // ROUNDS:
                    for op in generator.next():
                        if isinstance(op, Unary) and op.name in WRITES:
                            send(random.choice((etcd, revstore)), op, generator)
                            done += 1
                revision = etcd.put("last", "x")
                wait_for(lambda at=revision: revstore.revision() >= at, f"seed {seed}")  # type: ignore[misc] # mypy cannot infer a lambda's default
                state = dump_state(etcd)
                assert state == dump_state(revstore), (
                    f"seed {seed}, round {round_number}"
                )
                start = state["compacted"] + 1
                assert etcd.events(start, revision) == revstore.events(start, revision)


def send(api: Api, op: Unary, generator: Generator) -> None:
    """Send a request, ignoring errors."""
    path = UNARY[op.name][0].removeprefix("/etcdserverpb.")
    fields = {field.name: value for field, value in op.request.ListFields()}
    try:
        reply = api(path, **fields)
    except grpc.RpcError:
        return
    generator.revision = max(generator.revision, reply.header.revision)
    if isinstance(op.request, rpc_pb2.CompactionRequest):
        generator.compacted = op.request.revision
