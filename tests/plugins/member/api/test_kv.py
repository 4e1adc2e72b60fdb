"""KV edge cases: malformed input, barriers, permissions, large ranges, streams."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest
from google.protobuf.message import Message

from revstore import errors
from revstore.proto import rpc_pb2 as r
from revstore_member.api import kv
from revstore_member.api import range_stream as ranges
from revstore_member.api.messages import join_in_steps
from revstore_member.state.mvcc.writes.layers import PAGE_ROWS
from revstore_member.state.requests import Tag
from tests.plugins.member.api.content import fill, set_up_auth
from tests.support.members.fake import FakeMember

EVERYTHING: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}


@pytest.mark.parametrize("size", [0, 1, 100, 3000])
def test_get_fast_path_matches_general_path(member: FakeMember, size: int) -> None:
    """A request with only a key is served without being parsed.

    An explicit ``keys_only: false`` forces the general path.
    """
    fill(member, 1, size)
    with patch.object(kv, "_parse_range", wraps=kv._parse_range) as parse:
        member.call("KV/Range", r.RangeRequest(key=b"k" * 127), r.RangeResponse)
        assert not parse.called
        member.call("KV/Range", r.RangeRequest(key=b"k" * 128), r.RangeResponse)
        assert parse.called
    for key in (b"key000000", b"absent", b"k" * 127, b"k" * 128):
        plain = r.RangeRequest(key=key).SerializeToString()
        responses = [
            member.call("KV/Range", request, r.RangeResponse)
            for request in (plain, plain + b"\x40\x00")
        ]
        assert responses[0] == responses[1]


def test_large_response_is_joined_in_steps(member: FakeMember) -> None:
    """A response that takes several steps to assemble arrives intact."""
    fill(member, 7, 1 << 20)
    response = member.call("KV/Range", r.RangeRequest(**EVERYTHING), r.RangeResponse)
    assert [kv.mod_revision for kv in response.kvs] == list(range(2, 9))
    assert len(list(join_in_steps([kv.value for kv in response.kvs]))) == 3
    txn = member.rpc("KV/Txn", success=[{"request_range": EVERYTHING}])
    assert txn.responses[0].response_range.kvs == response.kvs


def test_apply_error_does_not_retain_request(member: FakeMember) -> None:
    """Apply errors carry no traceback.

    Regression: tracebacks from rejected 1 MB puts held 1 GB until the next GC run.
    """
    request = r.PutRequest(key=b"a", value=b"1", lease=999)
    result = member.machine.apply(int(Tag.PUT), request, None)
    assert result == errors.LEASE_NOT_FOUND
    assert isinstance(result, Exception)
    assert result.__traceback__ is None


def test_read_waits_for_its_barrier(member: FakeMember) -> None:
    """A linearizable range waits for the barrier; a serializable one does not."""
    member.put(b"a", b"1")
    member.held_reads = []
    waiting = member.begin("KV/Range", r.RangeRequest(key=b"a"))
    assert waiting.outcome is None
    serializable = member.begin("KV/Range", r.RangeRequest(key=b"a", serializable=True))
    assert serializable.outcome is not None
    member.put(b"a", b"2")
    member.release_reads()
    assert r.RangeResponse.FromString(waiting.result()).kvs[0].value == b"2"


def test_failed_barrier_fails_the_read(member: FakeMember) -> None:
    """Ranges and read-only transactions return the barrier's error."""
    member.read_error = errors.TIMEOUT
    assert member.rpc_error("KV/Range", key=b"a") == errors.TIMEOUT
    get = {"request_range": {"key": b"a"}}
    assert member.rpc_error("KV/Txn", success=[get]) == errors.TIMEOUT
    stream = member.stream("KV/RangeStream", r.RangeRequest(key=b"a"))
    assert stream.error == errors.TIMEOUT


