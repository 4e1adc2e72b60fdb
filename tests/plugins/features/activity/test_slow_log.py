"""Slow calls are logged with their key and client, and never with a secret."""

from itertools import count

import pytest
from google.protobuf.descriptor import FieldDescriptor

from revstore.common import logs
from revstore.proto import rpc_pb2 as pb
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_features.activity.finished import request_type
from revstore_member.replica.serving import slow_requests
from revstore_member.replica.serving.request_text import request_text
from revstore_member.replica.storage import applier
from tests.support.members.observed import ADDRESS

SECRET = b"hunter2"
PUT = pb.PutRequest(key=b"/a/1", value=SECRET)
LIST = pb.RangeRequest(key=b"/a/", range_end=b"/a0")
TXN = pb.TxnRequest(
    compare=[pb.Compare(key=b"/c", target="VALUE", result="NOT_EQUAL", value=SECRET)],
    success=[pb.RequestOp(request_put=PUT)],
    failure=[pb.RequestOp(request_put=PUT), pb.RequestOp(request_range=LIST)],
)


def fill(member, keys):
    member.batch("KV/Put", [pb.PutRequest(key=b"/a/%d" % n) for n in range(keys)])
    member.settle()


@pytest.mark.parametrize(
    ("method", "request_", "counts", "content"),
    [
        ("Put", PUT, (1, 0), 'key:"/a/1" value_size:7'),
        ("Range", LIST, (0, 200), 'key:"/a/" range_end:"/a0"'),
        ("Range", pb.RangeRequest(key=b"/a/x"), (0, 0), 'key:"/a/x"'),
        ("Range", pb.RangeRequest(key=b"/a/1"), (0, 1), 'key:"/a/1"'),
        (
            "DeleteRange",
            pb.DeleteRangeRequest(key=b"/a/", range_end=b"/a0", prev_kv=True),
            (0, 200),
            "prev_kv:true",
        ),
        ("Txn", TXN, (2, 0), 'target:VALUE key:"/c" value_size:7 >'),
        ("Txn", pb.TxnRequest(success=TXN.success), (1, 0), "success:<request_put:<"),
    ],
)
def test_fields(member, logged, method, request_, counts, content):
    """A slow call gets one line with etcd's fields, and a fast one gets none."""
    fill(member, 200)
    assert logged() == []
    member.delay_reads(0.5)
    response = member.call(f"KV/{method}", request_, 0.5)
    (line,) = logged()
    assert line["response type"] == f"/etcdserverpb.KV/{method}"
    assert (line["remote"], line["time spent"]) == (ADDRESS, "500ms")
    assert line["key"].startswith("/a/")
    assert (line["request count"], line["response count"]) == counts
    assert line["request size"] == request_.ByteSize()
    assert line["response size"] == len(response)
    assert content in line["request content"]
    assert SECRET.decode() not in str(line)


@pytest.mark.parametrize("keys", [0, 1, 5, 6, 7, 8, 32, 200])
def test_range_stream(member, logged, keys):
    """A stream of any length is logged once, with the size of all its messages."""
    if keys:
        fill(member, keys)
    member.delay_reads(0.5)
    stream = member.stream("KV/RangeStream", LIST)
    while not stream.closed:
        member.settle()
    (line,) = logged()
    assert line["response size"] == sum(map(len, stream.take_all()))
    assert line["response count"] == keys


def test_abandoned_range(member, logged):
    """A range whose client gave up gets no response, but is logged."""
    fill(member, 600)
    sort = pb.RangeRequest(key=b"/a/", range_end=b"/a0", sort_target="VALUE")
    call = member.begin("KV/Range", sort)
    assert call.outcome is None
    call.cancel()
    member.pass_time(16)
    member.settle()
    (line,) = logged()
    assert (line["time spent"], line["error"]) == ("16s", "context canceled")


@pytest.mark.parametrize("lease", [0, 5])
def test_batches(member, logged, lease):
    """Each call of a slow batch is logged, whether or not a failure splits it."""
    puts = [pb.PutRequest(key=b"a"), pb.PutRequest(key=b"b", lease=lease)]
    member.batch("KV/Put", puts)
    member.clock.time += 1
    member.settle()
    lines = [(line["key"], "error" in line) for line in logged()]
    assert lines == [("a", False), ("b", bool(lease))]


def test_ranges_count_as_applies(stopped_member, logged):
    """As in etcd, the lower threshold for applies also covers ranges."""
    member = stopped_member.start(slow_apply_s=0.1)
    member.delay_reads(0.2)
    member.call("KV/Range", LIST)
    lines = logged("apply request took too long")
    (line,) = [line for line in lines if line["prefix"] == "read-only range "]
    assert (line["expected-duration"], line["remote"]) == ("100ms", ADDRESS)
    assert logged() == []


