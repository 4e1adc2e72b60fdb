"""Fuzz streaming RPCs with valid, unusual and malformed requests in any order."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

import grpc
import pytest

from revstore.proto import rpc_pb2 as rpc
from revstore_member.api.watch import WATCH
from tests.support.requests.malformed import (
    RequestGenerator,
    length_field,
    number_field,
)
from tests.system.fuzz.runs import run
from tests.system.fuzz.target import FORBIDDEN_CODES, MALFORMED, Target, parses

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
SENTINEL_ID = 987_654_321


def check_failure(error: Any, request_type: type[Any], sent: Sequence[bytes]) -> None:
    """Assert that a "malformed" error is reported iff a request was invalid."""
    assert error.code() not in FORBIDDEN_CODES, (sent, error)
    malformed = not all(parses(request_type, raw) for raw in sent)
    assert malformed == error.details().startswith(MALFORMED), (sent, error)


def test_watch(shared_target: Target, long_run: bool) -> None:
    """Watch requests never modify the store, and only malformed ones end the stream."""
    for index, key in enumerate([b"a", b"b", b"c"] * 10):
        shared_target.must_call("Put", key=key, value=bytes([index]))
    before = shared_target.state()
    sentinel = rpc.WatchCreateRequest(
        key=b"zz", watch_id=SENTINEL_ID, start_revision=10**12
    )
    marker = rpc.WatchRequest(create_request=sentinel).SerializeToString()

    def body(random: Random) -> None:
        sent = [_watch_request(random) for _ in range(random.randint(0, 8))]
        try:
            with shared_target.stream(WATCH, *sent, marker) as call:
                responses = map(rpc.WatchResponse.FromString, call)
                assert any(r.created and r.watch_id == SENTINEL_ID for r in responses)
            assert all(parses(rpc.WatchRequest, raw) for raw in sent), sent
        except grpc.RpcError as error:
            check_failure(error, rpc.WatchRequest, sent)

    run(body, 150, long_run)
    assert shared_target.state() == before


def _watch_request(random: Random) -> bytes:
    # Most requests are well formed, because a malformed one ends the stream.
    if random.randrange(5) > 2:
        return RequestGenerator(random, 0.25).request(rpc.WatchRequest.DESCRIPTOR)
    keys = (b"a", b"b", b"", b"\0", b"zzz")
    number = random.choice((random.randint(-3, 40),) * 2 + (2**63 - 1, -(2**63)))
    create = length_field(1, random.choice(keys)) + length_field(2, random.choice(keys))
    create += number_field(3, number) + number_field(7, random.randint(-2, 3))
    for option, value_max in ((4, 1), (5, 3), (6, 1), (8, 1)):
        create += number_field(option, random.randint(0, value_max))
    cancel, progress = length_field(2, number_field(1, number)), length_field(3, b"")
    return random.choice((length_field(1, create), cancel, progress))


def test_keep_alive(shared_target: Target, long_run: bool) -> None:
    """Each keep-alive gets one response, in order, up to the first malformed one."""
    for lease_id in (1, 2, 777, -5):
        shared_target.must_call("LeaseGrant", ID=lease_id, TTL=3600)
    before = shared_target.state()
    request_type = rpc.LeaseKeepAliveRequest

    def body(random: Random) -> None:
        generate = RequestGenerator(random).request
        sent = [generate(request_type.DESCRIPTOR) for _ in range(random.randint(0, 12))]
        try:
            with shared_target.stream(KEEP_ALIVE, *sent, None) as call:
                ids = [rpc.LeaseKeepAliveResponse.FromString(raw).ID for raw in call]
            assert ids == [request_type.FromString(raw).ID for raw in sent]
        except grpc.RpcError as error:
            check_failure(error, request_type, sent)

    run(body, 100, long_run)
    assert shared_target.state() == before