def test_read_only_txn_is_not_proposed(member: FakeMember) -> None:
    """A transaction with only ranges is served as a read, unless it is nested.

    Such a read needs no quorum if all its ranges are serializable.
    """
    member.put(b"a", b"1")
    del member.proposals[:]
    get = r.RangeRequest(key=b"a", serializable=True)
    read_only = r.TxnRequest(success=[r.RequestOp(request_range=get)])
    member.held_reads = []
    response = r.TxnResponse.FromString(member.begin("KV/Txn", read_only).result())
    assert response.responses[0].response_range.kvs[0].value == b"1"
    assert member.proposals == []
    member.rpc("KV/Txn", success=[{"request_txn": read_only}])
    assert [proposal.tag for proposal in member.proposals] == [Tag.TXN]


def test_quota_is_checked_before_validation(member: FakeMember) -> None:
    """Puts that exceed the quota fail with NO_SPACE, but deletes still succeed."""
    member.put(b"a", b"1")
    member.quota_bytes = 300
    assert member.rpc_error("KV/Put", key=b"", value=bytes(100)) == errors.NO_SPACE
    put = r.RequestOp(request_put=r.PutRequest(key=b"a", value=bytes(100)))
    nested = {"request_txn": {"success": [put]}}
    assert member.rpc_error("KV/Txn", failure=[nested]) == errors.NO_SPACE
    member.put(b"b")
    delete = r.DeleteRangeRequest(key=b"a")
    assert member.call("KV/DeleteRange", delete, r.DeleteRangeResponse).deleted == 1
    delete_op = r.RequestOp(request_delete_range=delete)
    member.rpc("KV/Txn", success=[delete_op] * 3)


@pytest.mark.parametrize(
    ("path", "allowed", "denied"),
    [
        ("KV/Range", r.RangeRequest(key=b"a"), r.RangeRequest(key=b"x")),
        ("KV/Put", r.PutRequest(key=b"a"), r.PutRequest(key=b"x")),
        (
            "KV/DeleteRange",
            r.DeleteRangeRequest(key=b"a", range_end=b"d"),
            r.DeleteRangeRequest(key=b"a", range_end=b"e"),
        ),
        (
            "KV/Txn",
            r.TxnRequest(compare=[r.Compare(key=b"a")]),
            r.TxnRequest(compare=[r.Compare(key=b"x")]),
        ),
    ],
)
def test_permissions(
    member: FakeMember, path: str, allowed: Message, denied: Message
) -> None:
    """A request without a valid token and permission is rejected, not proposed."""
    ann, root = set_up_auth(member)
    member.begin(path, allowed, ann).result()
    del member.proposals[:]
    assert member.error(path, allowed) == errors.USER_EMPTY
    assert member.error(path, denied, ann) == errors.PERMISSION_DENIED
    bad_token = {"token": "nonsense.1"}
    assert member.error(path, allowed, bad_token) == errors.INVALID_AUTH_TOKEN
    assert member.proposals == []
    member.begin(path, denied, root).result()


def test_auth_change_during_read(member: FakeMember) -> None:
    """A read must be retried if users changed after the caller was identified."""
    ann, root = set_up_auth(member)
    member.held_reads = []
    call = member.begin("KV/Range", r.RangeRequest(key=b"a"), ann)
    held, member.held_reads = member.held_reads, None
    member.rpc("Auth/RoleAdd", root, name="new")
    held[0](None)
    assert call.outcome == errors.AUTH_OLD_REVISION


@pytest.mark.parametrize("count", [0, 1, 511, 512, 513, 2500])
@pytest.mark.parametrize("keys_only", [False, True])
def test_large_range_is_read_in_steps(
    member: FakeMember, count: int, keys_only: bool
) -> None:
    """Ranges of any size return the right rows, and each step reads a bounded batch."""
    fill(member, count, 10)
    request = r.RangeRequest(**EVERYTHING, keys_only=keys_only)
    call = member.begin("KV/Range", request)
    steps = member.run()
    assert steps >= (count - 1) // PAGE_ROWS
    response = r.RangeResponse.FromString(call.result())
    assert response.count == len(response.kvs) == count
    assert [kv.key for kv in response.kvs] == [b"key%06d" % n for n in range(count)]
    assert {kv.value for kv in response.kvs} <= {b"" if keys_only else bytes(10)}
    assert not response.more
    assert response.header.revision == count + 1


