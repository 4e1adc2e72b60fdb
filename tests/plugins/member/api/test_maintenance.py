"""Alarms, status, hashes, leadership and downgrade."""

from __future__ import annotations

from typing import Any

import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as r
from tests.plugins.member.api.content import fill
from tests.support.members.fake import MEMBER, FakeMember

GET, ACTIVATE, DEACTIVATE = 0, 1, 2
NO_SPACE, CORRUPT = 1, 2


def alarm(member: FakeMember, action: int, kind: int, member_id: int = 1) -> list[int]:
    """Send an alarm request and return the alarm types in the response."""
    response = member.rpc(
        "Maintenance/Alarm", action=action, memberID=member_id, alarm=kind
    )
    assert response.header.revision == member.store.revision
    return [int(active.alarm) for active in response.alarms]


def test_alarms_are_idempotent(member: FakeMember) -> None:
    """Activating always returns the alarm; clearing returns it only if it was set."""
    assert alarm(member, GET, 0) == []
    assert alarm(member, ACTIVATE, NO_SPACE) == [NO_SPACE]
    assert alarm(member, ACTIVATE, NO_SPACE) == [NO_SPACE]
    assert alarm(member, ACTIVATE, CORRUPT, member_id=2) == [CORRUPT]
    assert alarm(member, GET, 0) == [NO_SPACE, CORRUPT]
    assert alarm(member, GET, CORRUPT) == [CORRUPT]
    assert alarm(member, DEACTIVATE, CORRUPT, member_id=2) == [CORRUPT]
    assert alarm(member, DEACTIVATE, CORRUPT, member_id=2) == []
    assert alarm(member, GET, 0) == [NO_SPACE]


def test_no_space_alarm_blocks_puts(member: FakeMember) -> None:
    """Under a NOSPACE alarm, valid puts are rejected but deletes succeed."""
    member.put(b"a")
    alarm(member, ACTIVATE, NO_SPACE)
    assert member.rpc_error("KV/Put", key=b"a") == errors.NO_SPACE
    assert member.rpc_error("KV/Put") == errors.EMPTY_KEY
    delete = r.DeleteRangeRequest(key=b"a")
    assert member.call("KV/DeleteRange", delete, r.DeleteRangeResponse).deleted == 1
    alarm(member, DEACTIVATE, NO_SPACE)
    member.put(b"a")


@pytest.mark.parametrize(("action", "kind"), [(7, 1), (ACTIVATE, 9), (DEACTIVATE, 9)])
def test_unknown_alarm_enum_values(member: FakeMember, action: int, kind: int) -> None:
    """Unknown enum values are rejected and change nothing."""
    error = member.rpc_error("Maintenance/Alarm", action=action, memberID=1, alarm=kind)
    assert error.code == errors.Code.INVALID_ARGUMENT
    assert "unknown alarm" in error.message
    assert member.proposals == []


def test_status(member: FakeMember) -> None:
    """Status reports local state without a read barrier."""
    member.put(b"a")
    member.held_reads = []
    member.quota_bytes = 12345
    response = member.rpc("Maintenance/Status")
    assert response.version == "3.6.14"
    assert response.storageVersion == "3.6.0"
    assert (response.leader, response.raftTerm) == (MEMBER, 2)
    assert response.raftIndex == response.raftAppliedIndex == 1
    assert response.dbSizeQuota == 12345
    assert response.HasField("downgradeInfo")
    assert not response.downgradeInfo.enabled
    assert response.header.revision == 2
    member.downgrade_target = "3.5.0"
    response = member.rpc("Maintenance/Status")
    assert response.downgradeInfo.enabled
    assert response.downgradeInfo.targetVersion == "3.5.0"


def test_defragment_has_no_header(member: FakeMember) -> None:
    """Defragment returns an empty message when it finishes."""
    call = member.begin("Maintenance/Defragment", r.DefragmentRequest())
    assert call.outcome is None
    member.run()
    assert call.result() == b""


def test_hash_kv(member: FakeMember) -> None:
    """HashKV runs in steps and returns the store's hash."""
    fill(member, 2500)
    expected = member.store.hash_kv(1000)
    call = member.begin("Maintenance/HashKV", r.HashKVRequest(revision=1000))
    if call.outcome is None:
        member.put(b"between", b"turns")
    member.run()
    response = r.HashKVResponse.FromString(call.result())
    assert response.hash == expected.hash
    assert response.compact_revision == expected.compact_revision
    assert response.hash_revision == 1000
    assert response.header.revision == member.store.revision


def test_hash_kv_yields_to_event_loop(member: FakeMember) -> None:
    """A large HashKV takes many steps."""
    fill(member, 5000)
    call = member.begin("Maintenance/HashKV", r.HashKVRequest())
    assert call.outcome is None
    assert member.run() >= 4


def test_hash_kv_at_unavailable_revision(member: FakeMember) -> None:
    """Future and compacted revisions are rejected."""
    fill(member, 5)
    member.rpc("KV/Compact", revision=4)
    assert member.rpc_error("Maintenance/HashKV", revision=99) == errors.FUTURE_REV
    assert member.rpc_error("Maintenance/HashKV", revision=2) == errors.COMPACTED


