"""The Lease service and its renewal guarantees."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError, Code
from revstore.proto import rpc_pb2 as r
from revstore.proto.auth_pb2 import Permission
from revstore.types import ApplyResult
from revstore_member.api import lease as lease_api
from revstore_member.api.inprocess import DirectStream, open_stream
from revstore_member.state.requests import OnApplied, OnResponse, Tag
from tests.support.members.fake import FakeMember

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"


def grant(member: FakeMember, ttl: int, lease_id: int) -> None:
    member.rpc("Lease/LeaseGrant", TTL=ttl, ID=lease_id)


def open_keep_alive(
    member: FakeMember, metadata: Mapping[str, str] = {}, capacity: int = 64
) -> DirectStream:
    return open_stream(member.services, KEEP_ALIVE, metadata, capacity)


def renew(stream: DirectStream, *lease_ids: int) -> None:
    for lease_id in lease_ids:
        stream.push(r.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())


def receive(stream: DirectStream) -> list[tuple[int, int, int]]:
    """Return the header revision, ID and TTL of each response."""
    responses = map(r.LeaseKeepAliveResponse.FromString, stream.take_all())
    return [(message.header.revision, message.ID, message.TTL) for message in responses]


@pytest.mark.parametrize("ttl", [0, -5])
def test_id_and_ttl_are_chosen_before_proposing(member: FakeMember, ttl: int) -> None:
    """The entry holds the generated positive ID and clamped TTL, so members agree."""
    response = member.rpc("Lease/LeaseGrant", TTL=ttl)
    assert response.TTL == 2
    assert 0 < response.ID < 2**63
    entry = r.LeaseGrantRequest.FromString(member.proposals[0].payload)
    assert (entry.ID, entry.TTL) == (response.ID, 2)


def test_grant_fails_over_quota(member: FakeMember) -> None:
    """Grants count against the quota."""
    member.quota_bytes = 1
    assert member.rpc_error("Lease/LeaseGrant", TTL=10) == errors.NO_SPACE
    assert member.proposals == []


# Renewals.


def test_renewal_responses_are_ordered(member: FakeMember) -> None:
    """Responses stay in order, even while waiting for leadership confirmation."""
    grant(member, 10, 1)
    grant(member, 20, 2)
    stream = open_keep_alive(member)
    member.held_reads = []
    renew(stream, 2, 7, 1)
    stream.half_close()
    assert receive(stream) == []
    assert not stream.closed
    member.release_reads()
    assert receive(stream) == [(1, 2, 20), (1, 7, 0), (1, 1, 10)]
    assert stream.closed


def test_renewal_waits_for_pending_grants(member: FakeMember) -> None:
    """A renewal waits for pending entries; its header is captured before waiting.

    etcd 14087, 13932: a keep-alive that overtook its grant reported a missing lease.
    """
    stream = open_keep_alive(member)
    member.held_reads = []
    renew(stream, 1)
    grant(member, 10, 1)
    member.put(b"a")
    member.release_reads()
    assert receive(stream) == [(1, 1, 10)]


def test_revoked_lease_is_not_renewed(member: FakeMember) -> None:
    """Revoking mid-renewal yields TTL 0 and a pre-revocation header (etcd 20615)."""
    grant(member, 10, 1)
    member.put(b"a", lease=1)
    stream = open_keep_alive(member)
    member.held_reads = []
    renew(stream, 1)
    member.rpc("Lease/LeaseRevoke", ID=1)
    member.release_reads()
    assert receive(stream) == [(2, 1, 0)]


def test_expired_lease_is_not_renewed(member: FakeMember) -> None:
    """Renewing an expired lease returns TTL 0 once it is revoked, as in etcd."""
    grant(member, 10, 1)
    member.clock.time += 10
    stream = open_keep_alive(member)
    renew(stream, 1)
    assert receive(stream) == [(1, 1, 0)]
    grant(member, 10, 1)


def test_no_renewal_without_leadership(member: FakeMember) -> None:
    """A stale leader forwards the renewal to its successor (etcd 15247).

    Returning TTL 0 would also be wrong, because the lease may still be valid.
    """
    grant(member, 10, 1)
    stream = open_keep_alive(member)
    member.read_error = errors.LEADER_CHANGED
    member.to_leader = lambda name, message, done: done(errors.LEADER_CHANGED)
    renew(stream, 1)
    assert stream.error == errors.LEADER_CHANGED
    member.read_error = None
    stream = open_keep_alive(member)
    member.held_reads = []
    renew(stream, 1, 1)
    member.lessor.demote()
    member.release_reads()
    assert stream.error == errors.LEADER_CHANGED
    assert receive(stream) == []
    ttl = r.LeaseTimeToLiveRequest(ID=1)
    assert member.error("Lease/LeaseTimeToLive", ttl) == errors.LEADER_CHANGED
    member.read_error = errors.TIMEOUT
    assert member.error("Lease/LeaseTimeToLive", ttl) == errors.TIMEOUT


def test_renewal_clears_checkpoint_first(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A checkpointed lease is renewed through the log.

    Success is reported only when a new leader can no longer shorten the TTL. Other
    renewals on the stream stay in order.
    """
    grant(member, 1000, 1)
    grant(member, 10, 2)
    member.lessor.checkpointed([(1, 5)])
    stream = open_keep_alive(member)
    held: list[OnApplied] = []

    def hold(
        tag: int, payload: bytes, request: Message, done: OnApplied, info: Any = None
    ) -> None:
        assert tag == Tag.LEASE_CHECKPOINT
        assert r.LeaseCheckpointRequest.FromString(payload).checkpoints[0].ID == 1
        member.lessor.checkpointed([(1, 0)])
        held.append(done)

    monkeypatch.setattr(member, "propose", hold)
    renew(stream, 1, 2)
    assert receive(stream) == []
    held.pop()(ApplyResult(0))
    assert receive(stream) == [(1, 1, 1000), (1, 2, 10)]
    member.lessor.checkpointed([(1, 5)])
    renew(stream, 1)
    held.pop()(errors.TIMEOUT)
    assert stream.error == errors.TIMEOUT