def test_large_range_with_a_limit(member: FakeMember) -> None:
    """A limit truncates the rows, but the count still covers the whole range."""
    fill(member, 2500)
    response = member.rpc("KV/Range", **EVERYTHING, limit=1500)
    assert (len(response.kvs), response.more, response.count) == (1500, True, 2500)


def test_large_range_sees_one_revision(member: FakeMember) -> None:
    """Writes and compactions between steps do not affect the response."""
    fill(member, 2500)
    call = member.begin("KV/Range", r.RangeRequest(**EVERYTHING))
    assert call.outcome is None
    revision = member.put(b"key002400", b"new")
    member.put(b"zzz")
    request = r.CompactionRequest(revision=revision)
    member.begin("KV/Compact", request)
    member.run()
    response = r.RangeResponse.FromString(call.result())
    assert len(response.kvs) == 2500
    assert response.header.revision == 2501
    assert {kv.value for kv in response.kvs} == {b""}


def test_abandoned_large_range_stops(member: FakeMember) -> None:
    """A canceled range stops at the next step."""
    fill(member, 5000)
    call = member.begin("KV/Range", r.RangeRequest(**EVERYTHING))
    call.cancel()
    assert member.run() <= 2
    assert call.outcome is None


def test_large_range_at_unavailable_revision(member: FakeMember) -> None:
    """An error in the first chunk fails the call."""
    fill(member, 5)
    assert member.rpc_error("KV/Range", **EVERYTHING, revision=99) == errors.FUTURE_REV


def test_physical_compaction_waits(member: FakeMember) -> None:
    """A physical compaction responds only after all rows are deleted."""
    for _ in range(3000):
        member.put(b"a")
    member.store.flushes.flush()
    request = r.CompactionRequest(revision=2900, physical=True)
    call = member.begin("KV/Compact", request)
    assert call.outcome is None
    member.store.compact(3000)
    for _ in range(1000):
        if call.outcome is not None:
            break
        member.turn()
        if member.store.flushes.is_due(0.0):
            member.store.flushes.flush()
    assert member.store.removed_revision == 2900, "later compactions do not delay it"
    response = r.CompactionResponse.FromString(call.result())
    assert response.header.revision == 3001


def read_stream(member: FakeMember, **fields: Any) -> list[r.RangeResponse]:
    stream = member.stream("KV/RangeStream", r.RangeRequest(**fields))
    return [m.range_response for m in member.drain(stream, r.RangeStreamResponse)]


@pytest.mark.parametrize("count", [0, 1, 10, 11, 500])
def test_stream_matches_unary_range(member: FakeMember, count: int) -> None:
    """The messages cover the whole range; only the last has the header and totals."""
    fill(member, count)
    responses = read_stream(member, **EVERYTHING)
    keys = [kv.key for message in responses for kv in message.kvs]
    assert keys == [b"key%06d" % number for number in range(count)]
    for message in responses[:-1]:
        assert not message.HasField("header")
        assert (message.more, message.count) == (False, 0)
    assert responses[-1].header.revision == count + 1
    assert responses[-1].count == count
    sizes = [len(message.kvs) for message in responses]
    assert sizes[:-1] == [10 * 2**step for step in range(len(sizes) - 1)]


def test_stream_messages_stay_near_the_limit(member: FakeMember) -> None:
    """A message is sent once it reaches the size limit, regardless of row count."""
    member.max_request_bytes = 10_000
    fill(member, 200, 900)
    responses = read_stream(member, **EVERYTHING)
    assert sum(len(message.kvs) for message in responses) == 200
    assert max(message.ByteSize() for message in responses) < 11_000