def test_user(member, logged):
    """The line names the user, and no line contains the password or the token."""
    add = pb.AuthUserAddRequest(name="root", password=SECRET)
    member.call("Auth/UserAdd", add, 1)
    member.call(
        "Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")
    )
    member.call("Auth/AuthEnable", b"")
    login = pb.AuthenticateRequest(name="root", password=SECRET)
    token = pb.AuthenticateResponse.FromString(
        member.call("Auth/Authenticate", login, 1)
    ).token
    member.call("KV/Put", PUT, 1, token=token)
    assert [line["user"] for line in logged()] == ["", "", "root"]
    assert SECRET.decode() not in str(logged())
    assert token not in str(logged())


def fill_strings(message, depth=4):
    """Set every string field to its own name in brackets; yield after each change."""
    for field in message.DESCRIPTOR.fields:
        value = getattr(message, field.name)
        if field.message_type and depth:
            inner = value.add() if hasattr(value, "add") else value
            yield from fill_strings(inner, depth - 1)
        elif field.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES):
            text = f"[{field.name}]"
            text = text.encode() if field.type == field.TYPE_BYTES else text
            if hasattr(value, "append"):
                value.append(text)
            else:
                setattr(message, field.name, text)
            yield field.name
        message.ClearField(field.name)


def test_only_keys_and_names_are_shown(member):
    """Of all string fields of all requests, only keys and names reach the log."""
    shown = set()
    for message_type in {InternalRaftRequest, *map(request_type, member.table)} - {
        None
    }:
        message = message_type()
        shown |= {n for n in fill_strings(message) if f"[{n}]" in request_text(message)}
    assert shown == {"key", "range_end", "name", "user", "role"}


def test_odd_requests(member, logged):
    """Lines are short and printable, whatever the keys and the nesting."""
    key = b'"\x1b[2J\n\xff' + "\u202e".encode() + bytes(100_000)
    txn = pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=key))])
    nested = pb.TxnRequest()
    inner = nested
    for _ in range(100):
        inner = inner.success.add().request_txn
    inner.success.add().request_put.key = b"deep"
    txn.success.extend([txn.success[0]] * 9)
    member.delay_reads(1)
    for request in (txn, nested):
        member.call("KV/Txn", request, 1)
    assert [line["key"][:12] for line in logged()] == ['"\\x1b[2J\\x0a', "deep"]
    for line in logged():
        assert len(str(line)) < 8000
        assert all(str(value).isprintable() for value in line.values())


@pytest.mark.parametrize("batched", [False, True])
def test_flood(member, logged, batched):
    """A flood is limited and counted, and cannot hide its largest call."""
    puts = [pb.PutRequest(key=b"%03d" % n) for n in range(400)]
    puts[300].value = bytes(1000)
    for start in range(0, 400, 50):
        if batched:
            member.batch("KV/Put", puts[start : start + 50])
        for put in () if batched else puts[start : start + 50]:
            member.begin("KV/Put", put)
    member.clock.time += 1
    member.settle()
    assert len(logged()) == logs.BURST_LINES
    member.pass_time(1)
    (summary,) = logged("too many slow requests to log")
    assert "300" in [line["key"] for line in logged()]
    assert len(logged()) <= logs.BURST_LINES + 2
    assert len(logged()) + summary["dropped"] == member.activity.slow_log.count == 400
    member.call("KV/Put", PUT, 1)
    assert logged()[-1]["key"] == "/a/1"


def test_overload_is_cheap(member, described):
    """In a queue, each call is slower than the last; few of them are described."""
    member.replica.read = (barriers := []).append
    for size in range(1, 1000):
        member.begin("KV/Range", pb.RangeRequest(key=bytes(size)))
    member.clock.time += 1
    for done in barriers:
        member.clock.time += 0.0001
        done(None)
    assert member.activity.slow_log.count == 999
    assert len(described) < logs.BURST_LINES + 30


def test_slow_applies(stopped_member, logged, monkeypatch):
    """Slow applies name their key, and are limited and counted too."""
    member = stopped_member.start(slow_apply_s=0.1)
    monkeypatch.setattr(slow_requests, "_APPLY_LINES", slow_requests._ApplyLines())
    monkeypatch.setattr(slow_requests, "monotonic", member.clock.now)
    monkeypatch.setattr(applier, "perf_counter", count().__next__)
    for _ in range(logs.BURST_LINES + 5):
        member.call("KV/Put", PUT)
    member.replica.tick()
    lines = logged("apply request took too long")
    assert lines[-1]["request content"] == 'put:<key:"/a/1" value_size:7 >'
    assert logged("too many slow applies to log") == [{"dropped": 5}]


def test_compaction(member, logged):
    """A compaction is logged with etcd's fields."""
    for _ in range(5):
        member.call("KV/Put", PUT)
    member.call("KV/Compact", pb.CompactionRequest(revision=5))
    member.advance(0.5)
    (line,) = logged("finished scheduled compaction")
    assert line["compact-revision"] == line["revision"] == 5
    assert line["number-of-keys-compacted"] == member.replica.compaction.removed == 3
    assert line["current-db-size-bytes"] > 0
