"""Calls with large responses wait for room, and hold nothing meanwhile."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import pytest

from revstore import errors
from revstore.interfaces.transport import HttpReply, OnRoom
from revstore.proto import rpc_pb2 as r
from revstore_features.gateway.plugin import add_gateway
from revstore_member.api.http import HttpRoutes
from revstore_member.api.inprocess import DirectCall, DirectStream, invoke
from tests.support.members.fake import FakeMember

ALL = {"key": b"k", "range_end": b"l"}
ROWS, VALUE = 600, bytes(4000)
LISTS = {
    "range": ("Range", r.RangeRequest(**ALL)),
    "one page": ("Range", r.RangeRequest(**ALL, limit=100)),
    "sorted": ("Range", r.RangeRequest(**ALL, sort_order=2)),
    "txn": ("Txn", r.TxnRequest(success=[{"request_range": ALL}])),
    "txn of keys": (
        "Txn",
        r.TxnRequest(success=[{"request_range": {"key": b"k000"}}] * 50),
    ),
}
WRITES = {
    "delete": ("DeleteRange", r.DeleteRangeRequest(**ALL, prev_kv=True)),
    "txn": (
        "Txn",
        r.TxnRequest(success=[{"request_put": {"key": b"z"}}, {"request_range": ALL}]),
    ),
}


class LimitedRoom:
    """Denies claims above a size, until it is opened."""

    def __init__(self, bytes_max: float = 0) -> None:
        self.bytes_max = bytes_max
        self.denied: list[int] = []
        self._waiting: list[OnRoom] = []

    def claim(self, size: int, on_room: OnRoom) -> bool:
        if size > self.bytes_max:
            self.denied.append(size)
            self._waiting.append(on_room)
        return size <= self.bytes_max

    def open(self, error: errors.ApiError | None = None) -> None:
        self.bytes_max = float("inf")
        (on_room,) = self._waiting
        on_room(error)


@pytest.fixture
def filled(member: FakeMember) -> FakeMember:
    for first in range(0, ROWS, 100):
        keys = [b"k%03d" % number for number in range(first, first + 100)]
        puts = [{"request_put": {"key": key, "value": VALUE}} for key in keys]
        run(member, LimitedRoom(), "Txn", r.TxnRequest(success=puts)).result()
    return member


def settle(member: FakeMember) -> None:
    for _ in range(200):
        member.turn()


def run(member: FakeMember, room: LimitedRoom, name: str, request: Any) -> DirectCall:
    path, message = f"/etcdserverpb.KV/{name}", request.SerializeToString()
    call = invoke(member.services, path, message, claim_room=room.claim)
    settle(member)
    return call


@pytest.mark.parametrize("shape", LISTS)
def test_waiting_read_does_not_block_compaction(filled: FakeMember, shape: str) -> None:
    """It holds no revision, and is answered from the state when it gets room."""
    room = LimitedRoom()
    call = run(filled, room, *LISTS[shape])
    assert call.outcome is None
    run(filled, room, "Put", r.PutRequest(key=b"k000", value=b"new" + VALUE))
    revision = filled.store.revision
    filled.store.flushes.flush()
    run(filled, room, "Compact", r.CompactionRequest(revision=revision, physical=True))
    for _ in range(5):
        filled.store.flushes.flush()
        settle(filled)
    assert filled.store.removed_revision == revision
    room.open()
    settle(filled)
    assert b"new" in call.result()
    assert call.result() == run(filled, room, *LISTS[shape]).result()


@pytest.mark.parametrize("shape", ["range", "txn"])
def test_read_stops_where_its_room_ends(filled: FakeMember, shape: str) -> None:
    """The rest of the response is not built."""
    room = LimitedRoom(1_000_000)
    assert run(filled, room, *LISTS[shape]).outcome is None
    (size,) = room.denied
    assert size < 1_500_000 < ROWS * len(VALUE)


@pytest.mark.parametrize("shape", WRITES)
def test_write_waits_before_it_takes_effect(filled: FakeMember, shape: str) -> None:
    """It is then applied once."""
    room, revision = LimitedRoom(), filled.store.revision
    call = run(filled, room, *WRITES[shape])
    assert (call.outcome, filled.store.revision) == (None, revision)
    room.open()
    settle(filled)
    assert len(call.result()) > ROWS * len(VALUE)
    assert filled.store.revision == revision + 1


@pytest.mark.parametrize("request_", [LISTS["range"], WRITES["delete"]])
def test_failed_wait_fails_the_call(filled: FakeMember, request_: Any) -> None:
    """The call gets the transport's error, and changes nothing."""
    room, revision = LimitedRoom(), filled.store.revision
    call = run(filled, room, *request_)
    room.open(errors.TOO_MANY_REQUESTS)
    assert (call.outcome, filled.store.revision) == (errors.TOO_MANY_REQUESTS, revision)


def test_small_responses_need_no_room(filled: FakeMember) -> None:
    """That depends on the response, however large the range is."""
    room = LimitedRoom()
    few = {"request_range": {**ALL, "limit": 3}}
    for request in (
        ("Range", r.RangeRequest(**ALL, count_only=True)),
        ("Range", r.RangeRequest(**ALL, keys_only=True)),
        ("Txn", r.TxnRequest(success=[{"request_put": {"key": b"z"}}, few])),
        ("DeleteRange", r.DeleteRangeRequest(**ALL)),
    ):
        assert run(filled, room, *request).result()


def test_gateway_list_waits(filled: FakeMember) -> None:
    """It claims its room from the HTTP transport."""
    routes, room = HttpRoutes(), LimitedRoom()
    add_gateway(routes, filled.replica, filled.services, 1 << 20, 128)
    reply = Mock(spec=HttpReply, upload=None, claim_room=room.claim)
    routes.serve(
        "POST", "/v3/kv/range", {}, b'{"key":"aw==","range_end":"bA=="}', reply
    )
    settle(filled)
    assert not reply.called
    room.open()
    settle(filled)
    status, _, body = reply.call_args.args
    assert (status, len(json.loads(body)["kvs"])) == (200, ROWS)


def test_range_stream_waits_between_messages(
    filled: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It continues where it stopped."""
    room = LimitedRoom()
    monkeypatch.setattr(DirectStream, "claim_room", room.claim)
    stream = filled.stream("KV/RangeStream", r.RangeRequest(**ALL))
    settle(filled)
    assert room.denied
    assert not stream.closed
    room.open()
    parts = filled.drain(stream, r.RangeStreamResponse)
    assert sum(len(part.range_response.kvs) for part in parts) == ROWS
