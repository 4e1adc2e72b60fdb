"""Entries that a member would not propose, and what every member makes of them."""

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
    made = VirtualShell()
    made.open(tmp_path)
    made.settle()
    made.put(b"a", b"1")
    made.settle()
    return made


@pytest.mark.parametrize("depth", [0, 48, 49, 50, 97, 98, 99, TXN_DEPTH_MAX])
def test_the_log_takes_any_transaction_that_the_api_takes(depth: int) -> None:
    """A transaction parses alike from the call and from the entry, at every depth."""
    payload = nested_txn(depth, PUT_DEEP, 2)
    request = parse_txn(payload)
    entry = entries.decode(entries.RequestEncoder(1).encode(Tag.TXN, payload))
    assert entry.request == payload
    found = PARSERS[entry.tag](entry.request)
    assert found == request
    levels = 0
    while request.success[0].HasField("request_txn"):
        request = request.success[0].request_txn
        levels += 1
    assert levels == depth
    assert request.success[0].request_put.key == b"deep"


def test_deeper_transactions_are_refused_as_in_etcd() -> None:
    """Each level counts as an operation, so there are too many."""
    with pytest.raises(ApiError, match="too many operations"):
        parse_txn(nested_txn(TXN_DEPTH_MAX + 1, b"", 2))
    with pytest.raises(DecodeError):
        parse_txn(nested_txn(60, b"\xff", 2))


def test_all_fields_survive_deep_parsing() -> None:
    """What lies beside a deep transaction is parsed as ever."""
    request = rpc_pb2.TxnRequest()
    request.compare.add(key=b"k", target=rpc_pb2.Compare.VALUE, value=b"v")
    request.success.add().request_put.key = b"p"
    request.failure.add().request_delete_range.key = b"d"
    request.failure.add()
    request.success.add().request_txn.SetInParent()
    raw = request.SerializeToString()
    deep = length_field(3, length_field(4, nested_txn(70, b"", 3)))
    found = parse_txn(raw + deep)
    assert found.failure[2].request_txn.failure[0].HasField("request_txn")
    del found.failure[2]
    assert found == request


def skipped(shell: VirtualShell, data: bytes) -> ApiError:
    """Why a member skips an entry; it must leave no trace and stop nobody."""
    replica = shell.replica
    before = replica.store.hash_kv(0)
    replica.consensus.propose([data])
    shell.settle()
    _, result = replica.machine.apply_entry(data)
    assert isinstance(result, ApiError)
    assert not replica.stopped
    assert replica.store.hash_kv(0) == before
    answer = shell.put(b"later")
    shell.settle()
    assert isinstance(answer[0], ApplyResult)
    return result


def test_a_log_with_entries_of_no_use_starts(
    shell: VirtualShell, tmp_path: Path
) -> None:
    """An entry that is unreadable, or more than a backend stores, is skipped."""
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


def test_a_membership_change_that_is_unreadable_changes_nothing() -> None:
    """The same entry is nothing to every member."""
    for kind, data in (
        (EntryType.CONF_CHANGE, b"\xff"),
        (EntryType.CONF_CHANGE, b"\x22\x01{"),
        (EntryType.CONF_CHANGE_V2, b"\xff"),
        (EntryType.CONF_CHANGE_V2, b"\x1a\x01{"),
    ):
        assert decode_conf_change(Entry(1, 1, data, kind)) == NO_CHANGE


def test_a_bug_in_applying_stops_no_member(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request that fails half way is undone and has an error for an answer."""
    before = shell.replica.store.hash_kv(0)
    request = rpc_pb2.TxnRequest()
    request.success.add().request_put.key = b"a"
    request.success.add().request_delete_range.key = b"b"
    with monkeypatch.context() as patched:
        patched.setattr(txn, "delete_range", lambda *_, **__: 1 // 0)
        answer = shell.propose(Tag.TXN, request)
        shell.settle()
    assert "ZeroDivisionError" in str(answer[0])
    store = shell.replica.store
    assert store.hash_kv(0) == before
    assert kv.apply_range(store, rpc_pb2.RangeRequest(key=b"a")).body
    assert [event.key for event in store.events(2, 100, 1000)[0]] == [b"a"]
    shell.put(b"a", b"2")
    shell.settle()
    assert store.revision == 3


def test_a_failing_disk_stops_the_member(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A storage error is no property of the entry: the member stops."""

    def fail(*_: object) -> None:
        raise StorageError("the disk is gone")

    monkeypatch.setattr(Store, "begin", fail)
    answer = shell.put(b"b")
    shell.settle()
    assert "the disk is gone" in str(answer[0])
    assert shell.replica.stopped


@pytest.mark.parametrize(
    "tag", [Tag.PUT, Tag.TXN, Tag.AUTH_USER_ADD, Tag.AUTH_ROLE_ADD]
)
def test_keys_and_names_that_no_backend_has_to_store(tag: Tag) -> None:
    """The limit is named, and it is the same whatever the request is."""
    longest = "k" * sizes.USER_KEY_BYTES_MAX
    for key, refused in ((longest, False), (longest + "k", True)):
        made = {
            Tag.PUT: rpc_pb2.PutRequest(key=key.encode()),
            Tag.TXN: rpc_pb2.TxnRequest(),
            Tag.AUTH_USER_ADD: rpc_pb2.AuthUserAddRequest(name=key),
            Tag.AUTH_ROLE_ADD: rpc_pb2.AuthRoleAddRequest(name=key),
        }
        txn = made[Tag.TXN]
        assert isinstance(txn, rpc_pb2.TxnRequest)
        txn.failure.add().request_txn.success.add().request_put.key = key.encode()
        error = sizes.size_refusal(tag, made[tag], len(key) + 100)
        assert (error is not None) == refused
        assert error is None or str(sizes.USER_KEY_BYTES_MAX) in error.message
    plain = PlainPuts([(longest.encode() + b"k", b"", 0)])
    assert sizes.size_refusal(Tag.TXN, plain, len(plain.payload)) is not None


def test_the_largest_request() -> None:
    """Beyond what a backend stores as one value, no setting helps."""
    request = rpc_pb2.PutRequest(key=b"k")
    assert sizes.size_refusal(Tag.PUT, request, sizes.REQUEST_BYTES_MAX) is None
    error = sizes.size_refusal(Tag.PUT, request, sizes.REQUEST_BYTES_MAX + 1)
    assert error is not None
    assert error.code == errors.Code.INVALID_ARGUMENT
    assert f"{sizes.REQUEST_BYTES_MAX}" in error.message
