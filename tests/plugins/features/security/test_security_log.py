"""The security log of a member on a virtual clock, and of a real server."""

from __future__ import annotations

import json
import re
from contextlib import closing
from http.client import HTTPConnection

import pytest

import revstore
from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.transport import Method, MethodKind
from revstore.proto import rpc_pb2, v3election_pb2, v3lock_pb2
from revstore_features.security import repeats
from revstore_features.security.changes import CHANGES, DOWNLOAD, OPERATIONS, SNAPSHOT
from revstore_features.security.security_log import SecurityLog
from revstore_member.api.inprocess import invoke, open_stream
from revstore_member.api.messages import message_types
from revstore_member.api.service import build_table
from revstore_member.replica.serving.request_text import show
from revstore_member.state.auth.checks import RANGE as RANGE_TAG
from revstore_member.state.auth.denial import DenialError
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.requests import Tag
from tests.support.cli import cli
from tests.support.members.featured import full_path
from tests.support.members.observed import ADDRESS, ObservedMember
from tests.support.server import ANY_PORT, start_server

__all__ = ["cli"]

SECRET = "s3cret"
DENIAL = "etcdserver: permission denied"
KEYS = {"key": b"/a", "range_end": b"/b"}
RANGE = {"role-name": "r", "key": "/a", "range-end": "/b"}
ROLE = {"user-name": "u", "role-name": "r"}
STEPS = {
    "UserAdd": ({"name": "u", "password": SECRET}, {"user-name": "u"}),
    "UserChangePassword": ({"name": "u", "password": SECRET}, {"user-name": "u"}),
    "RoleAdd": ({"name": "r"}, {"role-name": "r"}),
    "RoleGrantPermission": (
        {"name": "r", "perm": {"permType": "WRITE", **KEYS}},
        {"permission-name": "WRITE", **RANGE},
    ),
    "UserGrantRole": ({"user": "u", "role": "r"}, ROLE),
    "UserRevokeRole": ({"name": "u", "role": "r"}, ROLE),
    "RoleRevokePermission": ({"role": "r", **KEYS}, RANGE),
    "RoleDelete": ({"role": "r"}, {"role-name": "r"}),
    "UserDelete": ({"name": "u"}, {"user-name": "u"}),
    "AuthEnable": ({}, {}),
    "AuthDisable": ({}, {}),
}


class SecuredMember(ObservedMember):
    """Has authentication enabled, with the users root and guest."""

    def secure(self):
        self.start()
        self.log = SecurityLog(self.replica)
        self.replica.attach(self.log)
        self.table = build_table(self.replica)
        for name in ("root", "guest"):
            self.auth("UserAdd", name=name, password=SECRET)
        self.auth("UserGrantRole", user="root", role="root")
        self.auth("AuthEnable")
        self.root, self.guest = self.login("root"), self.login("guest")

    def auth(self, method, token=None, address=ADDRESS, **fields):
        request = message_types(f"/etcdserverpb.Auth/{method}")[0](**fields)
        return self.call(f"Auth/{method}", request, token=token, address=address)

    def login(self, name):
        response = self.auth("Authenticate", name=name, password=SECRET)
        return rpc_pb2.AuthenticateResponse.FromString(response).token

    def end_window(self):
        self.log.tick(0)
        self.log.tick(repeats.WINDOW_S)


@pytest.fixture
def member(tmp_path):
    with closing(SecuredMember(tmp_path)) as member:
        member.secure()
        yield member


@pytest.fixture
def lines(member, caplog):
    """Return a function that takes the new lines. None may have a secret."""
    caplog.set_level("INFO")

    def take():
        records = [r for r in caplog.records if r.name == "revstore.security"]
        taken = [{"msg": record.getMessage(), **record.fields} for record in records]
        caplog.clear()
        for secret in (SECRET, member.root, member.guest):
            assert secret not in f"{taken}"
        return taken

    return take


def test_every_change_is_logged(member, lines):
    """Each has its caller and its subject, whether it is refused or succeeds."""
    methods = re.findall(r"\.Auth/(\w+)", " ".join(member.table))
    reads = ("Get", "List", "Status", "Authenticate")
    assert set(STEPS) == {name for name in methods if not name.endswith(reads)}
    for method, (request, subject) in STEPS.items():
        member.auth(method, member.guest, **request)
        member.auth(method, member.root, **request)
        refused, changed = lines()
        assert (refused["user"], refused["method"]) == ("guest", method)
        assert refused["error"] == errors.PERMISSION_DENIED.message
        caller = {"user": "root", "remote": ADDRESS}
        assert changed == {"msg": CHANGES[method].message, **caller, **subject}