def test_no_responses_after_cancel(member: FakeMember) -> None:
    """Responses are dropped after the client disconnects."""
    grant(member, 10, 1)
    stream = open_keep_alive(member)
    member.held_reads = []
    renew(stream, 1)
    stream.cancel()
    member.release_reads()
    assert receive(stream) == []


def test_unread_renewals_are_bounded(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client that never reads, or outpaces the leader, is disconnected."""
    monkeypatch.setattr(lease_api, "PENDING_RENEWALS_MAX", 10)
    stream = open_keep_alive(member, capacity=3)
    renew(stream, *range(13))
    assert not stream.closed
    renew(stream, 1, 1)
    assert stream.error == errors.TOO_MANY_REQUESTS
    stream = open_keep_alive(member)
    member.held_reads = []
    renew(stream, *range(12))
    assert stream.error == errors.TOO_MANY_REQUESTS


# Followers.


def test_followers_forward_to_leader(
    member: FakeMember, request: pytest.FixtureRequest
) -> None:
    """Renewals and TTLs come from the leader, headers from the serving member."""
    follower, forwarded = FakeMember(), []
    request.addfinalizer(follower.close)

    def forward(name: str, message: bytes, done: OnResponse) -> None:
        forwarded.append(name)
        member.leases.serve_forwarded(name, message, done)

    follower.is_leader, follower.to_leader = False, forward
    follower.lessor.demote()
    for replica in (member, follower):
        grant(replica, 10, 1)
    member.clock.time += 4
    response = follower.rpc("Lease/LeaseTimeToLive", ID=1)
    assert (response.TTL, response.grantedTTL) == (6, 10)
    stream = open_keep_alive(follower)
    renew(stream, 1, 9)
    assert receive(stream) == [(1, 1, 10), (1, 9, 0)]
    assert member.lessor.time_to_live(1) == (10, 10)
    assert forwarded == ["LeaseTimeToLive", "LeaseKeepAlive", "LeaseKeepAlive"]
    member.is_leader = False
    renew(stream, 1)
    assert stream.error == errors.LEADER_CHANGED


def test_follower_with_unreachable_leader(member: FakeMember) -> None:
    """Clients are told to try another member."""
    member.is_leader = False
    stream = open_keep_alive(member)
    renew(stream, 1)
    assert stream.error == errors.NO_LEADER
    ttl = r.LeaseTimeToLiveRequest(ID=1)
    assert member.error("Lease/LeaseTimeToLive", ttl) == errors.NO_LEADER


@pytest.mark.parametrize(
    ("name", "message"), [("LeaseGrant", b""), ("LeaseKeepAlive", b"\xff")]
)
def test_rejects_invalid_forwarded_requests(
    member: FakeMember, name: str, message: bytes
) -> None:
    """Only two methods are forwarded, and their requests are validated."""
    responses: list[bytes | ApiError] = []
    member.leases.serve_forwarded(name, message, responses.append)
    (response,) = responses
    assert isinstance(response, ApiError)
    assert response.code == Code.INVALID_ARGUMENT


# Permissions.


def test_lease_access_requires_key_permissions(member: FakeMember) -> None:
    """Listing a lease's keys requires read access; renewing requires write access.

    etcd 15814: key names leaked through LeaseTimeToLive.
    """
    grant(member, 100, 1)
    grant(member, 100, 2)
    member.put(b"mine", lease=1)
    member.put(b"mine", lease=2)
    member.put(b"secret", lease=1)
    member.add_role("some", (Permission.READWRITE, b"mine", b""))
    member.add_user("u", "p", "some")
    root = {"token": member.enable_auth()}
    user = {"token": member.log_in("u", "p")}

    for lease_id, allowed in ((1, False), (2, True)):
        request = r.LeaseTimeToLiveRequest(ID=lease_id, keys=True)
        call = member.begin("Lease/LeaseTimeToLive", request, user)
        member.run()
        rejected = call.outcome == errors.PERMISSION_DENIED
        assert rejected is not allowed
        stream = open_keep_alive(member, user)
        renew(stream, lease_id)
        assert (stream.error == errors.PERMISSION_DENIED) is not allowed
        assert bool(receive(stream)) is allowed
    member.rpc("Lease/LeaseTimeToLive", user, ID=1)
    assert member.rpc_error("Lease/LeaseLeases", user) == errors.PERMISSION_DENIED
    listed = member.rpc("Lease/LeaseLeases", root)
    assert [lease.ID for lease in listed.leases] == [1, 2]
    for metadata, expected in (
        ({}, errors.USER_EMPTY),
        ({"token": "x.1"}, errors.INVALID_AUTH_TOKEN),
    ):
        stream = open_keep_alive(member, metadata)
        renew(stream, 2)
        assert stream.error == expected
