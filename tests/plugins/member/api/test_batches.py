"""``Method.batch`` has the same effect as serving its calls one by one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import product
from unittest import mock

import pytest

from revstore import errors
from revstore.errors import StorageError
from revstore.proto.auth_pb2 import Permission
from revstore.proto.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
)
from tests.support.batches import DirectBatch
from tests.support.members.fake import FakeMember
from tests.support.requests.ops import delete, get, nested, put, txn

EXISTS = Compare(key=b"a", result="GREATER", target="MOD")
REQUESTS = {
    "KV/Range": (
        RangeRequest(key=b"a"),
        RangeRequest(key=b"missing", limit=1),
        RangeRequest(key=b"a", range_end=b"b", limit=1),
        RangeRequest(key=b"a", revision=99),
        RangeRequest(key=b"a", serializable=True),
        RangeRequest(),
    ),
    "KV/Put": (
        PutRequest(key=b"a", value=b"new", prev_kv=True),
        PutRequest(key=b"b", value=bytes(2000)),
        PutRequest(key=b"a", lease=7),
        PutRequest(),
    ),
    "KV/DeleteRange": (
        DeleteRangeRequest(key=b"a", prev_kv=True),
        DeleteRangeRequest(key=b"missing"),
        DeleteRangeRequest(key=b"a", range_end=b"b"),
    ),
    "KV/Txn": (
        txn(put(b"a"), compare=[EXISTS], failure=[get(b"a")]),
        txn(put(b"b", bytes(2000)), delete(b"a")),
        txn(get(b"a")),
        txn(get(b"a", b"b")),
        txn(nested(put(b"a"))),
        txn(put(b"a"), put(b"a")),
    ),
    "Lease/LeaseGrant": (
        LeaseGrantRequest(),
        LeaseGrantRequest(TTL=60),
        LeaseGrantRequest(ID=7),
    ),
}
"""Any batch of a method's first two requests stays together."""
EVENTS: dict[str, Callable[[FakeMember], object]] = {
    "nothing": lambda member: None,
    "write": lambda member: member.put(b"a", b"newer"),
    "large": lambda member: member.put(b"a", bytes(100_000)),
    "auth": FakeMember.enable_auth,
    "user": lambda member: limit_user(member),
    "quota": lambda member: setattr(member, "quota_bytes", 1000),
    "learner": lambda member: setattr(member, "is_learner", True),
    "leaderless": lambda member: setattr(member, "leader", 0),
    "stop": lambda member: setattr(member, "stopped", True),
    "timeout": lambda member: setattr(member, "read_error", errors.TIMEOUT),
}


def limit_user(member: FakeMember) -> str:
    """Enable auth; return the token of a user who may use the keys from "a" to "b"."""
    member.add_role("role", (Permission.READWRITE, b"a", b"b"))
    member.add_user("user", "pw", "role")
    member.enable_auth()
    return member.log_in("user", "pw")


def serve(
    name: str, messages: Sequence[bytes], event: str, late: bool, *, try_batch: bool
) -> tuple[bool, list[object]]:
    """Return whether the calls were served as a batch, and their effects.

    With ``late``, the event happens during the read barrier instead of before it.
    """
    with FakeMember() as member:
        member.put(b"a", b"old")
        metadata = {"hasleader": "true"}
        if late:
            member.held_reads = []
        elif isinstance(token := EVENTS[event](member), str):
            metadata["token"] = token
        method = member.services[f"/etcdserverpb.{name}"]
        batch = DirectBatch(len(messages), metadata)
        with mock.patch.object(batch, "split", wraps=batch.split) as split:
            batched = batch.serve(method, messages, try_batch=try_batch)
        batched, calls = batched and not split.called, batch.calls
        if late:
            held, member.held_reads = member.held_reads or [], None
            EVENTS[event](member)
            for done in held:
                done(member.read_error)
        member.run()
        assert all(call.outcome for call in calls)
        activity = member.activity
        meter = activity.meters[method.path]
        timed = meter.durations, member.services.range_durations
        counts = [(sum(t.succeeded.counts), sum(t.failed.counts)) for t in timed]
        assert sum(counts[0]) == meter.started >= len(messages)
        return batched, [
            member.store.hash_kv(0),
            counts,
            *(call.outcome for call in calls),
        ]


@pytest.mark.slow
@pytest.mark.sample(every=3)
@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("name", REQUESTS)
def test_batch_matches_single_calls(name: str, event: str, late: bool) -> None:
    """Every pair of requests gets the same responses and leaves the same data."""
    messages = [request.SerializeToString() for request in REQUESTS[name]]
    for pair in product(messages, repeat=2):
        batched, effects = serve(name, pair, event, late, try_batch=True)
        assert effects == serve(name, pair, event, late, try_batch=False)[1]
        if event in ("nothing", "auth") and set(pair).issubset(messages[:2]):
            assert batched


@pytest.mark.parametrize("name", REQUESTS)
def test_batch_without_a_token_is_identified(member: FakeMember, name: str) -> None:
    """A missing token does not mean that no identity is needed."""
    member.enable_auth()
    batch, messages = DirectBatch(2), [REQUESTS[name][0].SerializeToString()] * 2
    batch.serve(member.services[f"/etcdserverpb.{name}"], messages, try_batch=True)
    assert [call.outcome for call in batch.calls] == [errors.USER_EMPTY] * 2


def test_unreadable_key_fails_only_its_call(member: FakeMember) -> None:
    """The rest of the batch is still answered."""
    method, failure = member.services["/etcdserverpb.KV/Range"], StorageError("EIO")
    batch, store = DirectBatch(2), type(member.store)
    messages = [RangeRequest(key=b"a").SerializeToString()] * 2
    with mock.patch.object(store, "get", side_effect=[failure, None]):
        assert batch.serve(method, messages, try_batch=True)
    assert batch.calls[0].outcome == errors.storage_failure(failure)
    assert batch.calls[1].outcome == member.header()
