"""The switch between the legacy rules and etcd's, and the checks before a proposal."""

import json
from itertools import permutations

import pytest

import revstore
from revstore import errors
from revstore.proto import rpc_pb2 as rpc
from revstore.proto.auth_pb2 import Permission, Role
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.version import DIRECTORY_FORMAT
from revstore_commands.offline.replay import ScratchStore
from revstore_member.server.apply_rules import choose_rules
from revstore_member.server.old_releases import Program
from revstore_member.state.apply.entries import RequestEncoder
from revstore_member.state.auth.passwords import from_entry, verify_password
from revstore_member.state.requests import Tag
from tests.support.members.fixtures import member
from tests.support.requests import log_entries
from tests.support.stores import released_data

__all__ = ["member"]


def announcement(**fields):
    payload = Announcement(member_ID=1, **fields).SerializeToString()
    return RequestEncoder(0).encode(Tag.CLUSTER_MEMBER_ATTR_SET, payload)


def from_etcd(**fields):
    return InternalRaftRequest(header={"ID": 1}, **fields).SerializeToString()


ENTRIES = {
    "old": announcement(),
    "new": announcement(rules="UNCHANGED"),
    "switch": announcement(rules="ETCD"),
    "etcd": from_etcd(cluster_member_attr_set={"member_ID": 2}),
    "put": from_etcd(put={"key": b"k"}),
    "role": from_etcd(auth_role_add={"name": "r"}),
}


@pytest.mark.parametrize(
    ("log", "is_legacy"),
    [
        ("", True),
        ("old put new", True),
        ("old put new switch new", False),
        ("switch put old", True),
        ("etcd put new", False),
        ("etcd put old", True),
        ("etcd put old etcd", True),
        ("old role etcd", True),
    ],
)
def test_log_decides_the_rules(member, log, is_legacy):
    """The legacy rules hold wherever a legacy release may have applied the log."""
    for name in log.split():
        member.machine.apply_entry(ENTRIES[name])
    assert member.auth.is_legacy == is_legacy
    member.auth.reload()
    assert member.auth.is_legacy == is_legacy


@pytest.mark.parametrize(
    ("others", "rules"),
    [
        ("", "ETCD_SORTED"),
        ("RECENT PREVIOUS", "ETCD_SORTED"),
        ("RECENT TOO_OLD", "UNCHANGED"),
        ("RECENT UNKNOWN", "UNCHANGED"),
        ("ETCD TOO_OLD UNKNOWN", "ETCD"),
    ],
)
def test_members_decide_the_rules(others, rules):
    """An unreachable member blocks every change, unless another one is etcd."""
    chosen = choose_rules([Program[name] for name in others.split()])
    assert Announcement.Rules.Name(chosen) == rules


@pytest.mark.parametrize(("rules", "orders"), [("ETCD_SORTED", 1), ("ETCD", 12)])
def test_switch_gives_permissions_one_order(member, rules, orders):
    """Legacy members may each have another order; beside etcd, its order must stay."""
    point, prefix = Permission(key=b"k"), Permission(key=b"k", range_end=b"l")
    granted = [point, prefix, prefix, Permission(key=b"k", permType="WRITE")]
    results = set()
    for order in permutations(granted):
        member.machine.apply_entry(ENTRIES["old"])
        member.auth.state.put_role(Role(name=b"r", keyPermission=order))
        member.machine.apply_entry(announcement(rules=rules))
        results.add(member.auth.state.roles["r"].SerializeToString())
    assert len(results) == orders


@pytest.mark.slow
def test_backups_keep_the_rules(tmp_path):
    """An archive replays to the same state from any base, by either rules."""
    log = log_entries.random_entries(seed=2, count=600)

    def replay(first, has_base):
        with ScratchStore(tmp_path) as store:
            store.clear()
            store.apply(ENTRIES[first])
            if has_base:
                store.save(tmp_path / first)
                store.load(tmp_path / first)
            for entry in log:
                store.apply(entry)
            return store.hashes()

    legacy, etcd = replay("old", False), replay("switch", False)
    assert legacy != etcd
    assert (replay("old", True), replay("switch", True)) == (legacy, etcd)


@pytest.mark.parametrize(
    ("path", "request_"),
    [
        ("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=60)),
        ("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=1)),
        ("KV/Compact", rpc.CompactionRequest(revision=1)),
        ("Auth/UserAdd", rpc.AuthUserAddRequest(name="u", hashedPassword="AAAA")),
        (
            "Auth/RoleGrantPermission",
            rpc.AuthRoleGrantPermissionRequest(perm={"key": b"k", "permType": 7}),
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_stricter_checks_precede_the_proposal(member, path, request_):
    """A request whose entry would take effect is refused without one."""
    member.machine.apply_entry(ENTRIES["switch"])
    root = member.enable_auth()
    member.proposals.clear()
    if path.startswith("Auth"):
        assert member.try_call(path, request_, root) == errors.INVALID_AUTH_MGMT
    else:
        assert member.try_call(path, request_) == errors.USER_EMPTY
    assert not member.proposals


@pytest.mark.parametrize("rules", ["old", "switch"])
@pytest.mark.parametrize("ends", [(b"", b"z"), (b"z", b"")])
def test_grant_narrows_access(member, rules, ends):
    """A narrower grant replaces the wider one, wherever that is in the role's list."""
    member.machine.apply_entry(ENTRIES[rules])
    member.rpc("Auth/RoleAdd", name="r")
    for kind, end in [*(("READWRITE", end) for end in ends), ("READ", b"z")]:
        perm = {"permType": kind, "key": b"k", "range_end": end}
        member.rpc("Auth/RoleGrantPermission", name="r", perm=perm)
    granted = member.rpc("Auth/RoleGet", role="r").perm
    assert sorted((p.range_end, p.permType) for p in granted) == [(b"", 2), (b"z", 0)]


def test_stranger_cannot_stop_a_member_with_a_long_key(member):
    """etcd refuses that entry too, so the member goes on."""
    member.machine.apply_entry(ENTRIES["switch"])
    entry = from_etcd(put={"key": b"k" * (3 << 20)})
    with pytest.raises(errors.StorageError, match="beyond revstore's limits"):
        member.machine.apply_entry(entry)
    member.enable_auth()
    assert isinstance(member.machine.apply_entry(entry)[1], errors.ApiError)


@pytest.mark.slow
def test_plaintext_password_gets_one_hash():
    """The end of a migrated etcd 3.4 log gives every member the same working hash."""
    hashed = from_entry("secret", "", "seed")
    assert hashed == from_entry("secret", "", "seed")
    assert verify_password("secret", hashed)


@pytest.mark.slow
def test_opened_directory_is_closed_to_legacy_releases(tmp_path):
    """They reject its format, instead of replaying its log by their rules."""
    archive = released_data.DATA / "c02c13a8" / "embedded-rocksdb-closed.tar.gz"
    directory = released_data.unpack(archive, tmp_path)
    revstore.open(directory).close()
    manifest = json.loads((directory / "revstore.json").read_text())
    assert manifest["format"] == DIRECTORY_FORMAT > 1
