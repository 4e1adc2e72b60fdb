"""Applying malformed, oversized and deeply nested entries."""

from __future__ import annotations

from pathlib import Path

import pytest
from google.protobuf.message import DecodeError
from tests.fuzz.wire import length_field, nested_txn
from tests.replica.virtual import VirtualShell

from revstore import errors
from revstore.errors import ApiError, StorageError
from revstore.proto import rpc_pb2
from revstore.requests import Tag
from revstore.state.apply import entries, kv, sizes, txn
from revstore.state.apply.cluster import NO_CHANGE, decode_conf_change
from revstore.state.apply.puts import PlainPuts
from revstore.state.apply.requests import PARSERS, TXN_DEPTH_MAX, parse_txn
from revstore.state.mvcc.store import Store
from revstore.types import ApplyResult, Entry, EntryType

PUT_DEEP = length_field(2, length_field(2, length_field(1, b"deep")))
"""A transaction's branch with one put."""


@pytest.fixture
def shell(tmp_path: Path) -> VirtualShell:
    """A member with one key."""
    shell = VirtualShell()
    shell.open(tmp_path)
    shell.settle()
    shell.put(b"a", b"1")
    shell.settle()
    return shell


@pytest.mark.parametrize("depth", [0, 48, 49, 50, 97, 98, 99, TXN_DEPTH_MAX])
def test_log_and_api_accept_same_transactions(depth: int) -> None:
    """A transaction parses the same from a request and from an entry, at any depth."""
    payload = nested_txn(depth, PUT_DEEP, 2)
    request = parse_txn(payload)
    entry = entries.decode(entries.RequestEncoder(1).encode(Tag.TXN, payload))
    assert entry.request == payload
    parsed = PARSERS[entry.tag](entry.request)
    assert parsed == request
    levels = 0
    while request.success[0].HasField("request_txn"):
        request = request.success[0].request_txn
        levels += 1
    assert levels == depth
    assert request.success[0].request_put.key == b"deep"


def test_deeper_transactions_are_rejected_as_in_etcd() -> None:
    """Each level counts as an operation, so there are too many."""
    with pytest.raises(ApiError, match="too many operations"):
        parse_txn(nested_txn(TXN_DEPTH_MAX + 1, b"", 2))
    with pytest.raises(DecodeError):
        parse_txn(nested_txn(60, b"\xff", 2))


def test_all_fields_survive_deep_parsing() -> None:
    """Sibling fields of a deeply nested transaction are parsed normally."""
    request = rpc_pb2.TxnRequest()
    request.compare.add(key=b"k", target=rpc_pb2.Compare.VALUE, value=b"v")
    request.success.add().request_put.key = b"p"
    request.failure.add().request_delete_range.key = b"d"
    request.failure.add()
    request.success.add().request_txn.SetInParent()
    raw = request.SerializeToString()
    deep = length_field(3, length_field(4, nested_txn(70, b"", 3)))
    parsed = parse_txn(raw + deep)
    assert parsed.failure[2].request_txn.failure[0].HasField("request_txn")
    del parsed.failure[2]
    assert parsed == request


def skipped(shell: VirtualShell, data: bytes) -> ApiError:
    """Return why an entry was skipped; check that it had no effect on the member."""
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


def test_member_starts_despite_invalid_entries(
    shell: VirtualShell, tmp_path: Path
) -> None:
    """Entries that are unreadable or too large for a backend are skipped."""
    encoder = entries.RequestEncoder(1)
    too_deep = nested_txn(TXN_DEPTH_MAX + 1, PUT_DEEP, 2)
    long_key = rpc_pb2.PutRequest(key=bytes(sizes.USER_KEY_BYTES_MAX + 1))
    for data, reason in (
        (b"\xff\xff\xff", "unreadable"),
        (encoder.encode(Tag.PUT, b"\x0a\x7f"), "unreadable"),
        (encoder.encode(Tag.AUTH_USER_ADD, b"\x0a\x01\xff"), "unreadable"),
        (encoder.encode(Tag.TXN, too_deep), "too many operations"),
        (encoder.encode(Tag.PUT, long_key.SerializeToString()), "2097153 bytes"),
    ):
        assert reason in str(skipped(shell, data))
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
    request = rpc_pb2.TxnRequest()
    request.success.add().request_put.key = b"a"
    request.success.add().request_delete_range.key = b"b"
    with monkeypatch.context() as patched:
        patched.setattr(txn, "delete_range", lambda *_, **__: 1 // 0)
        response = shell.propose(Tag.TXN, request)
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

    def fail(*_: object) -> None:
        raise StorageError("the disk is gone")

    monkeypatch.setattr(Store, "begin", fail)
    response = shell.put(b"b")
    shell.settle()
    assert "the disk is gone" in str(response[0])
    assert shell.replica.stopped


@pytest.mark.parametrize(
    "tag", [Tag.PUT, Tag.TXN, Tag.AUTH_USER_ADD, Tag.AUTH_ROLE_ADD]
)
def test_oversized_keys_and_names(tag: Tag) -> None:
    """All request types share one limit, and the error states it."""
    longest = "k" * sizes.USER_KEY_BYTES_MAX
    for key, rejected in ((longest, False), (longest + "k", True)):
        requests = {
            Tag.PUT: rpc_pb2.PutRequest(key=key.encode()),
            Tag.TXN: rpc_pb2.TxnRequest(),
            Tag.AUTH_USER_ADD: rpc_pb2.AuthUserAddRequest(name=key),
            Tag.AUTH_ROLE_ADD: rpc_pb2.AuthRoleAddRequest(name=key),
        }
        txn = requests[Tag.TXN]
        assert isinstance(txn, rpc_pb2.TxnRequest)
        txn.failure.add().request_txn.success.add().request_put.key = key.encode()
        error = sizes.size_refusal(tag, requests[tag], len(key) + 100)
        assert (error is not None) == rejected
        assert error is None or str(sizes.USER_KEY_BYTES_MAX) in error.message
    plain = PlainPuts([(longest.encode() + b"k", b"", 0)])
    assert sizes.size_refusal(Tag.TXN, plain, len(plain.payload)) is not None


def test_largest_request() -> None:
    """No setting allows a request larger than the backend's value limit."""
    request = rpc_pb2.PutRequest(key=b"k")
    assert sizes.size_refusal(Tag.PUT, request, sizes.REQUEST_BYTES_MAX) is None
    error = sizes.size_refusal(Tag.PUT, request, sizes.REQUEST_BYTES_MAX + 1)
    assert error is not None
    assert error.code == errors.Code.INVALID_ARGUMENT
    assert f"{sizes.REQUEST_BYTES_MAX}" in error.message
