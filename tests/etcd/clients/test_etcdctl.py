"""Checks that etcdctl prints the same output for revstore as for etcd."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from revstore.proto import rpc_pb2
from tests.etcd.clients.etcdctl import (
    EtcdctlTarget,
    Outcome,
    status_json,
    status_table,
    table,
)
from tests.etcd.clients.server_pair import ServerPair, check_equal, start_pair
from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.process import wait_for
from tests.support.server import start_server
from tests.support.tls.authority import Authority

pytestmark = [pytest.mark.etcd, pytest.mark.slow]

FORMATS = ("simple", "json", "fields")


def current_revision(pair: ServerPair) -> int:
    return int(pair.protobuf(rpc_pb2.RangeResponse, "get", "none").header.revision)


@pytest.mark.sample("grpc")
def test_put(pair: ServerPair) -> None:
    """``put`` has the same output and errors with all flags and formats."""
    for fmt in FORMATS:
        pair.ok("put", "put/a", fmt, "-w", fmt)
        pair.ok("put", "put/a", f"{fmt} again", "--prev-kv", "-w", fmt)
        pair.ok("put", "put/a", "--ignore-value", "--prev-kv", "-w", fmt)
    assert pair.protobuf(rpc_pb2.PutResponse, "put", "put/b", "1").header.revision
    pair("put", "put/a", "x", "-w", "table")
    pair.ok("put", "put/stdin", stdin="two\nlines\n")
    assert pair.ok("get", "put/stdin", "--print-value-only") == "two\nlines\n\n"
    pair.ok("put", "put/dash", "--", "-v")
    pair.grant("put_lease", 600)
    pair.ok("put", "put/leased", "1", "--lease={put_lease}")
    pair.ok("put", "put/leased", "2", "--ignore-lease")
    for fmt in FORMATS:
        pair.ok("get", "put/leased", "-w", fmt)
    pair.fails("put", "", "x", error="etcdserver: key is not provided")
    pair.fails("put", "put/none", "--ignore-value", error="etcdserver: key not found")
    pair.fails("put", "put/none", "x", "--ignore-lease", error="key not found")
    pair.fails("put", "put/a", "x", "--lease=123abc", error="requested lease not found")
    pair.fails("put", "put/big", stdin="x" * 1_800_000, error="request is too large")
    pair.fails("put", "put/big", stdin="x" * 2_097_200, error="larger than max")
    pair.ok("put", "put/big", stdin="x" * 1_500_000)
    pair.ok("get", "put/big")


@pytest.mark.sample("grpc")
def test_get(pair: ServerPair) -> None:
    """``get`` has the same output and errors with all flags and formats."""
    for key, value in (("b", "3"), ("a", "1"), ("c", "2"), ("a", "9"), ("d", "0")):
        pair.ok("put", f"get/{key}", value)
    pair.ok("del", "get/d")
    start_revision = current_revision(pair)
    for fmt in (*FORMATS, "table"):
        pair("get", "get/a", "-w", fmt)
        pair("get", "get/", "--prefix", "-w", fmt)
        pair("get", "get/none", "-w", fmt)
    assert pair.protobuf(rpc_pb2.RangeResponse, "get", "get/", "--prefix").count == 3
    for order in ("ASCEND", "DESCEND", ""):
        for field in ("CREATE", "KEY", "MODIFY", "VALUE", "VERSION", ""):
            pair.ok("get", "get/", "--prefix", f"--order={order}", f"--sort-by={field}")
    for flags in (
        ("--limit=2", "--prefix", "-w", "json"),
        ("--limit=2", "--prefix", "--sort-by=VALUE", "--order=DESCEND"),
        ("--consistency=s",),
        ("--consistency=l", "--prefix"),
        ("--prefix", "--keys-only"),
        ("--prefix", "--keys-only", "-w", "json"),
        ("--prefix", "--print-value-only"),
        ("--prefix", f"--rev={start_revision - 1}"),
        ("--prefix", f"--rev={start_revision - 4}", "-w", "fields"),
        ("get/c",),
        ("get/b0", "-w", "json"),
        ("--hex",),
        ("--prefix", "--hex", "-w", "json"),
    ):
        pair.ok("get", "get/", *flags)
    pair.ok("get", "get/b", "--from-key", "--keys-only", "--limit=2")
    pair.ok("get", "", "--prefix", "--keys-only", "--limit=3")
    pair.ok("get", "", "--from-key", "--keys-only", "--limit=3")
    pair.fails("get", "", error="key is not provided")
    pair.fails("get", "get/a", f"--rev={start_revision + 100}", error="future revision")
    pair.fails("get", "get/a", "--order=UP", error="bad sort order")
    pair.fails("get", "get/a", "--sort-by=SIZE", error="bad sort target")
    pair.fails("get", "get/a", "--consistency=x", error="unknown consistency flag")


def test_del(pair: ServerPair) -> None:
    """``del`` works with a key, a range, a prefix and ``--from-key``."""
    for number in range(9):
        pair.ok("put", f"del/{number}", str(number))
    assert pair.ok("del", "del/0") == "1\n"
    assert pair.ok("del", "del/0") == "0\n"
    pair.ok("del", "del/1", "--prev-kv")
    pair.ok("del", "del/2", "del/4", "--prev-kv", "-w", "json")
    pair.ok("del", "del/4", "-w", "fields", "--prev-kv")
    assert pair.protobuf(
        rpc_pb2.DeleteRangeResponse, "del", "del/5", "--prev-kv"
    ).deleted
    pair.ok("del", "del/", "--prefix", "--prev-kv")
    pair.ok("put", "zz/1", "1")
    pair.ok("put", "zz/2", "2")
    assert pair.ok("del", "zz/", "--from-key") == "2\n"
    pair.fails("del", "", error="key is not provided")


def test_txn(pair: ServerPair) -> None:
    """``txn`` supports the same comparisons and operations and has the same errors."""
    # lease(...) is not tested because etcdctl 3.4.23 panics on it.
    pair.grant("txn_lease", 600)
    pair.ok("put", "txn/a", "1", "--lease={txn_lease}")
    start_revision = current_revision(pair)
    compares = (
        f'mod("txn/a") = "{start_revision}"',
        f'create("txn/a") = "{start_revision}"',
        f'c("txn/a") > "{start_revision}"',
        'ver("txn/a") = "1"',
        'version("txn/a") > "1"',
        'val("txn/a") = "1"',
        'value("txn/a") < "0"',
        'mod("txn/none") = "0"',
        'value("txn/none") = ""',
        f'mod("txn/a") < "{start_revision + 1}"',
    )
    for compare in compares:
        pair.ok("txn", stdin=f"{compare}\n\nget txn/a\n\nget txn/none\n\n")
    operations = "put txn/b new\nget txn/b\ndel txn/d\nget txn/ --prefix\n"
    for fmt in FORMATS:
        pair.ok("txn", "-w", fmt, stdin=f"\n{operations}\n\n")
        pair.ok("txn", "-w", fmt, stdin=f'ver("txn/a") > "5"\n\n\n{operations}\n')
    pair.ok("txn", "--interactive", stdin=f'ver("txn/a") > "0"\n\n{operations}\n\n')
    all_compares = 'ver("txn/a") = "1"\nval("txn/a") = "1"\nmod("txn/d") = "0"\n'
    assert pair.ok("txn", stdin=f"{all_compares}\nput txn/c 1\n\n\n").startswith(
        "SUCCESS"
    )
    duplicate_puts = "put txn/x 1\nput txn/x 2\n"
    pair.fails(
        "txn",
        stdin=f"\n{duplicate_puts}\n\n",
        error="duplicate key given in txn request",
    )
    many_puts = "".join(f"put txn/m{number} 1\n" for number in range(129))
    pair.fails(
        "txn", stdin=f"\n{many_puts}\n\n", error="too many operations in txn request"
    )
    pair("txn", stdin='size("txn/a") = "1"\n\n\n\n')
    assert current_revision(pair) == start_revision + 2 * len(FORMATS) + 2


@pytest.mark.sample("grpc")
def test_compaction(fresh_pair: ServerPair) -> None:
    """``compaction`` discards older revisions, and the hashes stay equal."""
    pair = fresh_pair
    for number in range(20):
        pair.ok("put", f"c/{number % 4}", str(number))
    assert pair.ok("compaction", "9") == "compacted revision 9\n"
    pair.fails("compaction", "9", error="required revision has been compacted")
    pair.fails("compaction", "99", error="is a future revision")
    pair.ok("compaction", "12", "--physical")
    pair.fails("get", "c/0", "--rev=11", error="required revision has been compacted")
    pair.ok("get", "c/", "--prefix", "--rev=12")
    for fmt in FORMATS:
        pair("endpoint", "hashkv", "-w", fmt)
    pair("endpoint", "hashkv", "-w", "table", view=table)
    pair.ok("endpoint", "hashkv", "--rev=15", "-w", "json")
    pair.fails("endpoint", "hashkv", "--rev=5", error="Failed to get the hash")
    watched = pair("watch", "c/0", "--rev=3")
    assert "required revision has been compacted" in watched.errors


def test_watch(pair: ServerPair) -> None:
    """``watch`` prints the same historical and live events on both servers."""
    first = current_revision(pair) + 1
    for key, value in (("a", "1"), ("b", "2"), ("a", "3")):
        pair.ok("put", f"w/{key}", value)
    pair.ok("del", "w/b")
    pair.ok("txn", stdin="\nput w/c 1\ndel w/a\nput w/d 2\n\n\n")
    # A backlog's header is the same as etcd's only if it ends with the newest revision.
    pair.ok("txn", stdin="\nput w/a END\nput w/zz END\n\n\n")
    since = f"--rev={first}"
    pair.run_until("END", "watch", "w/a", since)
    pair.run_until("END", "watch", "w/", "--prefix", since)
    pair.run_until("END", "watch", "w/a", since, "--prev-kv")
    pair.run_until("END", "watch", "w/a", since, "-w", "fields")
    pair.run_until("RU5E", "watch", "w/", "--prefix", since, "--prev-kv", "-w", "json")
    pair.run_until("END", "watch", "w/a", "w/d", since)
    pair.run_until("END", "watch", "w/b", "w/zzz", f"--rev={first + 3}")
    script = "env | grep ETCD_WATCH | sort"
    pair.run_until('VALUE="END"', "watch", "w/a", since, "--", "sh", "-c", script)
    with pair.start("watch", "w/live", "--prev-kv") as sessions:
        # Repeat the put until both watches have started.
        for number in range(2):
            outputs = [b""]
            while not all(outputs):
                pair.ok("put", "w/live", f"live{number}")
                outputs = [s.output() for s in sessions]
        for session in sessions:
            session.wait_for("live1")
    with pair.start("watch", "--interactive") as sessions:
        for session in sessions:
            session.type(f"watch w/a {since}")
            session.wait_for("END")
            session.type("progress")
            session.wait_for("progress notify: ")
        check_equal([session.stop() for session in sessions])


@pytest.mark.sample("grpc")
def test_lease(fresh_pair: ServerPair) -> None:
    """All ``lease`` commands have the same output, from grant to expiry."""
    pair = fresh_pair  # Other tests leave leases behind.
    pair.grant("one", 600)
    pair.ok("put", "lease/b", "1", "--lease={one}")
    pair.ok("put", "lease/a", "2", "--lease={one}")
    pair.ok("lease", "timetolive", "{one}")
    for fmt in FORMATS:
        pair("lease", "timetolive", "{one}", "-w", fmt)
    pair.ok("lease", "timetolive", "{one}", "--keys", view=sorted)
    pair.ok("lease", "list", view=lambda text: sorted(text.split()))
    for fmt in FORMATS:
        pair.ok("lease", "keep-alive", "{one}", "--once", "-w", fmt)
    pair.run_until("keepalived", "lease", "keep-alive", "{one}")
    assert "revoked" in pair.ok("lease", "revoke", "{one}")
    pair.fails("lease", "revoke", "{one}", error="requested lease not found")
    pair.ok("lease", "timetolive", "{one}")
    pair("lease", "keep-alive", "{one}", "--once")
    assert pair.ok("get", "lease/", "--prefix") == ""
    pair.grant("short", 1)
    pair.ok("put", "lease/short", "1", "--lease={short}")
    wait_for(
        lambda: not any(outcome.out for outcome in pair.run_both("get", "lease/short")),
        "both leases expired",
    )
    pair.fails("lease", "grant", "9000000001", error="too large lease TTL")
    pair.fails("lease", "grant", "x", error="bad TTL")


def test_endpoint(pair: ServerPair) -> None:
    """``endpoint`` and ``member`` print the same members, health and hashes."""
    pair.ok("put", "endpoint/a", "1")
    pair.ok("endpoint", "status", view=lambda text: text.split(", ")[:2])
    pair.ok("endpoint", "status", "-w", "json", view=status_json)
    pair.ok("endpoint", "status", "-w", "table", view=status_table)
    pair.ok("endpoint", "status", "--cluster", "-w", "table", view=status_table)
    pair.ok("endpoint", "health")
    pair("endpoint", "health", "-w", "json")
    pair.ok("endpoint", "health", "--cluster")
    for fmt in FORMATS:
        pair.ok("member", "list", "-w", fmt)
    pair.ok("member", "list", "-w", "table", view=table)
    pair.fails("member", "remove", "1234", error="member not found")
    pair.fails("member", "promote", "1234", error="member not found")
    update = ("member", "update", "1234", "--peer-urls=http://127.0.0.1:9")
    pair.fails(*update, error="member not found")
    pair.fails("member", "add", "n", "--peer-urls={peer}", error="URLs already exist")
    pair.fails("member", "remove", "{member_hex}", error="not enough started members")
    pair.fails("move-leader", "1234", error="bad leader transferee")


def test_maintenance(pair: ServerPair, tmp_path: Path) -> None:
    """``defrag``, ``alarm`` and ``snapshot`` work, and etcdctl reads the snapshot."""
    pair.ok("put", "m/a", "1")
    pair.ok("defrag")
    pair.ok("defrag", "--cluster")
    assert pair.ok("alarm", "list") == ""
    assert pair.ok("alarm", "disarm") == ""
    for target in pair.targets:
        target.variables["file"] = str(tmp_path / target.name)
    assert pair.ok("snapshot", "save", "{file}") == "Snapshot saved at FILE\n"
    # The other columns are a checksum and sizes, which differ between servers.
    status = pair.ok("snapshot", "status", "{file}", view=lambda s: s.split(", ")[1])
    assert len(status.split(", ")) == 4


@pytest.mark.sample("grpc")
def test_auth(fresh_pair: ServerPair) -> None:
    """Authentication can be set up, enabled, used and disabled with the same output."""
    pair = fresh_pair
    pair.ok("put", "open/a", "1")
    pair.ok("put", "secret/a", "1")
    pair.fails("auth", "enable", error="root user does not exist")
    pair.ok("user", "add", "root:top")
    pair.ok("user", "add", "eve", "--new-user-password=low")
    pair.ok("user", "add", "bob", "--interactive=false", stdin="builder\n")
    pair.ok("user", "add", "nopw", "--no-password")
    pair.fails("user", "add", "eve:x", error="user name already exists")
    pair.ok("role", "add", "reader")
    pair.fails("role", "add", "reader", error="role name already exists")
    pair.ok("role", "grant-permission", "reader", "read", "open/", "--prefix=true")
    pair.ok("role", "grant-permission", "reader", "readwrite", "mine")
    pair.ok("role", "grant-permission", "reader", "write", "x", "y")
    pair.ok("role", "get", "reader")
    pair.ok("role", "get", "reader", "-w", "json")
    pair.ok("role", "revoke-permission", "reader", "x", "y")
    pair.ok("user", "grant-role", "eve", "reader")
    pair.fails("user", "grant-role", "eve", "none", error="role name not found")
    pair.ok("user", "get", "eve")
    pair.ok("user", "get", "eve", "--detail")
    pair.ok("user", "list")
    pair.ok("user", "list", "-w", "json")
    pair.ok("role", "list")
    assert "Authentication Enabled" in pair.ok("auth", "enable")
    root, eve = "--user=root:top", "--user=eve:low"
    pair.fails("get", "open/a", error="user name is empty")
    pair.fails("get", "open/a", "--user=eve:wrong", error="invalid user ID or password")
    assert pair.ok("get", "open/", "--prefix", eve) == "open/a\n1\n"
    pair.fails("get", "secret/a", eve, error="permission denied")
    pair.fails("get", "", "--prefix", eve, error="permission denied")
    pair.fails("put", "open/a", "2", eve, error="permission denied")
    pair.ok("put", "mine", "2", eve)
    pair.fails("del", "open/a", eve, error="permission denied")
    pair.fails("txn", eve, stdin="\nget secret/a\n\n\n", error="permission denied")
    pair.fails("user", "list", eve, error="permission denied")
    pair.ok("user", "get", "eve", eve)
    pair.fails("watch", "secret/a", eve, error="watch is canceled by the server")
    pair.ok("get", "", "--prefix", root)
    check_auth_deviations(pair, root, eve)
    pair.ok("user", "passwd", "eve", "--interactive=false", root, stdin="new\n")
    pair.fails("get", "open/a", eve, error="invalid user ID or password")
    pair.ok("get", "open/a", "--user=eve", "--password=new")
    pair.ok("user", "revoke-role", "eve", "reader", root)
    pair.fails("get", "open/a", "--user=eve:new", error="permission denied")
    pair.ok("role", "delete", "reader", root)
    pair.ok("user", "delete", "eve", root)
    pair.fails("user", "delete", "root", root, error="invalid auth management")
    pair.ok("endpoint", "health", root)
    assert "Authentication Disabled" in pair.ok("auth", "disable", root)
    pair.ok("get", "", "--prefix")


def check_auth_deviations(pair: ServerPair, root: str, eve: str) -> None:
    """Check the calls that require more permissions than in etcd 3.4.23."""
    denied, empty = "etcdserver: permission denied", "etcdserver: user name is empty"
    # Compaction has required root since 3.6.
    pair.differs("compaction", "2", eve, ours=denied, theirs="compacted")
    pair.ok("put", "secret/a", "2", root)
    pair.fails("compaction", "2", "--user=eve:x", error="authentication failed")
    # etcd has already compacted this revision; let revstore catch up.
    assert pair.run_both("compaction", "2", root)[0].status == 0
    pair.fails("compaction", "99", root, error="is a future revision")
    pair.ok("endpoint", "hashkv", "-w", "json", root)
    # Current patch releases require a user for both (since 2026 for "member list").
    pair.differs("endpoint", "status", ours=empty, theirs="3.4.23")
    pair.differs("member", "list", ours=empty, theirs="started")
    # 3.4.23 does not translate this error, so it has a different prefix.
    pair.differs("endpoint", "hashkv", ours=empty, theirs="auth: user name is empty")
    pair.grant("auth_lease", 600, root)
    pair.ok("put", "secret/leased", "1", "--lease={auth_lease}", root)
    # Listing a lease's keys has required permission since etcd #15814.
    list_keys = ("lease", "timetolive", "{auth_lease}", "--keys", eve)
    pair.differs(*list_keys, ours=denied, theirs="secret/leased")


def test_lock_and_election(pair: ServerPair) -> None:
    """``lock`` and ``elect`` work and have the same output."""
    script = 'echo "$ETCD_LOCK_KEY" | cut -d/ -f1'
    assert pair.ok("lock", "mutex", "--", "sh", "-c", script) == "mutex\n"
    assert pair("lock", "mutex", "--", "sh", "-c", "exit 3").status != 0
    with pair.start("lock", "held", "--ttl=60") as holders:
        for session in holders:
            session.wait_for("held/")
        with pair.start("lock", "held", "echo", "mine") as waiting:
            listing = ("get", "held/", "--prefix", "--keys-only")
            wait_for(
                lambda: all(t.ok(*listing).count("held/") == 2 for t in pair.targets),
                "two contenders for each lock",
            )
            assert not any(session.output() for session in waiting)
            assert {session.stop().status for session in holders} == {0}
            assert check_equal([session.wait() for session in waiting]).out == "mine\n"
    with pair.start("elect", "race", "me") as leaders:
        for session in leaders:
            session.wait_for("me\n")
        with pair.start("elect", "race", "--listen") as observers:
            for session in observers:
                session.wait_for("me\n")
        assert len({session.stop().status for session in leaders}) == 1


@pytest.mark.parametrize("to_etcd", [True, False], ids=["to-etcd", "from-etcd"])
def test_make_mirror(pair: ServerPair, to_etcd: bool) -> None:
    """``make-mirror`` copies existing and new keys, in both directions."""
    source, target = pair.targets if to_etcd else pair.targets[::-1]
    prefix = f"mirror-{source.name}/"
    for number in range(5):
        source.ok("put", f"{prefix}{number}", str(number))
    with source.start("make-mirror", target.address, f"--prefix={prefix}"):
        listing = ("get", prefix, "--prefix")
        wait_for(lambda: target.ok(*listing).count(prefix) == 5, "the existing keys")
        source.ok("put", f"{prefix}new", "1")
        source.ok("del", f"{prefix}3")
        source.ok("put", f"{prefix}last", "1")
        wait_for(lambda: f"{prefix}last" in target.ok(*listing), "the new keys")
        assert target.ok(*listing) == source.ok(*listing)
    for server in pair.targets:
        for number in range(5):
            server.ok("del", f"{prefix}{number}")


def test_rocksdb(tmp_path: Path) -> None:
    """The main commands have the same output with the RocksDB backend."""
    with start_pair("rocksdb", tmp_path) as pair:
        for number in range(12):
            pair.ok("put", f"r/{number % 3}", str(number))
        pair.ok("del", "r/1", "--prev-kv")
        pair.ok("get", "r/", "--prefix", "-w", "json")
        pair.ok("get", "r/", "--prefix", "--rev=6", "--sort-by=MODIFY")
        pair.ok("txn", stdin='ver("r/0") = "4"\n\nput r/0 END\n\nget r/0\n\n')
        pair.run_until("END", "watch", "r/", "--prefix", "--rev=2", "--prev-kv")
        pair.ok("compaction", "8", "--physical")
        pair.ok("endpoint", "hashkv", "-w", "json")
        pair.ok("defrag")
        pair.ok("get", "r/", "--prefix")


@pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)
def test_certificates_identify_users(tmp_path: Path, transport: str) -> None:
    """A certificate's common name is the user name; unknown users are denied."""
    authority = Authority(tmp_path)
    authority.sign("server", "server", "DNS:localhost,IP:127.0.0.1")
    for name in ("root", "ann", "bob"):
        authority.sign(name, name)
    flags: Any = {
        "cert_file": authority.path("server.crt"),
        "key_file": authority.path("server.key"),
        "trusted_ca_file": authority.path("ca.crt"),
        "client_cert_auth": True,
        "listen_client_urls": "https://127.0.0.1:0",
        "advertise_client_urls": "https://127.0.0.1:0",
        "transport": transport,
    }
    with start_server("memory", tmp_path / "data", **flags) as server:

        def run_as(user: str, command: str) -> Outcome:
            files = {"cacert": "ca.crt", "cert": f"{user}.crt", "key": f"{user}.key"}
            tls = [f"--{flag}={authority.path(file)}" for flag, file in files.items()]
            return EtcdctlTarget("revstore", server.url).run(*tls, *command.split())

        for command in (
            "user add root --no-password",
            "user grant-role root root",
            "user add ann --no-password",
            "role add writer",
            "role grant-permission writer readwrite a",
            "user grant-role ann writer",
            "auth enable",
            "put b 1",
        ):
            assert run_as("root", command).status == 0, command
        assert run_as("ann", "put a 1") == Outcome(0, "OK\n", "")
        for outcome in (run_as("ann", "get b"), run_as("bob", "put a 2")):
            assert outcome.status != 0
            assert "permission denied" in outcome.errors
