"""Listing members and validating membership changes."""

from __future__ import annotations

from typing import Any

import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as r
from revstore_member.api.cluster import SINGLE_MEMBER, is_peer_url
from revstore_member.state.requests import MemberChange, MemberChangeKind
from tests.support.members.fake import MEMBER, FakeMember

NEW_URL = "http://127.0.0.1:12380"
EXISTING_URL = "http://127.0.0.1:2380"


def test_list(member: FakeMember) -> None:
    """MemberList returns every member, with no header revision."""
    response = member.rpc("Cluster/MemberList")
    assert list(response.members) == member.member_list
    header = response.header
    assert (header.cluster_id, header.member_id, header.raft_term) == (0xC1, 0xA1, 2)
    assert header.revision == 0


def test_linearizable_list_waits(member: FakeMember) -> None:
    """A linearizable MemberList waits for a read barrier."""
    member.held_reads = []
    call = member.begin("Cluster/MemberList", r.MemberListRequest(linearizable=True))
    assert call.outcome is None
    member.release_reads()
    assert r.MemberListResponse.FromString(call.result()).members


REJECTIONS: list[tuple[str, dict[str, Any], ApiError]] = [
    ("MemberAdd", {"peerURLs": ["foo"]}, errors.MEMBER_BAD_URLS),
    ("MemberAdd", {}, errors.MEMBER_BAD_URLS),
    ("MemberAdd", {"peerURLs": [EXISTING_URL]}, errors.PEER_URL_EXIST),
    ("MemberRemove", {"ID": 3}, errors.MEMBER_NOT_FOUND),
    ("MemberUpdate", {"ID": 3, "peerURLs": [NEW_URL]}, errors.MEMBER_NOT_FOUND),
    ("MemberUpdate", {"ID": MEMBER, "peerURLs": []}, errors.MEMBER_BAD_URLS),
    ("MemberPromote", {"ID": 3}, errors.MEMBER_NOT_FOUND),
    ("MemberPromote", {"ID": MEMBER}, errors.MEMBER_NOT_LEARNER),
    ("MemberRemove", {"ID": MEMBER}, errors.MEMBER_NOT_ENOUGH_STARTED),
]


@pytest.mark.parametrize("multi_member", [False, True])
@pytest.mark.parametrize(("method", "fields", "expected"), REJECTIONS)
def test_rejections(
    member: FakeMember,
    multi_member: bool,
    method: str,
    fields: dict[str, Any],
    expected: ApiError,
) -> None:
    """Invalid changes get etcd's errors, regardless of the consensus plugin."""
    member.multi_member = multi_member
    assert member.rpc_error(f"Cluster/{method}", **fields) == expected
    assert member.changes == []


def test_single_member_error_suggests_fix(member: FakeMember) -> None:
    """If membership is fixed, a valid change fails with an actionable error."""
    error = member.rpc_error("Cluster/MemberAdd", peerURLs=[NEW_URL])
    assert error == SINGLE_MEMBER
    assert error.code == errors.Code.FAILED_PRECONDITION
    assert "only a single member" in error.message
    assert "raft" in error.message


def test_add(member: FakeMember) -> None:
    """MemberAdd returns the new member and the full list, with no header revision."""
    member.multi_member = True
    response = member.rpc("Cluster/MemberAdd", peerURLs=[NEW_URL], isLearner=True)
    assert member.changes == [
        MemberChange(kind=MemberChangeKind.ADD, peer_urls=(NEW_URL,), is_learner=True)
    ]
    assert response.member.ID == 0xB1
    assert [listed.ID for listed in response.members] == [MEMBER, 0xB1]
    assert response.header.revision == 0


def test_changes_reach_the_replica(member: FakeMember) -> None:
    """Update, promote and remove pass a validated change to the replica."""
    member.multi_member = True
    learner = r.Member(ID=0xB1, peerURLs=[NEW_URL], isLearner=True)
    member.member_list.append(learner)
    member.rpc("Cluster/MemberUpdate", ID=MEMBER, peerURLs=["http://h:1"])
    member.rpc("Cluster/MemberPromote", ID=0xB1)
    member.rpc("Cluster/MemberRemove", ID=0xB1)
    assert [(int(change.kind), change.member_id) for change in member.changes] == [
        (MemberChangeKind.UPDATE, MEMBER),
        (MemberChangeKind.PROMOTE, 0xB1),
        (MemberChangeKind.REMOVE, 0xB1),
    ]


@pytest.mark.parametrize(
    ("url", "valid"),
    [
        ("http://127.0.0.1:2380", True),
        ("https://host:2380", True),
        ("http://[::1]:2380", True),
        ("unix://m0", True),
        ("", False),
        ("foo", False),
        ("127.0.0.1:2380", False),
        ("http://127.0.0.1", False),
        ("http://127.0.0.1:2380/path", False),
        ("http://:2380", False),
        ("http://host:notaport", False),
        ("ftp://host:1", False),
        ("http://:secret@host:1", False),
        ("unix://ann:secret@m0", False),
        (" http://host:1", False),
    ],
)
def test_peer_urls(url: str, valid: bool) -> None:
    """A peer URL needs a scheme, host and port, unless it names a Unix socket."""
    assert is_peer_url(url) is valid