@pytest.mark.parametrize(
    ("name", "shown"), [("guest", "guest"), (SECRET, "(unknown)"), ("", "(unknown)")]
)
def test_failed_login(member, lines, name, shown):
    """A name is shown only if it is a user's."""
    member.auth("Authenticate", name=name, password=f"{SECRET}?")
    caller = {"user": shown, "remote": ADDRESS}
    error = errors.AUTH_FAILED.message
    assert lines() == [{"msg": "failed login", **caller, "error": error}]


@pytest.mark.parametrize("method", ["UserAdd", "UserChangePassword", "UserDelete"])
def test_password_in_place_of_a_name(member, lines, method):
    """A refused change does not show a name that belongs to no user."""
    member.auth(method, member.root, name=f"guest:{SECRET}")
    assert [line["user-name"] for line in lines()] == ["(unknown)"]


def test_names_are_printable_and_short(member, lines):
    """Neither a terminal nor a log collector can be given orders."""
    name = "a\n\x1b[2J\u202e" + "b" * 10_000
    member.auth("RoleAdd", member.root, name=name)
    member.auth("UserAdd", member.root, name=name, password=SECRET)
    member.auth("Authenticate", name=name)
    texts = [text for line in lines() for text in line.values()]
    assert sum(text.endswith("bbb...") for text in texts) == 3
    assert all(text.isprintable() and len(text) < 1000 for text in texts)


def test_malformed_request(member, lines):
    """It fails as it does without the log."""
    error = member.call("Auth/UserAdd", b"\xff", token=member.root)
    assert (error.code, lines()) == (errors.Code.INVALID_ARGUMENT, [])


def test_refused_calls(member, lines):
    """A missing permission, a bad token and a missing one are logged; success is not."""
    put = rpc_pb2.PutRequest(key=b"k")
    for token in (member.root, member.guest, SECRET, None):
        member.call("KV/Put", put, token=token)
    member.auth("UserList", member.guest)
    member.call("KV/Put", rpc_pb2.PutRequest(), token=member.root)
    assert [(line["user"], line["method"], line["error"]) for line in lines()] == [
        ("guest", "Put", errors.PERMISSION_DENIED.message),
        ("", "Put", errors.INVALID_AUTH_TOKEN.message),
        ("", "Put", errors.USER_EMPTY.message),
        ("guest", "UserList", errors.PERMISSION_DENIED.message),
    ]


def test_refused_streams(member, lines):
    """Every stream that needs credentials is logged once, including locks."""
    requests = {"Watch": rpc_pb2.WatchRequest(create_request={"key": b"k"})}
    requests["RangeStream"] = rpc_pb2.RangeRequest(key=b"k")
    requests["Unlock"] = v3lock_pb2.UnlockRequest(key=b"k")
    leader = {"name": b"k", "key": b"k/1"}
    requests["Proclaim"] = v3election_pb2.ProclaimRequest(leader=leader)
    requests["Resign"] = v3election_pb2.ResignRequest(leader=leader)
    for path, method in member.table.items():
        if method.stream is None or path.startswith("/grpc."):
            continue
        name = path.rpartition("/")[2]
        request = requests.get(name, message_types(path)[0]())
        open_stream(member.table, path, {}).push(request.SerializeToString())
        member.settle()
        assert [line["method"] for line in lines()] == [name]


def grant(member, key):
    """Let guest read and write a key."""
    member.auth("RoleAdd", member.root, name="r")
    perm = {"permType": "READWRITE", "key": key}
    member.auth("RoleGrantPermission", member.root, name="r", perm=perm)
    member.auth("UserGrantRole", member.root, user="guest", role="r")


ODD = b'/b\n"\x1b\xff'
SPAN = {"key": ODD, "range_end": b"/c"}
DENIED = {
    "KV/Range": SPAN,
    "KV/RangeStream": SPAN,
    "KV/DeleteRange": SPAN,
    "KV/Put": {"key": ODD, "value": SECRET.encode()},
    "KV/Txn": {
        "compare": [{"key": b"/a"}],
        "failure": [{"request_txn": {"success": [{"request_range": SPAN}]}}],
    },
    "Watch/Watch": {"create_request": SPAN},
    "Lease/LeaseRevoke": {"ID": 1},
    "Lease/LeaseKeepAlive": {"ID": 1},
    "Lease/LeaseTimeToLive": {"ID": 1, "keys": True},
    "Lease/LeaseLeases": {},
    "/v3lockpb.Lock/Unlock": {"key": ODD},
    "/v3electionpb.Election/Resign": {"leader": {"key": ODD}},
}