def test_stream_builds_a_large_message_in_steps(member: FakeMember) -> None:
    """Other requests wait for one step's rows, not for a whole message's."""
    fill(member, 3000)
    member.stream("KV/RangeStream", r.RangeRequest(**EVERYTHING))
    assert member.run() > 3000 // 256  # There are only nine messages.


def test_stream_skips_newer_keys_in_steps(member: FakeMember) -> None:
    """Keys that did not exist at the revision produce no rows, but still end a step."""
    fill(member, 3000)
    member.store.flushes.flush(sync=False)
    stream = member.stream("KV/RangeStream", r.RangeRequest(**EVERYTHING, revision=2))
    assert not stream.queue
    (response,) = member.drain(stream, r.RangeStreamResponse)
    assert response.range_response.count == 1


def test_stream_with_limit_and_count(member: FakeMember) -> None:
    """``limit`` and ``count_only`` work as in a unary range."""
    fill(member, 100)
    responses = read_stream(member, **EVERYTHING, limit=25)
    assert sum(len(message.kvs) for message in responses) == 25
    assert (responses[-1].more, responses[-1].count) == (True, 100)
    (count_response,) = read_stream(member, **EVERYTHING, count_only=True)
    assert (len(count_response.kvs), count_response.count) == (0, 100)
    (key_response,) = read_stream(member, key=b"key000007", keys_only=True)
    assert (len(key_response.kvs), key_response.count) == (1, 1)


def test_stream_waits_for_a_slow_client(member: FakeMember) -> None:
    """The stream pauses for a stalled client and does not see later writes."""
    fill(member, 2000)
    member.max_request_bytes = 500
    stream = member.stream("KV/RangeStream", r.RangeRequest(**EVERYTHING), capacity=4)
    member.run()
    assert len(stream.queue) == 4
    member.put(b"key001999", b"new")
    responses = member.drain(stream, r.RangeStreamResponse)
    assert [kv.value for m in responses for kv in m.range_response.kvs] == [b""] * 2000


def test_canceled_stream_releases_resources(member: FakeMember) -> None:
    """A client disconnect frees the stream's resources."""
    fill(member, 2000)
    stream = member.stream("KV/RangeStream", r.RangeRequest(**EVERYTHING), capacity=2)
    handler = stream.handler  # Its destructor must not be what frees them.
    assert member.store._compactor._pins
    stream.cancel()
    member.run()
    assert not stream.queue
    assert not member.store._compactor._pins
    del handler


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (r.RangeRequest(), errors.EMPTY_KEY),
        (r.RangeRequest(key=b"a", sort_order=99), errors.INVALID_SORT_OPTION),  # type: ignore[arg-type] # open enum
        (r.RangeRequest(key=b"a", sort_order="DESCEND"), ranges.CUSTOM_SORT),
        *(
            (
                r.RangeRequest(key=b"a", sort_order=order, sort_target=target),
                ranges.CUSTOM_SORT,
            )
            for order in ("NONE", "ASCEND", "DESCEND")
            for target in ("VERSION", "CREATE", "MOD", "VALUE")
        ),
        (r.RangeRequest(key=b"a", min_mod_revision=1), ranges.REVISION_FILTER),
        (r.RangeRequest(key=b"a", revision=99), errors.FUTURE_REV),
    ],
)
def test_stream_rejections(
    member: FakeMember, request_: r.RangeRequest, expected: Exception
) -> None:
    """A stream rejects invalid ranges and unsupported sort orders."""
    assert member.stream("KV/RangeStream", request_).error == expected


def test_stream_needs_permission(member: FakeMember) -> None:
    """With auth enabled, a stream needs read permission on its range."""
    ann, _ = set_up_auth(member)
    all_keys = r.RangeRequest(**EVERYTHING)
    assert member.stream("KV/RangeStream", all_keys).error == errors.USER_EMPTY
    stream = member.stream("KV/RangeStream", all_keys, ann)
    assert stream.error == errors.PERMISSION_DENIED
    stream = member.stream(
        "KV/RangeStream", r.RangeRequest(key=b"a", range_end=b"c"), ann
    )
    assert stream.error is None
