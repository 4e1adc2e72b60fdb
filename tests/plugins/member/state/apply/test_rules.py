"""An empty member replays a log by the legacy rules, and a new store leaves them."""

import asyncio
from types import SimpleNamespace

import pytest

from revstore.proto import rpc_pb2
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore.proto.membership_pb2 import Member
from revstore_member.server.apply_rules import RulesMonitor
from revstore_member.state.apply.entries import RequestEncoder
from revstore_member.state.requests import Tag
from tests.support.members.fixtures import member

__all__ = ["member"]


def apply(member, tag, request):
    member.machine.apply_entry(
        RequestEncoder(0).encode(tag, request.SerializeToString())
    )


def stores_unknown_permission(member, role):
    """Apply a grant that etcd's rules store, and that the legacy rules refuse."""
    apply(member, Tag.AUTH_ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=role))
    permission = {"key": b"k", "permType": 7}
    grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=role, perm=permission)
    apply(member, Tag.AUTH_ROLE_GRANT_PERMISSION, grant)
    return bool(member.auth.state.roles[role].keyPermission)


@pytest.mark.parametrize("switch", ["ETCD", "ETCD_SORTED"])
def test_empty_member_replays_by_the_legacy_rules_until_the_switch(member, switch):
    """The same grant is refused before the log's switch, and stored after it."""
    assert not stores_unknown_permission(member, "first")
    apply(member, Tag.CLUSTER_MEMBER_ATTR_SET, Announcement(rules="UNCHANGED"))
    assert not stores_unknown_permission(member, "second")
    apply(member, Tag.CLUSTER_MEMBER_ATTR_SET, Announcement(rules=switch))
    assert stores_unknown_permission(member, "third")


@pytest.mark.parametrize(
    ("client_urls", "rules"),
    [([], "ETCD_SORTED"), (["http://127.0.0.1:1"], "UNCHANGED")],
    ids=["never started", "has run"],
)
def test_silent_member_delays_the_switch_only_if_it_has_run(member, client_urls, rules):
    """So a new cluster switches at once, and an old one waits even if it has no data."""
    silent = Member(ID=2, member_attributes={"client_urls": client_urls})
    replica = SimpleNamespace(
        member_id=1,
        store=member.store,
        auth=member.auth,
        cluster=SimpleNamespace(members=lambda: [silent]),
        has_external_log=False,
    )
    chosen = asyncio.run(RulesMonitor(replica, None).find_change())
    assert Announcement.Rules.Name(chosen) == rules