@pytest.mark.parametrize("path", DENIED)
def test_denial_names_its_user_and_key(member, lines, path):
    """The line has the key that was denied, as text; the client's error is etcd's."""
    grant(member, b"/a")
    member.call(
        "Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(ID=1, TTL=60), token=member.root
    )
    member.call("KV/Put", rpc_pb2.PutRequest(key=ODD, lease=1), token=member.root)
    lines()
    full = full_path(path)
    request = message_types(full)[0](**DENIED[path])
    if member.table[full].unary:
        assert f"{member.call(path, request, token=member.guest)}" == DENIAL
    else:
        stream = open_stream(member.table, full, {"token": member.guest})
        stream.push(request.SerializeToString())
        member.settle()
        assert stream.error is None or f"{stream.error}" == DENIAL
    (line,) = lines()
    assert (line["user"], line["key"]) == ("guest", show(ODD))
    assert line["key"].isprintable()
    assert line.get("range-end") == ("/c" if "/c" in f"{DENIED[path]}" else None)


@pytest.mark.parametrize("path", ["KV/Range", "KV/Put", "KV/DeleteRange", "KV/Txn"])
def test_denial_of_a_name_that_is_no_user(member, path):
    """A certificate can have such a name."""
    stranger = AuthInfo("stranger", member.replica.auth.revision)
    tags = {
        "KV/Range": RANGE_TAG,
        "KV/Put": Tag.PUT,
        "KV/DeleteRange": Tag.DELETE_RANGE,
    }
    request = message_types(full_path(path))[0](**DENIED[path])
    with pytest.raises(DenialError) as denial:
        member.replica.auth.check_call(stranger, tags.get(path, Tag.TXN), request)
    assert denial.value.key == (b"/a" if path == "KV/Txn" else ODD)


def test_watcher_that_loses_its_permission(member, lines):
    """It is logged with its user, although the token has gone with the user."""
    grant(member, b"/a")
    stream = open_stream(
        member.table, full_path("Watch/Watch"), {"token": member.guest}
    )
    stream.push(rpc_pb2.WatchRequest(create_request={"key": b"/a"}).SerializeToString())
    member.auth("UserDelete", member.root, name="guest")
    member.settle()
    (line,) = [line for line in lines() if line["msg"] == "refused a call"]
    assert (line["user"], line["key"]) == ("guest", "/a")


