"""Tests for applying plain puts and malformed, oversized or deeply nested entries."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from random import Random
from typing import Any
from unittest import mock
from unittest.mock import Mock

import pytest
from google.protobuf.message import DecodeError
from hypothesis import example, given
from hypothesis import strategies as st
from tests.apply import ops
from tests.fuzz.wire import length_field, nested_txn
from tests.replica.virtual import VirtualShell

from revstore import errors
from revstore.errors import ApiError, StorageError
from revstore.proto import rpc_pb2
from revstore.requests import Tag
from revstore.state.apply import entries, kv, size_limits, txn
from revstore.state.apply.cluster import NO_CHANGE, decode_conf_change
from revstore.state.apply.put_fast_path import (
    READERS,
    PlainPuts,
    put_response,
    read_entry_put,
)
from revstore.state.apply.requests import PARSERS, TXN_DEPTH_MAX, parse_txn
from revstore.state.mvcc.records import FIELDS
from revstore.state.mvcc.store import Store
from revstore.types import ApplyResult, Entry, EntryType

PUT_DEEP = length_field(2, length_field(2, length_field(1, b"deep")))
"""A transaction branch containing one put."""
PUTS = st.builds(
    rpc_pb2.PutRequest,
    key=st.binary(max_size=3) | st.sampled_from([b"k" * 127, b"k" * 128]),
    value=st.binary(max_size=3)
    | st.sampled_from([b"v" * 127, b"v" * 128, b"v" * 16384]),
    lease=st.sampled_from([0, 0, 0, 1]),
    prev_kv=st.sampled_from([False, False, True]),
)


def open_member(path: Path) -> VirtualShell:
    """Start a member that holds the key "a"."""
    shell = VirtualShell()
    shell.open(path)
    shell.settle()
    shell.put(b"a", b"1")
    shell.settle()
    return shell


@pytest.fixture
def shell(tmp_path: Path) -> VirtualShell:
    return open_member(tmp_path)


@pytest.mark.parametrize("depth", [0, 48, 49, 50, 97, 98, 99, TXN_DEPTH_MAX])
def test_log_and_api_accept_same_transactions(depth: int) -> None:
    """A transaction parses the same from a request and from an entry, at any depth."""
    payload = nested_txn(depth, PUT_DEEP, 2)
    request = parse_txn(payload)
    entry = entries.decode(entries.RequestEncoder(1).encode(Tag.TXN, payload))
    assert entry.request == payload
    assert PARSERS[entry.tag](entry.request) == request
    for _ in range(depth):
        request = request.success[0].request_txn
    assert request.success[0].request_put.key == b"deep"


def test_excessive_nesting_is_rejected() -> None:
    """As in etcd, each nesting level counts toward the operation limit."""
    with pytest.raises(ApiError, match="too many operations"):
        parse_txn(nested_txn(TXN_DEPTH_MAX + 1, b"", 2))
    with pytest.raises(DecodeError):
        parse_txn(nested_txn(60, b"\xff", 2))


def test_all_fields_survive_deep_parsing() -> None:
    """Sibling fields of a deeply nested transaction are parsed normally."""
    request = ops.txn(ops.put(b"p"), ops.nested(), failure=[ops.delete(b"d"), {}])
    request.compare.add(key=b"k", target=rpc_pb2.Compare.VALUE, value=b"v")
    deep = length_field(3, length_field(4, nested_txn(70, b"", 3)))
    parsed = parse_txn(request.SerializeToString() + deep)
    assert parsed.failure[2].request_txn.failure[0].HasField("request_txn")
    del parsed.failure[2]
    assert parsed == request


def skip_reason(shell: VirtualShell, data: bytes) -> ApiError:
    """Check that an entry is skipped without side effects, and return the error."""
    replica = shell.replica
    before = replica.store.hash_kv(0)
    replica.consensus.propose([data])
    shell.settle()
    _, result = replica.machine.apply_entry(data)
    assert isinstance(result, ApiError)
    assert not replica.stopped
    assert replica.store.hash_kv(0) == before
    response = shell.put(b"later")
    shell.settle()
    assert isinstance(response[0], ApplyResult)
    return result


def test_invalid_entries_are_skipped(shell: VirtualShell, tmp_path: Path) -> None:
    """Unreadable and oversized entries are skipped, including during replay."""
    encoder = entries.RequestEncoder(1)
    too_deep = nested_txn(TXN_DEPTH_MAX + 1, PUT_DEEP, 2)
    long_key = rpc_pb2.PutRequest(key=bytes(size_limits.USER_KEY_BYTES_MAX + 1))
    for data, reason in (
        (b"\xff\xff\xff", "unreadable"),
        (encoder.encode(Tag.PUT, b"\x0a\x7f"), "unreadable"),
        (encoder.encode(Tag.AUTH_USER_ADD, b"\x0a\x01\xff"), "unreadable"),
        (encoder.encode(Tag.TXN, too_deep), "too many operations"),
        (encoder.encode(Tag.PUT, long_key.SerializeToString()), "2097153 bytes"),
    ):
        assert reason in str(skip_reason(shell, data))
    before = shell.replica.store.hash_kv(0)
    shell.crash()
    shell.open(tmp_path)
    shell.settle()
    assert shell.replica.store.hash_kv(0) == before


def test_unreadable_membership_change_is_ignored() -> None:
    """Every member treats the entry as a no-op."""
    for kind, data in (
        (EntryType.CONF_CHANGE, b"\xff"),
        (EntryType.CONF_CHANGE, b"\x22\x01{"),
        (EntryType.CONF_CHANGE_V2, b"\xff"),
        (EntryType.CONF_CHANGE_V2, b"\x1a\x01{"),
    ):
        assert decode_conf_change(Entry(1, 1, data, kind)) == NO_CHANGE


def test_apply_bug_does_not_stop_member(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request that fails halfway is rolled back and returns an error."""
    before = shell.replica.store.hash_kv(0)
    with monkeypatch.context() as patched:
        patched.setattr(txn, "delete_range", lambda *_, **__: 1 // 0)
        response = shell.propose(Tag.TXN, ops.txn(ops.put(b"a"), ops.delete(b"b")))
        shell.settle()
    assert "ZeroDivisionError" in str(response[0])
    store = shell.replica.store
    assert store.hash_kv(0) == before
    assert kv.apply_range(store, rpc_pb2.RangeRequest(key=b"a")).body
    assert [event.key for event in store.events(2, 100, 1000)[0]] == [b"a"]
    shell.put(b"a", b"2")
    shell.settle()
    assert store.revision == 3


def test_failing_disk_stops_the_member(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A storage error is not caused by the entry, so the member stops."""
    monkeypatch.setattr(Store, "begin", Mock(side_effect=StorageError("disk failure")))
    response = shell.put(b"b")
    shell.settle()
    assert "disk failure" in str(response[0])
    assert shell.replica.stopped


def test_oversized_keys_and_names() -> None:
    """All request types share one limit, and the error states it."""
    longest = "k" * size_limits.USER_KEY_BYTES_MAX
    for key, rejected in ((longest, False), (longest + "k", True)):
        requests = {
            Tag.PUT: rpc_pb2.PutRequest(key=key.encode()),
            Tag.TXN: ops.txn(failure=[ops.nested(ops.put(key.encode()))]),
            Tag.AUTH_USER_ADD: rpc_pb2.AuthUserAddRequest(name=key),
            Tag.AUTH_ROLE_ADD: rpc_pb2.AuthRoleAddRequest(name=key),
        }
        for tag, request in requests.items():
            error = size_limits.size_error(tag, request, len(key) + 100)
            assert (error is not None) == rejected, tag
            assert error is None or str(size_limits.USER_KEY_BYTES_MAX) in error.message
    plain = PlainPuts([(longest.encode() + b"k", b"", 0)])
    assert size_limits.size_error(Tag.TXN, plain, len(plain.payload)) is not None


def test_largest_request() -> None:
    """No setting allows a request larger than the backend's value limit."""
    request = rpc_pb2.PutRequest(key=b"k")
    assert (
        size_limits.size_error(Tag.PUT, request, size_limits.REQUEST_BYTES_MAX) is None
    )
    error = size_limits.size_error(Tag.PUT, request, size_limits.REQUEST_BYTES_MAX + 1)
    assert error is not None
    assert error.code == errors.Code.INVALID_ARGUMENT
    assert f"{size_limits.REQUEST_BYTES_MAX}" in error.message


@given(PUTS, st.integers(0, 12), st.none() | st.integers(0, 255))
@example(rpc_pb2.PutRequest(key=b"k", value=b"v" * 128), 3, 0x80)
def test_fast_path_matches_parser(
    put: rpc_pb2.PutRequest, offset: int, byte: int | None
) -> None:
    """For any input, the fast path agrees with the parser or falls back to it."""
    in_txn = ops.txn(rpc_pb2.RequestOp(request_put=put))
    for tag, request in ((Tag.PUT, put), (Tag.TXN, in_txn)):
        data = request.SerializeToString()
        if byte is not None and offset < len(data):
            data = data[:offset] + bytes([byte]) + data[offset + 1 :]
        decoded = READERS[tag](data)
        assert decoded is None or ops.plain_request(tag, decoded) == type(
            request
        ).FromString(data)
        plain = 0 < len(put.key) < 128 and put.value and not (put.lease or put.prev_kv)
        assert byte is not None or (decoded is not None) == bool(plain)
        entry = entries.RequestEncoder(1).encode(tag, data)
        assert read_entry_put(entry) == decoded
        assert read_entry_put(entry + b"\x08\x01") is None
        assert read_entry_put(entry[:offset]) is None


def test_fast_path_accepts_every_length() -> None:
    """Around these sizes, a length and its enclosing lengths grow by one byte."""
    for limit in (1 << 7, 1 << 14, 1 << 21):
        for size in range(limit - 20, limit + 5):
            put = rpc_pb2.PutRequest(key=b"k", value=bytes(size))
            in_txn = ops.txn(rpc_pb2.RequestOp(request_put=put))
            for tag, request in ((Tag.PUT, put), (Tag.TXN, in_txn)):
                assert READERS[tag](request.SerializeToString()) == (b"k", put.value, 0)


def test_fast_path_rejects_what_protobuf_rejects() -> None:
    """A length padded with zero bytes once passed the fast path, but not the parser."""

    def field(number: int, content: bytes, padding: int) -> bytes:
        groups = [len(content), *[0] * padding]
        length = [group | 0x80 for group in groups[:-1]] + groups[-1:]
        return bytes([number << 3 | 2, *length]) + content

    for key, value, op, branch in product([0, 1, 3, 4, 5, 9, 10, 11], repeat=4):
        put = field(1, b"k", key) + field(2, b"v", value)
        for tag, data in (
            (Tag.PUT, put),
            (Tag.TXN, field(2, field(2, put, op), branch)),
        ):
            if decoded := READERS[tag](data):
                assert PARSERS[tag](data) == ops.plain_request(tag, decoded)


def propose_fast(shell: VirtualShell, tag: Tag, request: Any) -> list[Any]:
    """Propose a request as the API does, using the fast path where possible."""
    payload = request.SerializeToString()
    decoded = READERS[tag](payload) if tag in READERS else None
    if decoded is None:
        return shell.propose(tag, request)
    responses: list[ApplyResult | ApiError] = []
    replies = mock.Mock(split=lambda: [responses.append])
    replies.succeed = lambda revision: responses.append(
        ApplyResult(
            revision, b"" if tag == Tag.PUT else b"\x10\x01" + put_response(revision)
        )
    )
    assert shell.replica.propose_puts(tag, [payload], [decoded], replies)
    return responses


def random_request(random: Random, value: bytes) -> tuple[Tag, Any]:
    """Return a plain put 90% of the time, and otherwise another kind of request."""
    key = b"%d" % random.randrange(9)
    action = random.choice(["ACTIVATE", "DEACTIVATE", "DEACTIVATE"])
    choices = [
        (Tag.PUT, rpc_pb2.PutRequest(key=key, value=value)),
        (Tag.TXN, ops.txn(ops.put(key, value))),
        (Tag.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key)),
        (Tag.PUT, rpc_pb2.PutRequest(key=key, prev_kv=True)),
        (Tag.PUT, rpc_pb2.PutRequest(key=key, value=b"v", lease=7)),
        (Tag.ALARM, rpc_pb2.AlarmRequest(action=action, memberID=1, alarm="NOSPACE")),
    ]
    return random.choice(choices[:2] if random.random() < 0.9 else choices[2:])


@pytest.mark.parametrize("seed", range(5))
def test_grouped_puts_match_individual_puts(tmp_path: Path, seed: int) -> None:
    """Members must agree whether or not they apply puts in groups."""
    outcomes = []
    for propose in (propose_fast, VirtualShell.propose):
        shell, random = open_member(tmp_path / propose.__name__), Random(seed)
        shell.propose(Tag.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=1000))
        requests = [random_request(random, b"v%d" % number) for number in range(400)]
        responses = [propose(shell, *request) for request in requests]
        shell.settle()
        store = shell.replica.store
        events = store.events(2, 1000, 1 << 20)[0]
        state = (store.hash_kv(), store.applied_index, events)
        outcomes.append(([repr(response) for response in responses], state))
        shell.close()
    assert outcomes[0] == outcomes[1]


def test_failed_put_does_not_fail_its_group(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An internal error has the same effect no matter how the puts are grouped."""
    shell.put(b"bad", b"1")
    shell.settle()

    def broken(row: bytes, position: int) -> Any:
        if b"bad" in row:
            raise ValueError("a bug")
        return FIELDS(row, position)

    monkeypatch.setattr("revstore.state.mvcc.write.FIELDS", broken)
    keys = [b"a", b"a", b"bad", b"b", b"a"]
    puts = [rpc_pb2.PutRequest(key=key, value=b"2") for key in keys]
    responses = [propose_fast(shell, Tag.PUT, put) for put in puts]
    shell.settle()
    failed = [isinstance(response[0], ApiError) for response in responses]
    assert failed == [False, False, True, False, False]
    assert shell.replica.store.revision == 3 + 4
