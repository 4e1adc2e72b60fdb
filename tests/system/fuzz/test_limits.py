"""Oversized requests, floods of calls, and slow clients."""

from __future__ import annotations

import socket
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

from revstore import errors
from revstore.proto import rpc_pb2 as rpc
from revstore_member.api.watch import WATCH
from revstore_net.unread_responses import STREAMS_BYTES_MAX
from tests.support.process import wait_for
from tests.support.requests.malformed import length_field, number_field, put_txn
from tests.system.fuzz.target import FORBIDDEN_CODES, MESSAGE_BYTES_MAX, METHODS, Target

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture
def target(shared_target: Target) -> Target:
    """Share one server across this module."""
    return shared_target


REQUEST_BYTES = 1_572_864
KEY = length_field(1, b"k")
WRITES = {
    "Put": KEY,
    "Txn": put_txn(b"k"),
    "DeleteRange": KEY,
    "Compact": b"",
    "LeaseGrant": b"",
    "LeaseRevoke": b"",
}


def padded(raw: bytes, size: int) -> bytes:
    """Pad a request to exactly ``size`` bytes with an unknown field."""
    for overhead in range(8):
        request = raw + length_field(500, bytes(size - len(raw) - overhead))
        if len(request) == size:
            return request
    raise AssertionError("cannot pad to this size")


@pytest.mark.parametrize("name", WRITES)
def test_write_over_the_request_limit(target: Target, name: str) -> None:
    """A write within the transport limit but over the request limit is rejected."""
    before = target.state()
    for size in (REQUEST_BYTES + 100, MESSAGE_BYTES_MAX):
        outcome = target.call(METHODS[name], padded(WRITES[name], size))
        assert outcome.code is grpc.StatusCode.INVALID_ARGUMENT, (size, outcome)
        assert outcome.text == errors.REQUEST_TOO_LARGE.message
    assert target.state() == before


def test_message_over_the_transport_limit(target: Target) -> None:
    """Both unary calls and streams reject an oversized message."""
    before = target.state()
    limit = MESSAGE_BYTES_MAX
    for size in (limit + 1, 4 * limit, 5 * limit, 40_000_000):
        raw = padded(b"", size)
        for name in ("Put", "Range", "Status"):
            outcome = target.call(METHODS[name], raw)
            assert outcome.code is grpc.StatusCode.RESOURCE_EXHAUSTED, (name, outcome)
            assert "larger than max" in outcome.text, outcome
        with target.stream(WATCH, raw) as call, pytest.raises(grpc.RpcError):
            next(call)
        assert call.code() is grpc.StatusCode.RESOURCE_EXHAUSTED, size
    assert target.call(METHODS["Range"], padded(KEY, limit)).ok
    assert target.state() == before


def test_header_bombs(target: Target) -> None:
    """Excessive metadata is rejected or ignored without affecting other calls."""
    status: Any = target.channel.unary_unary(METHODS["Status"].path)
    bombs: list[Any] = [
        [("x", "y" * 7000)],
        [("x", "y" * 70_000)],
        [("x", "y" * 900_000)],
        [(f"x{number}", "y") for number in range(5000)],
        [("token", "t" * 5000), ("authorization", "Bearer " + "b" * 1000)],
        [("client-api-version", "?" * 100), ("hasleader", "maybe")],
        [("x-bin", bytes(range(256)) * 8)],
        [("token-bin", b"\xff"), ("grpc-timeout-x", "1"), ("te-x", "x")],
    ]
    for metadata in bombs:
        call = status.future(b"", timeout=30, metadata=metadata)
        error = call.exception()
        if error is not None:
            assert call.code() not in FORBIDDEN_CODES, (str(metadata)[:100], error)
        assert target.state()


def test_concurrent_calls(target: Target) -> None:
    """1000 concurrent calls all complete without affecting each other."""
    first = target.must_call("Status").header.revision
    unknown = METHODS["Range"]._replace(path="/etcdserverpb.KV/NoSuchMethod")
    calls = [
        (METHODS["Put"], KEY + length_field(2, b"v" * 1000)),
        (METHODS["Range"], length_field(1, b"\0") + length_field(2, b"\0")),
        (METHODS["Txn"], put_txn(b"t")),
        (METHODS["LeaseGrant"], number_field(1, 3600)),
        (METHODS["HashKV"], b""),
        (METHODS["Put"], b""),
        (METHODS["Snapshot"], b""),
        (unknown, b""),
    ]
    pending = [target.start_call(*call) for call in calls * 125]
    codes = Counter(target.wait(call).code for call in pending)
    assert codes == {
        grpc.StatusCode.OK: 750,
        grpc.StatusCode.INVALID_ARGUMENT: 125,
        grpc.StatusCode.UNIMPLEMENTED: 125,
    }
    assert target.must_call("Status").header.revision == first + 2 * 125


def test_watchers_that_never_read(target: Target) -> None:
    """200 unread streams use bounded memory, block no one, and lose no events."""
    first = target.must_call("Status").header.revision + 1
    create = rpc.WatchCreateRequest(key=b"w", start_revision=first, prev_kv=True)
    request = rpc.WatchRequest(create_request=create).SerializeToString()
    before = target.memory_bytes()
    with ExitStack() as stack:
        # Otherwise grpcio widens its windows and buffers every event itself.
        options = [("grpc.http2.bdp_probe", 0)]
        channel = stack.enter_context(
            grpc.insecure_channel(target.server.address, options)
        )
        for _ in range(200):
            stream = target.stream(WATCH, request, timeout_s=None, channel=channel)
            call = stack.enter_context(stream)
        for _ in range(100):
            target.must_call("Put", key=b"w", value=b"x" * 40_000)
        # All events together are 1.6 GB.
        assert target.memory_bytes() - before < 2.5 * STREAMS_BYTES_MAX
        events = (e for raw in call for e in rpc.WatchResponse.FromString(raw).events)
        for revision in range(first, first + 100):
            assert next(events).kv.mod_revision == revision
        assert target.state()


def test_garbage_connections(target: Target) -> None:
    """Silent, non-HTTP/2 and malformed connections do not affect other clients."""
    host, _, port = target.server.address.rpartition(":")
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    settings = b"\0\0\0\x04\0\0\0\0\0"
    payloads = [
        b"",
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\xff" * 5000,
        preface,
        preface + b"\xff" * 200,
        preface + settings + b"\xff\xff\xff\x01\x04\0\0\0\x01",
        preface + settings + b"\0\0\x05\x01\x04\0\0\0\x01\xff\xff\xff\xff\xff",
        preface + settings + b"\0\0\x04\x08\0\0\0\0\0\x7f\xff\xff\xff" * 50,
        preface + settings + b"\0\0\x08\x06\0\0\0\0\0abcdefgh" * 500,
        preface + settings + b"\0\0\x04\x03\0\0\0\0\x07\0\0\0\x08" * 500,
    ]
    before = target.state()
    with ExitStack() as stack:
        for payload in payloads * 15:
            connection = socket.create_connection((host, int(port)), timeout=20)
            with suppress(ConnectionError):
                stack.enter_context(connection).sendall(payload)
        assert target.state() == before
    assert target.state() == before
    wait_for(lambda: open_files(target) < 60, "the connections are closed")


def open_files(target: Target) -> int:
    """Return the number of file descriptors the server has open."""
    return sum(1 for _ in Path(f"/proc/{target.server.pid}/fd").iterdir())