def test_scan_of_keys_is_counted_and_hides_nothing(member, lines, monkeypatch):
    """Its first keys are named, and another user on its host keeps its line."""
    for number in range(100):
        key = b"%d" % (number // 4)
        member.call("KV/Range", rpc_pb2.RangeRequest(key=key), token=member.guest)
    member.auth("Authenticate", name="root")
    *scan, login = lines()
    assert [line["key"] for line in scan] == ["0", "0", *map(str, range(18))]
    assert login["user"] == "root"
    member.end_window()
    assert [line["repeated"] for line in lines()] == [80]
    monkeypatch.setattr(repeats, "SUBJECT_LINES_MAX", 2)
    for key in b"abcdefgh":
        member.call("KV/Put", rpc_pb2.PutRequest(key=bytes([key])), token=member.guest)
    assert len(lines()) == repeats.LINES_PER_KIND + 2


@pytest.mark.parametrize("path", OPERATIONS)
def test_operation_that_is_refused_or_in_doubt(member, lines, path, monkeypatch):
    """Each is logged with its caller, and without URLs, which nothing has checked."""
    request = message_types(path)[0]()
    if hasattr(request, "peerURLs"):
        request.peerURLs.append("http://host:1")
    member.call(path.removeprefix("/etcdserverpb."), request, token=member.guest)
    service = Method(path, MethodKind.UNARY, lambda call, _: call.fail(errors.TIMEOUT))
    invoke({path: member.log.wrap(service)}, path, request.SerializeToString())
    refused, in_doubt = lines()
    assert (refused["msg"], refused["user"]) == ("refused a call", "guest")
    assert in_doubt["msg"] == "an operation has an unknown outcome"
    assert "host" not in f"{refused} {in_doubt}"


def test_operations_of_a_client_that_has_left(member, lines):
    """A part of a snapshot is a download, and a compaction goes on without its client."""
    member.call("KV/Put", rpc_pb2.PutRequest(key=b"k"), token=member.root)
    request = rpc_pb2.CompactionRequest(revision=2, physical=True)
    member.begin("KV/Compact", request, token=member.root).cancel()
    member.settle()
    download = open_stream(member.table, SNAPSHOT, {"token": member.root}, 1, ADDRESS)
    download.push(b"")
    member.settle()
    assert download.queue
    download.cancel()
    caller = {"user": "root", "remote": ADDRESS}
    assert lines() == [
        {"msg": "requested a compaction", "revision": "2", **caller},
        {"msg": DOWNLOAD, **caller},
    ]


@pytest.mark.slow
def test_operations_on_a_server(tmp_path, cli):
    """A server logs each operation that succeeds, with its caller and its subject."""
    with start_server(
        "memory", tmp_path / "data", bcrypt_cost=4, consensus="raft"
    ) as server:
        ctl = cli.ctl(server.url)
        for line in ("user add root:p", "user grant-role root root", "auth enable"):
            ctl.out(line)
        with revstore.connect(server.url, user="root", password="p") as client:
            client.compact(client.put("k", "v").revision)
            client.maintenance.defragment(server.url)
            client.backup(tmp_path / "copy.db")
            (own,) = client.cluster.members()
        ctl = cli.ctl(f"{server.url} --user root:p")
        ctl.out("member add two --learner --peer-urls=unix://two:1")
        with revstore.connect(server.url, user="root", password="p") as client:
            (added,) = {each.id for each in client.cluster.members()} - {own.id}
        ctl.out(f"member update {added:x} --peer-urls=unix://two:2")
        ctl.out(f"member remove {added:x}")
    logged = map(json.loads, server.log_text.splitlines())
    ours = [line for line in logged if line["logger"] == "revstore.security"][3:]
    assert {line["user"] for line in ours} == {"root"}
    assert [
        (line["msg"], line.get("member"), line.get("peer-urls")) for line in ours
    ] == [
        ("requested a compaction", None, None),
        ("requested a defragmentation", None, None),
        (DOWNLOAD, None, None),
        ("requested a new member", f"{added:x}", "unix://two:1"),
        ("requested new peer URLs for a member", f"{added:x}", "unix://two:2"),
        ("requested the removal of a member", f"{added:x}", None),
    ]


def test_change_of_a_client_that_has_left(member, lines):
    """Hanging up hides nothing."""
    request = rpc_pb2.AuthRoleAddRequest(name="r")
    member.begin("Auth/RoleAdd", request, token=member.root).cancel()
    member.settle()
    assert [line["msg"] for line in lines()] == ["created a role"]


def test_flood_is_counted_and_hides_nothing(member, lines):
    """One host's refusals are bounded; other hosts and changes keep their lines."""
    for number in range(200):
        address = f"10.0.0.9:{number}"
        member.call("KV/Range", rpc_pb2.RangeRequest(key=b"k"), address=address)
        member.auth("RoleAdd", "forged", address, name=f"{number}")
    member.auth("Authenticate", name="guest")
    member.auth("RoleAdd", member.root, address, name="r")
    *flood, login, change = lines()
    assert (login["msg"], change["msg"]) == ("failed login", "created a role")
    assert len(flood) <= repeats.KINDS_PER_HOST_MAX * repeats.LINES_PER_KIND
    member.end_window()
    repeated, dropped = lines()
    assert (repeated["remote"], repeated["method"]) == ("10.0.0.9", "Range")
    assert len(flood) + repeated["repeated"] + dropped["dropped"] == 400
    member.auth("RoleAdd", "forged", address, name="next")
    member.end_window()
    assert [line["role-name"] for line in lines()] == ["next"]


def test_many_hosts_cannot_hide_a_change_in_doubt(member, lines, monkeypatch):
    """A change that has timed out is logged when refusals have used up their lines."""
    monkeypatch.setattr(repeats, "KINDS_MAX", 5)
    for number in range(20):
        member.auth("AuthDisable", "forged", f"10.0.1.{number}:1")
    assert len(lines()) == 5
    member.replica.propose = lambda tag, data, request, done, info: done(errors.TIMEOUT)
    member.auth("UserAdd", member.root, name="u", password=SECRET)
    (line,) = lines()
    assert line["msg"] == "a change of access has an unknown outcome"
    assert (line["user"], line["user-name"]) == ("root", "u")


def log_in_over_http(url):
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=60)) as connection:
        body = json.dumps({"name": "root", "password": f"{SECRET}?"})
        connection.request("POST", "/v3/auth/authenticate", body)
        assert connection.getresponse().status == 400


@pytest.mark.slow
def test_every_way_in(tmp_path):
    """A server logs by default over gRPC, tcp and the gateway, and counts at its end."""
    urls = f"{ANY_PORT},tcp://127.0.0.1:0"
    flags = {"listen_client_urls": urls, "bcrypt_cost": 4}
    with start_server("memory", tmp_path / "data", **flags) as server:
        with revstore.connect(server.url) as client:
            client.auth.add_user("root", SECRET)
            client.auth.grant_role("root", "root")
            client.auth.enable()
        for url in server.ready["addresses"]:
            with (
                pytest.raises(ApiError),
                revstore.connect(url, user="root", password=f"{SECRET}?") as client,
            ):
                client.get("k")
        for _ in range(3):
            log_in_over_http(server.url)
        assert server.stop() == 0
    assert SECRET not in server.log_text
    logged = map(json.loads, server.log_text.splitlines())
    failures = [line for line in logged if line["msg"] == "failed login"]
    assert [line.get("repeated") for line in failures] == [None, None, None, 2]
    assert {line["user"] for line in failures} == {"root"}
    assert all(re.fullmatch(r"127\.0\.0\.1:\d+", f["remote"]) for f in failures[:3])