def test_abandoned_hash_stops(member: FakeMember) -> None:
    """A canceled hash stops at the next step."""
    fill(member, 5000)
    for path, request in (("HashKV", r.HashKVRequest()), ("Hash", r.HashRequest())):
        call = member.begin(f"Maintenance/{path}", request)
        call.cancel()
        assert member.run() <= 3


def test_hash_covers_everything(member: FakeMember) -> None:
    """Identical stores hash the same; adding a key, lease or alarm changes the hash."""

    def get_hash(replica: FakeMember) -> Any:
        return replica.rpc("Maintenance/Hash").hash

    with FakeMember() as other:
        hashes = [get_hash(member)]
        assert get_hash(other) == hashes[0]
        for replica in (member, other):
            replica.put(b"a", b"1")
        # Apply a no-op entry, so that only the applied index differs.
        other.rpc("KV/DeleteRange", key=b"x")
        hashes.append(get_hash(member))
        assert get_hash(other) == hashes[1]
        member.rpc("Lease/LeaseGrant", ID=7, TTL=60)
        hashes.append(get_hash(member))
        alarm(member, ACTIVATE, NO_SPACE)
        hashes.append(get_hash(member))
        assert len(set(hashes)) == 4


def test_move_leader(member: FakeMember) -> None:
    """Only the leader can transfer leadership, and only to a voting member."""
    member.member_list += [r.Member(ID=2), r.Member(ID=3, isLearner=True)]
    bad_transferee = errors.BAD_LEADER_TRANSFEREE
    path = "Maintenance/MoveLeader"
    for target in (0, 5, 3):
        assert member.rpc_error(path, targetID=target) == bad_transferee
    for target in (MEMBER, 2):
        call = member.begin(path, r.MoveLeaderRequest(targetID=target))
        assert call.result() == b""
    assert member.transfers == [2]
    member.is_leader = False
    assert member.rpc_error(path, targetID=2) == errors.NOT_LEADER


VALIDATE, ENABLE, CANCEL = 0, 1, 2

DOWNGRADES: list[tuple[int, str, str, str, ApiError]] = [
    (VALIDATE, "x", "3.6.0", "", errors.WRONG_DOWNGRADE_VERSION_FORMAT),
    (VALIDATE, "3", "3.6.0", "", errors.WRONG_DOWNGRADE_VERSION_FORMAT),
    (VALIDATE, "3.5.", "3.6.0", "", errors.WRONG_DOWNGRADE_VERSION_FORMAT),
    (VALIDATE, "3.5", "", "", errors.CLUSTER_VERSION_UNAVAILABLE),
    (VALIDATE, "3.4", "3.6.0", "", errors.INVALID_DOWNGRADE_TARGET_VERSION),
    (VALIDATE, "3.6", "3.6.0", "", errors.INVALID_DOWNGRADE_TARGET_VERSION),
    (ENABLE, "3.7", "3.6.0", "", errors.INVALID_DOWNGRADE_TARGET_VERSION),
    (ENABLE, "3.5", "3.6.0", "3.5.0", errors.DOWNGRADE_IN_PROCESS),
    (CANCEL, "", "", "", errors.CLUSTER_VERSION_UNAVAILABLE),
]


@pytest.mark.parametrize("action", [-1, 3, 9])
def test_unknown_downgrade_actions(member: FakeMember, action: int) -> None:
    """An unknown action is a client error; etcd returns UNKNOWN."""
    rejected = member.rpc_error("Maintenance/Downgrade", action=action, version="3.5")
    assert rejected.code == errors.Code.INVALID_ARGUMENT
    assert f"action {action}; use VALIDATE (0)" in rejected.message


@pytest.mark.parametrize(
    ("action", "version", "cluster", "target", "expected"), DOWNGRADES
)
def test_downgrade_rejections(
    member: FakeMember,
    action: int,
    version: str,
    cluster: str,
    target: str,
    expected: ApiError,
) -> None:
    """Invalid downgrades get etcd's error messages."""
    member.cluster_version = cluster
    member.downgrade_target = target
    assert (
        member.rpc_error("Maintenance/Downgrade", action=action, version=version)
        == expected
    )
    assert member.proposals == []


@pytest.mark.parametrize(
    ("action", "target", "proposed"),
    [(CANCEL, "3.5.0", 1), (CANCEL, "", 0)],
)
def test_downgrade(member: FakeMember, action: int, target: str, proposed: int) -> None:
    """A cancellation returns the cluster version, and is proposed if necessary."""
    member.downgrade_target = target
    response = member.rpc("Maintenance/Downgrade", action=action, version="3.5.1")
    assert response.version == "3.6.0"
    assert len(member.proposals) == proposed


@pytest.mark.parametrize("action", [VALIDATE, ENABLE])
def test_downgrade_is_refused(member: FakeMember, action: int) -> None:
    """A downgrade that etcd would accept is refused with the way that works."""
    error = member.rpc_error("Maintenance/Downgrade", action=action, version="3.5.1")
    assert error.code == errors.Code.FAILED_PRECONDITION
    assert "replace every revstore member" in error.message
    assert member.proposals == []


def test_downgrade_with_huge_version(member: FakeMember) -> None:
    """A version with thousands of digits is a client error, not an internal one."""
    error = member.rpc_error("Maintenance/Downgrade", version="3." + "9" * 5000)
    assert error == errors.WRONG_DOWNGRADE_VERSION_FORMAT
