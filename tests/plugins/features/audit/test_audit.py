"""The audit log's lines, and its behavior when the file fails."""

import base64
import json
import threading
from datetime import UTC, datetime
from random import Random
from select import PIPE_BUF
from types import SimpleNamespace

import pytest

import revstore
from revstore import errors
from revstore.proto import rpc_pb2, v3lock_pb2
from revstore_features.audit import auditor, writer
from revstore_features.audit.auditor import Auditor
from revstore_features.audit.outputs import SharedStream
from revstore_features.audit.writer import AuditWriter
from tests.support.cli import cli
from tests.support.members.featured import ADDRESS, FeaturedMember
from tests.support.process import wait_for
from tests.support.server import start_server

__all__ = ["cli"]

SECRET = b"the-secret-value"
KEYS = [b"a", b"b", b"b\xff", b"b\\xff", b'c"\n', b"d"]


class Output:
    """A file in memory, which can block or fail."""

    def __init__(self):
        self.data = b""
        self.is_open = threading.Event()
        self.is_open.set()
        self.failures = 0

    def write(self, data):
        self.is_open.wait()
        if self.failures:
            self.failures -= 1
            self.data += data[:5]
            raise OSError("disk full")
        self.data += data

    def close(self):
        pass


@pytest.fixture
def output():
    return Output()


@pytest.fixture
def member(tmp_path, output):
    member = FeaturedMember(tmp_path)
    member.start(lambda replica: [Auditor(replica, AuditWriter(output))])
    member.enable_auth("ann", "bob")
    yield member
    member.replica.components.find(Auditor).close()
    member.close()


@pytest.fixture
def finish(member, output):
    """Return a function that closes the log, and returns its lines."""

    def lines():
        member.advance(0.3)
        member.replica.components.find(Auditor).close()
        assert SECRET not in output.data
        assert base64.b64encode(SECRET) not in output.data
        return [json.loads(line) for line in output.data.splitlines()]

    return lines


def key_of(line):
    exact = line.get("key_base64")
    return base64.b64decode(exact) if exact else line["key"].encode()


def random_write(random, depth=0):
    """Return the field of a RequestOp, and its request."""
    key, kind = random.choice(KEYS), random.randrange(5 if depth < 2 else 4)
    if kind < 2:
        lease = random.choice([0, 1])
        return "request_put", rpc_pb2.PutRequest(key=key, value=SECRET, lease=lease)
    if kind < 4:
        end = random.choice([b"", b"", b"c", b"\0"])
        request = rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=True)
        return "request_delete_range", request
    success, failure = (
        [dict([random_write(random, depth + 1)]) for _ in range(random.randrange(3))]
        for _ in range(2)
    )
    success.insert(0, {"request_range": {"key": key}})
    compare = [{"key": key, "target": "VERSION", "version": 0}]
    txn = rpc_pb2.TxnRequest(compare=compare, success=success, failure=failure)
    return "request_txn", txn


@pytest.mark.parametrize("seed", range(3))
def test_lines_are_the_history(member, finish, seed):
    """Every event has exactly one line, with the user and address of its request."""
    random, store = Random(seed), member.replica.store
    paths = {"put": "KV/Put", "delete_range": "KV/DeleteRange", "txn": "KV/Txn"}
    logins = {name: member.login(name) for name in ("ann", "bob")}
    expected = []
    for number in range(100):
        user, address = random.choice(["ann", "bob"]), f"10.0.0.1:{number}"
        field, request = random_write(random)
        path, requests = (
            paths[field.removeprefix("request_")],
            [request] * (1 + number % 2),
        )
        if number % 10 == 0:
            path, requests = "Lease/LeaseRevoke", [rpc_pb2.LeaseRevokeRequest(ID=1)]
        first = store.revision + 1
        member.batch(path, requests, logins[user], address)
        member.batch("Lease/LeaseGrant", [rpc_pb2.LeaseGrantRequest(ID=1, TTL=60)])
        events = store.events(first, 100, 1 << 20)[0]
        expected += [(e.revision, e.key, e.deleted, user, address) for e in events]
    logged = [
        (
            each["revision"],
            key_of(each),
            each["op"] == "delete",
            each["user"],
            each["remote"],
        )
        for each in finish()
        if each["op"] in ("put", "delete")
    ]
    assert len(expected) > 50
    assert sorted(logged) == sorted(expected)


def test_key_and_range_in_one_transaction(member, finish):
    """A key that has its own deletion is not listed again for the range."""
    member.batch("KV/Put", [rpc_pb2.PutRequest(key=key) for key in (b"a", b"b")])
    deletions = [{"key": b"a"}, {"key": b"a", "range_end": b"z"}]
    ops = [{"request_delete_range": each} for each in deletions]
    member.ok("KV/Txn", rpc_pb2.TxnRequest(success=ops))
    deleted = [(x["key"], x.get("cause")) for x in finish() if x["op"] == "delete"]
    assert deleted == [("a", None), ("b", "delete-range")]


def test_deepest_transaction(member, finish):
    """Nesting hides no write, and the line names the branches that ran."""
    txn = rpc_pb2.TxnRequest(compare=[{"key": b"k", "version": 5}])
    inner = txn.failure.add().request_txn
    for _ in range(60):
        inner = inner.success.add().request_txn
    inner.success.add().request_put.key = b"deep"
    member.ok("KV/Txn", txn)
    (line,) = finish()
    assert (line["key"], line["branch"]) == ("deep", "failure" + ".success" * 61)


