"""A group of writes has the same outcomes as the same writes proposed one by one."""

from __future__ import annotations

from collections import Counter
from itertools import product
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock

import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore_member.api.inprocess import DirectCall
from revstore_member.replica.serving.pending import ProposalGroup, Proposals
from revstore_member.state.apply.entries import RequestEncoder
from revstore_member.state.plans import PutPlan
from revstore_member.state.requests import Tag
from tests.support.batches import DirectBatch
from tests.support.members.virtual_cluster import PACKAGE, VirtualCluster, VirtualMember
from tests.support.requests import ops

STEPS = ("put",) * 4 + ("cut", "heal", "elect", "wait", "deliver", "alarm")
METHODS = ("KV/Put", "KV/Put", "KV/Txn", "KV/Txn", "KV/DeleteRange", "Lease/LeaseGrant")
VALUE_SIZES = (1, 1, 1, 100_000)
"""Large values spread a group over several messages, which commit separately."""


def random_write(name: str, value: bytes, random: Random) -> Any:
    """Return a small request, which may fail or change nothing when it is applied."""
    key, other = (b"%d" % number for number in random.sample(range(5), 2))
    lease, prev_kv = random.choice([0, 0, 1, 2]), random.random() < 0.3
    put = ops.put(key, value, lease=lease, prev_kv=prev_kv)
    delete = ops.delete(other, prev_kv=prev_kv)
    exists = rpc_pb2.Compare(key=other, result="GREATER", target="MOD")
    if name == "Lease/LeaseGrant":
        return rpc_pb2.LeaseGrantRequest(ID=lease, TTL=1000)
    if name == "KV/Txn":
        guarded = ops.txn(put, delete, compare=[exists], failure=[ops.get(key)])
        return random.choice([guarded, ops.txn(put, ops.put(other))])
    return put.request_put if name == "KV/Put" else delete.request_delete_range


def write_some(member: VirtualMember, random: Random) -> list[DirectCall]:
    name, value = random.choice(METHODS), bytes(random.choice(VALUE_SIZES))
    requests = [random_write(name, value, random) for _ in range(random.randint(1, 9))]
    messages = [request.SerializeToString() for request in requests]
    batch = DirectBatch(len(messages))
    batch.serve(member.table[f"{PACKAGE}{name}"], messages, try_batch=True)
    return batch.calls


def run(path: Path, seed: int, *, grouped: bool) -> list[object]:
    """Put keys while messages are lost and leaders change; return all outcomes."""
    random, calls = Random(seed), []
    with VirtualCluster(path) as cluster:
        for member in cluster.up:
            if not grouped:
                member.replica.propose_group = lambda *_: False
        cluster.elect("a")
        for _ in range(60):
            member = random.choice([*cluster.up, *cluster.leaders() * 3])
            step = random.choice(STEPS)
            if step == "put":
                calls += write_some(member, random)
            elif step == "cut":
                cluster.partition(member.name)
            elif step == "heal":
                cluster.heal()
            elif step == "elect":
                member.replica.consensus.campaign()
            elif step == "wait":
                cluster.advance(random.choice([0.1, 2.5, 8]))
            elif step == "deliver":
                member.sync()
                cluster.deliver_some(random.randint(1, 3))
            else:
                action = random.choice(["ACTIVATE", "DEACTIVATE", "DEACTIVATE"])
                alarm = rpc_pb2.AlarmRequest(action=action, memberID=1, alarm="NOSPACE")
                calls.append(member.call("Maintenance/Alarm", alarm))
        pending = [member.replica.pending_proposals for member in cluster.up]
        for member in cluster.up:
            member.replica.stop()
            assert not member.replica.pending_proposals
            # As at a server's shutdown, this ends the calls that wait for a leader.
            member.table.leader_wait.close()
            member.run_due()
        assert all(call.outcome is not None for call in calls)
        hashes = [member.replica.store.hash_kv() for member in cluster.up]
        failed = [member.replica.proposer.pending.failed for member in cluster.up]
        return [*(call.outcome for call in calls), *pending, *hashes, *failed]


@pytest.mark.slow
def test_groups_match_single_proposals(tmp_path: Path, long_run: bool) -> None:
    """Responses, errors, counters and data are identical for each schedule."""
    failures = errors.LEADER_CHANGED, errors.NO_SPACE, errors.STOPPED, errors.TIMEOUT
    failures += errors.LEASE_NOT_FOUND, errors.LEASE_EXIST
    expected = {bytes, *(error.message for error in failures)}
    seen: Counter[object] = Counter()
    for seed in range(25):
        if not long_run and seed >= 5 and expected <= set(seen):
            break
        outcomes = run(tmp_path / f"grouped-{seed}", seed, grouped=True)
        assert outcomes == run(tmp_path / f"single-{seed}", seed, grouped=False), seed
        seen.update(o.message if isinstance(o, ApiError) else type(o) for o in outcomes)
    assert expected <= set(seen), seen


def test_queued_group_follows_a_new_leader(cluster: VirtualCluster) -> None:
    """If the leader steps down first, each queued put is applied once, in order."""
    old, new = cluster["a"], cluster["b"]
    old.paused = True
    cluster.until(lambda: new.replica.leader not in (0, old.id))
    old.paused = False
    batch = DirectBatch(3)
    put = rpc_pb2.PutRequest(key=b"k").SerializeToString()
    batch.serve(old.table[f"{PACKAGE}KV/Put"], [put] * 3, try_batch=True)
    calls = batch.calls
    assert [type(item) for item in old.replica.proposer.queue] == [ProposalGroup]
    cluster.leaders()[-1].replica.tick()
    cluster.deliver_some(len(cluster.wire))
    responses = [rpc_pb2.PutResponse.FromString(cluster.wait(call)) for call in calls]
    first = responses[0].header.revision
    assert [each.header.revision - first for each in responses] == [0, 1, 2]


def make_group(count: int, outcomes: list[object]) -> ProposalGroup:
    payload = rpc_pb2.PutRequest(key=b"k", value=b"v").SerializeToString()
    data = RequestEncoder(1).encode_all(Tag.PUT, [payload] * count)
    replies = mock.Mock(split=lambda: [outcomes.append] * count)
    return ProposalGroup(Tag.PUT, data, [PutPlan(b"k", b"v")] * count, replies)


def test_overlapping_groups() -> None:
    """If a later term reuses indexes, exactly the overwritten puts fail."""
    for first, count in product(range(1, 9), range(1, 9)):
        pending = Proposals()
        old: list[object] = []
        new: list[object] = []
        pending.add(1, 4, [make_group(3, old)], 0.0)
        pending.add(2, first, [make_group(count, new)], 0.0)
        overwritten = len({4, 5, 6} & set(range(first, first + count)))
        assert old == [errors.LEADER_CHANGED] * overwritten
        pending.fail_all(errors.STOPPED)
        assert (len(old), new) == (3, [errors.STOPPED] * count)
