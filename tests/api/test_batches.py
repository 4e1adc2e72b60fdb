"""``Method.batch`` has the same effect as serving its calls one by one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import product
from unittest import mock

import pytest

from revstore import errors
from revstore.errors import StorageError
from revstore.proto.rpc_pb2 import (
    Compare,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from tests.api.member import FakeMember
from tests.support.batches import DirectBatch

PUT_A = RequestOp(request_put=PutRequest(key=b"a", value=b"new"))
REQUESTS = {
    "Range": (
        RangeRequest(key=b"a"),
        RangeRequest(key=b"missing"),
        RangeRequest(key=b"a", keys_only=True),
        RangeRequest(),
    ),
    "Put": (
        PutRequest(key=b"a", value=b"new"),
        PutRequest(key=b"b", value=bytes(2000)),
        PutRequest(key=b"a", value=b"new", prev_kv=True),
        PutRequest(),
    ),
    "Txn": (
        TxnRequest(success=[PUT_A]),
        TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"b", value=b"v"))]),
        TxnRequest(compare=[Compare(key=b"a")], success=[PUT_A]),
        TxnRequest(success=[PUT_A, PUT_A]),
    ),
}
EVENTS: dict[str, Callable[[FakeMember], object]] = {
    "nothing": lambda member: None,
    "write": lambda member: member.put(b"a", b"newer"),
    "large": lambda member: member.put(b"a", bytes(100_000)),
    "auth": FakeMember.enable_auth,
    "quota": lambda member: setattr(member, "quota_bytes", 1000),
    "learner": lambda member: setattr(member, "is_learner", True),
    "leaderless": lambda member: setattr(member, "leader", 0),
    "stop": lambda member: setattr(member, "stopped", True),
    "timeout": lambda member: setattr(member, "read_error", errors.TIMEOUT),
}


def serve(
    name: str, messages: Sequence[bytes], event: str, late: bool, *, try_batch: bool
) -> tuple[bool, list[object]]:
    """Return whether the calls were served as a batch, and their effects.

    With ``late``, the event happens during the read barrier instead of before it.
    """
    with FakeMember() as member:
        member.put(b"a", b"old")
        if late:
            member.held_reads = []
        else:
            EVENTS[event](member)
        method = member.services[f"/etcdserverpb.KV/{name}"]
        batch = DirectBatch(len(messages), {"hasleader": "true"})
        batched, calls = batch.serve(method, messages, try_batch=try_batch), batch.calls
        if late:
            held, member.held_reads = member.held_reads or [], None
            EVENTS[event](member)
            for done in held:
                done(member.read_error)
        assert all(call.outcome for call in calls)
        return batched, [member.store.hash_kv(0), *(call.outcome for call in calls)]


@pytest.mark.parametrize("late", [False, True])
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("name", REQUESTS)
def test_batch_matches_single_calls(name: str, event: str, late: bool) -> None:
    """Every pair of requests gets the same responses and leaves the same data."""
    messages = [request.SerializeToString() for request in REQUESTS[name]]
    for pair in product(messages, repeat=2):
        batched, effects = serve(name, pair, event, late, try_batch=True)
        assert effects == serve(name, pair, event, late, try_batch=False)[1]
        if event == "nothing":
            assert batched == set(pair).issubset(messages[:2])
        elif event == "auth" and not late:
            # A client with a certificate sends no token, yet must be identified.
            assert not batched


def test_unreadable_key_fails_only_its_call(member: FakeMember) -> None:
    """The rest of the batch is still answered."""
    method, failure = member.services["/etcdserverpb.KV/Range"], StorageError("EIO")
    batch, store = DirectBatch(2), type(member.store)
    messages = [RangeRequest(key=b"a").SerializeToString()] * 2
    with mock.patch.object(store, "get", side_effect=[failure, failure, None]):
        assert batch.serve(method, messages, try_batch=True)
    assert batch.calls[0].outcome == errors.storage_failure(failure)
    assert batch.calls[1].outcome == member.header()