def test_expiry_and_empty_revocation(member, finish):
    """An expiry has no user, and a lease without keys is blamed for no deletion."""
    for lease in (10, 11):
        member.ok("Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=lease, TTL=2))
        member.ok("KV/Put", rpc_pb2.PutRequest(key=b"%d" % lease, lease=lease))
    member.ok("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"10"))
    member.ok("Lease/LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=10))
    member.advance(4)
    fields = ("op", "user", "key", "lease", "cause", "revision")
    assert [tuple(map(line.get, fields)) for line in finish()[3:]] == [
        ("revoke", "root", None, "a", None, None),
        ("expire", "", None, "b", None, 5),
        ("delete", "", "11", "b", "expire", 5),
    ]


def test_locks_and_abandoned_calls(member, finish):
    """A lock's key has its client's address, and giving up a call hides nothing."""
    stream = member.stream("/v3lockpb.Lock/Lock", v3lock_pb2.LockRequest(name=b"l"))
    member.advance(0.2)
    member.begin("KV/Put", rpc_pb2.PutRequest(key=b"gone")).cancel()
    lock, put = finish()
    assert (lock["user"], lock["remote"], stream.error) == ("root", ADDRESS, None)
    assert put["key"] == "gone"


def test_unknown_outcome(member, finish):
    """A write that may still be applied is logged as such, and a rejected one is not."""
    member.begin("KV/Put", rpc_pb2.PutRequest(key=b"denied"), {})
    member.begin("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"k"))
    member.replica.proposer.fail_queue(errors.TIMEOUT)
    (line,) = finish()
    assert (line["op"], line["key"], line["outcome"]) == ("delete", "k", "unknown")


@pytest.mark.parametrize("reason", ["too many keys", "compacted"])
def test_keys_that_cannot_be_listed(member, finish, monkeypatch, reason):
    """The range keeps its line, and another says why the keys have none."""
    member.ok("KV/Put", rpc_pb2.PutRequest(key=b"k"))
    member.begin("KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"z"))
    if reason == "compacted":
        member.begin("KV/Put", rpc_pb2.PutRequest(key=b"k"))
        member.begin("KV/Compact", rpc_pb2.CompactionRequest(revision=4))
    else:
        monkeypatch.setattr(auditor, "RANGE_KEYS_MAX", 0)
    lines = {line["op"]: line for line in finish()}
    assert lines["delete-range"]["deleted"] == 1
    assert reason in lines["unlisted"]["reason"]


def test_blocked_file(member, output, finish, monkeypatch):
    """Writes go on while the file blocks, and every line is written or counted."""
    monkeypatch.setattr(writer, "QUEUE_BYTES_MAX", 1000)
    output.is_open.clear()
    for _ in range(30):
        member.ok("KV/Put", rpc_pb2.PutRequest(key=b"k"))
        member.advance(0.1)
    output.is_open.set()
    lines = finish()
    dropped = sum(line["count"] for line in lines if line["op"] == "dropped")
    assert 0 < dropped == member.replica.components.find(Auditor).writer.dropped
    assert dropped + sum(line["op"] == "put" for line in lines) == 30


@pytest.mark.parametrize("key", ["\x1b[2J", "\x7f", "\x85\x9b", "\u2028\u202e"])
def test_lines_are_inert(member, output, finish, key):
    """No key can end a line, for any reader, or steer the terminal that shows it."""
    member.ok("KV/Put", rpc_pb2.PutRequest(key=key.encode()))
    assert [line["key"] for line in finish()] == [key]
    assert output.data.decode().removesuffix("\n").isprintable()


def test_failing_file(output):
    """A torn line does not spoil the report that follows it."""
    output.failures = 1
    log = AuditWriter(output)
    log.add({"op": "put"})
    log.close()
    report = json.loads(output.data.splitlines()[-1])
    assert (report["op"], report["count"]) == ("dropped", 1)


@pytest.mark.slow
def test_server(tmp_path):
    """The file is private, is written while the server runs, and is whole after a stop."""
    path = tmp_path / "logs" / "audit.log"
    with start_server("memory", tmp_path / "data", audit_log=path) as server:
        with revstore.connect(server.url, timeout_s=60) as client:
            client.put("/a/1", SECRET)
            wait_for(path.read_text, "the first line")
            client.delete(prefix="/a/")
        assert server.stop() == 0
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    assert [line["op"] for line in lines] == ["put", "delete-range", "delete"]
    assert lines[2]["remote"].startswith("127.0.0.1:")
    assert datetime.fromisoformat(lines[2]["time"]).tzinfo == UTC
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_server_writes_to_a_stream(tmp_path):
    """The lines go to standard output, between those of the server's log."""
    with start_server("memory", tmp_path / "data", audit_log="stdout") as server:
        with revstore.connect(server.url, timeout_s=60) as client:
            client.put("/a/1", SECRET)
        assert server.stop() == 0
    lines = map(json.loads, server.log_text.splitlines())
    assert [line["key"] for line in lines if "op" in line] == ["/a/1"]


def test_shared_stream_gets_whole_lines():
    """A write ends with a line, and only a single line is longer than a pipe keeps whole."""
    writes = []
    lines = [b"x" * size + b"\n" for size in (0, 9, PIPE_BUF, *[PIPE_BUF // 3] * 7)]
    SharedStream(SimpleNamespace(write=writes.append)).write(b"".join(lines))
    assert "".join(writes).encode() == b"".join(lines)
    assert [text.count("\n") for text in writes] == [2, 1, 2, 2, 2, 1]


@pytest.mark.parametrize("rotation", ["{", '{"maxsize":-1}', '{"max_size":1}'])
def test_bad_rotation(cli, rotation):
    """Invalid settings stop the start, and the message names the flag."""
    flag = "audit-log-rotation-config-json"
    assert flag in cli.error(f"serve --audit-log=a --{flag}='{rotation}'")
