"""Fuzz a cluster whose members use different backends.

The members are real replicas in one process on a virtual clock. No request may make
them diverge or prevent one from restarting.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest
from google.protobuf.message import Message

from revstore.errors import ApiError
from revstore.interfaces.backend import Pair
from revstore.proto import rpc_pb2 as rpc
from revstore_member.api.inprocess import DirectCall, DirectStream
from revstore_member.replica.replica import Replica
from revstore_member.state.apply.requests import PARSERS
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import Tag
from tests.support.members.virtual_cluster import VirtualCluster, VirtualMember
from tests.support.requests.malformed import RequestGenerator
from tests.system.fuzz.runs import SEED_VARIABLE
from tests.system.fuzz.target import Rpc, methods

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]

BACKENDS = {"a": "lmdb", "b": "rocksdb", "c": "memory"}
ROUNDS, ROUNDS_LONG = 2, 100
BATCHES, BATCH_SIZE = 70, 15
"""About a thousand requests per round."""
RESTART_EVERY = 10
REQUEST_BYTES_MAX = 3 << 20
"""Larger than the longest accepted key."""
WEIGHTS = {"KV": 8, "Lease": 3, "Auth": 2, "Maintenance": 1, "Cluster": 1}
IDENTITIES = ("root", "root", "root", "u", "")
STREAMS = (
    ("/etcdserverpb.Watch/Watch", rpc.WatchRequest.DESCRIPTOR),
    ("/etcdserverpb.Lease/LeaseKeepAlive", rpc.LeaseKeepAliveRequest.DESCRIPTOR),
)


class ClusterFuzzer:
    """The cluster being fuzzed."""

    def __init__(self, path: Path, seed: int) -> None:
        self.random = Random(seed)
        self.requests = RequestGenerator(self.random, valid_fraction=0.75)
        self.cluster = VirtualCluster(
            path,
            backends=BACKENDS,
            max_request_bytes=REQUEST_BYTES_MAX,
            bcrypt_cost=4,
            certificate_users=True,
            snapshot_count=300,
            catchup_entries=50,
        )
        self.cluster.elect("a")
        for member in self.cluster.members.values():
            self._verify_proposals(member.replica)
        self.outcomes: Counter[str] = Counter()
        self._methods = [
            method
            for service, weight in WEIGHTS.items()
            for method in methods(service) * weight
        ]

    def _verify_proposals(self, replica: Replica) -> None:
        """Assert that each proposal equals what peers will parse from its payload."""
        propose: Any = replica.propose
        propose_group = replica.propose_group

        def checked(tag: int, payload: bytes, request: Any, *rest: Any) -> None:
            assert PARSERS[tag](payload) == request, (tag, payload[:200])
            propose(tag, payload, request, *rest)

        def checked_group(tag: int, payloads: Any, requests: Any, *rest: Any) -> Any:
            assert list(map(PARSERS[tag], payloads)) == requests
            return propose_group(tag, payloads, requests, *rest)

        patched: Any = replica
        patched.propose, patched.propose_group = checked, checked_group

    def fuzz(self) -> None:
        """Send a batch of concurrent requests, spread over all members."""
        calls = [self._call() for _ in range(BATCH_SIZE)]
        self.cluster.settle()
        for _ in range(200):
            if all(
                call.outcome is not None for call in calls if type(call) is DirectCall
            ):
                break
            self.cluster.advance(0.1)
        for call in calls:
            if isinstance(call, DirectStream):
                call.cancel()
                continue
            assert call.outcome is not None, "a call got no response"
            failed = isinstance(call.outcome, ApiError)
            assert "report this" not in str(call.outcome), call.outcome
            self.outcomes["rejected" if failed else "succeeded"] += 1

    def _call(self) -> DirectCall | DirectStream:
        random = self.random
        member = random.choice(self.cluster.up)
        metadata = {":client-common-name": random.choice(IDENTITIES)}
        if random.random() < 0.05:
            path, descriptor = random.choice(STREAMS)
            stream = member.stream(path, metadata)
            for _ in range(3):
                stream.push(self.requests.request(descriptor))
            return stream
        method: Rpc = random.choice(self._methods)
        raw = self.requests.request(method.request.DESCRIPTOR)
        if method.server_stream:
            stream = member.stream(method.path, metadata)
            stream.push(raw)
            stream.half_close()
            return stream
        return member.raw_call(method.path, raw, metadata)

    def restart(self) -> None:
        """Kill and restart one member while the others keep running."""
        name = self.random.choice(sorted(BACKENDS))
        member = self.cluster[name]
        member.crash()
        if self.random.random() < 0.5:
            self.fuzz()
        member.start()
        self._verify_proposals(member.replica)

    def recover(self) -> None:
        """Undo changes that make most requests fail: alarms, auth, extra members."""
        self.cluster.until(self.cluster.leaders, seconds=60)
        leader = self.cluster.leaders()[0]
        replica = leader.replica
        for alarm in replica.alarms.members():
            request = rpc.AlarmRequest(
                action=rpc.AlarmRequest.DEACTIVATE,
                memberID=alarm.memberID,
                alarm=alarm.alarm,
            )
            self._propose(leader, Tag.ALARM, request)
        self._propose(leader, Tag.AUTH_DISABLE, rpc.AuthDisableRequest())
        original_ids = {
            member.replica.member_id for member in self.cluster.members.values()
        }
        for listed in replica.cluster.members():
            if listed.ID not in original_ids:
                remove = rpc.MemberRemoveRequest(ID=listed.ID)
                call = leader.call("Cluster/MemberRemove", remove)
                self.cluster.until(lambda call=call: call.outcome is not None)  # type: ignore[misc]

    def _propose(self, leader: VirtualMember, tag: Tag, request: Message) -> None:
        results: list[object] = []
        leader.replica.proposer.propose_internal(tag, request, results.append)
        self.cluster.until(lambda: results)

    def check(self) -> None:
        """Assert that all members are running and have the same data."""
        replicas = [member.replica for member in self.cluster.members.values()]
        for replica in replicas:
            assert replica.failure is None, replica.failure
            assert not replica.stopped
        self.cluster.until(
            lambda: len({replica.store.applied_index for replica in replicas}) == 1
        )
        for read in (lambda store: store.hash_kv(0), _system_rows):
            first, *others = [read(replica.store) for replica in replicas]
            assert [first] * 2 == others, (first, others)


def _system_rows(store: Store) -> dict[str, list[Pair]]:
    """Return the stored leases, alarms, users and members."""
    names = (*tables.SYSTEM_KEYSPACES, tables.LEASE_KEY)
    return {name: store.system.scan(name) for name in names}


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize over all seeds, or the one set in the environment."""
    override = os.environ.get(SEED_VARIABLE)
    count = ROUNDS_LONG if metafunc.config.getoption("--long") else ROUNDS
    metafunc.parametrize("seed", [int(override)] if override else range(count))


@pytest.mark.soak
@pytest.mark.sample("0")
def test_members_stay_consistent(tmp_path: Path, seed: int) -> None:
    """Whatever requests they receive, members stay consistent and can restart."""
    sys.stdout.write(f"replay with {SEED_VARIABLE}={seed}\n")
    fuzzer = ClusterFuzzer(tmp_path, seed)
    for number in range(1, BATCHES + 1):
        fuzzer.fuzz()
        if number % RESTART_EVERY == 0:
            fuzzer.restart()
            fuzzer.recover()
            fuzzer.check()
    fuzzer.cluster.close()
    outcomes = fuzzer.outcomes
    assert min(outcomes["succeeded"], outcomes["rejected"]) > outcomes.total() // 10
