"""Tests for applying groups, and malformed, oversized or deeply nested entries."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from google.protobuf.message import DecodeError

from revstore import errors
from revstore.errors import ApiError, StorageError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult, Entry, EntryType
from revstore_member.api.service import build_table
from revstore_member.state.apply import entries, kv, size_limits, txn
from revstore_member.state.apply.cluster import NO_CHANGE, decode_conf_change
from revstore_member.state.apply.requests import PARSERS, parse_txn
from revstore_member.state.apply.wire import TXN_DEPTH_MAX
from revstore_member.state.mvcc.rows.records import FIELDS
from revstore_member.state.mvcc.rows.system import SystemTables
from revstore_member.state.plans import plan_txn
from revstore_member.state.requests import Tag
from tests.plugins.member.state.apply.member import open_member
from tests.support.batches import DirectBatch
from tests.support.members.virtual_shell import VirtualShell
from tests.support.requests import ops
from tests.support.requests.malformed import length_field, nested_txn

PUT_DEEP = length_field(2, length_field(2, length_field(1, b"deep")))
"""A transaction branch containing one put."""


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
    assert PARSERS[entry.tag](entry.request) == plan_txn(request)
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
    # A get at a revision leaves the transaction to Python, with or without kernels.
    request = ops.txn(ops.put(b"a"), ops.delete(b"b"), ops.get(b"a", revision=1))
    with monkeypatch.context() as patched:
        patched.setattr(txn, "delete_key", lambda *_, **__: 1 // 0)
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
    fail = Mock(side_effect=StorageError("disk failure"))
    monkeypatch.setattr(SystemTables, "lease_exists", fail)
    response = shell.put(b"b", lease=7)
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


def put_together(shell: VirtualShell, puts: list[rpc_pb2.PutRequest]) -> list[Any]:
    batch = DirectBatch(len(puts))
    method = build_table(shell.replica)["/etcdserverpb.KV/Put"]
    assert batch.serve(method, [p.SerializeToString() for p in puts], try_batch=True)
    assert len(shell.replica.proposer.queue) == 1
    shell.settle()
    return batch.calls


def test_local_fault_in_a_group(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member stops; only the puts before the fault are applied and succeed."""
    store, applied = shell.replica.store, shell.replica.applied
    monkeypatch.setattr(
        store.system, "lease_exists", Mock(side_effect=StorageError("EIO"))
    )
    puts = [rpc_pb2.PutRequest(key=b"k", lease=lease) for lease in (0, 0, 7, 0)]
    calls = put_together(shell, puts)
    assert [type(call.outcome) for call in calls] == [bytes, bytes, ApiError, ApiError]
    assert shell.replica.stopped
    assert store.applied_index == applied + 2


def test_failed_put_does_not_fail_its_group(
    shell: VirtualShell, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An internal error has the same effect no matter how the puts are grouped."""
    shell.put(b"bad", b"1")
    shell.settle()
    # The kernel leaves a row with an unknown field to Python.
    shell.replica.store.layers.active.records[b"bad"] += b"\x38\x00"

    def broken(row: bytes, position: int) -> Any:
        if b"bad" in row:
            raise ValueError("a bug")
        return FIELDS(row, position)

    monkeypatch.setattr("revstore_member.state.mvcc.writes.write.FIELDS", broken)
    keys = [b"a", b"a", b"bad", b"b", b"a"]
    puts = [rpc_pb2.PutRequest(key=key, value=b"2") for key in keys]
    calls = put_together(shell, puts)
    failed = [isinstance(call.outcome, ApiError) for call in calls]
    assert failed == [False, False, True, False, False]
    assert shell.replica.store.revision == 3 + 4
