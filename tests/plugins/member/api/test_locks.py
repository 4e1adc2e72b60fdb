"""Locks and elections under cancellation and lease expiry."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.proto import v3lock_pb2
from revstore_member.api.inprocess import DirectStream
from revstore_member.api.messages import message_types
from tests.support.members.fake import FakeMember

CLIENTS = 4
PATHS = ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"]

pytestmark = pytest.mark.parametrize("path", PATHS)


class Session:
    """A client with its own lease that competes for a lock or an election."""

    def __init__(self, member: FakeMember, path: str, lease: int) -> None:
        self.member = member
        self.path = path
        self.lease = lease
        self.stream: DirectStream | None = None
        member.rpc("Lease/LeaseGrant", ID=lease, TTL=600)

    def join(self) -> None:
        request, _ = message_types(self.path)
        self.stream = self.member.stream(
            self.path, request(name=b"x", lease=self.lease)
        )

    def is_holder(self) -> bool:
        """Return True if the client has acquired the lock or won the election."""
        return self.stream is not None and bool(self.stream.queue)

    def leave(self) -> None:
        """Cancel the wait, or release the lock or leadership."""
        assert self.stream is not None
        if self.is_holder():
            request = v3lock_pb2.UnlockRequest(key=b"x/%x" % self.lease)
            self.member.stream("/v3lockpb.Lock/Unlock", request)
        else:
            self.stream.cancel()
        self.stream = None


def queue_length(member: FakeMember) -> int:
    return int(member.rpc("KV/Range", key=b"x/", range_end=b"x0").count)


@pytest.mark.slow
@given(actions=st.lists(st.tuples(st.integers(0, CLIENTS - 1), st.booleans())))
def test_single_holder_in_fifo_order(
    path: str, actions: list[tuple[int, bool]]
) -> None:
    """After any sequence of joins and leaves, only the first in line holds the lock."""
    with FakeMember() as member:
        sessions = [Session(member, path, 16 + client) for client in range(CLIENTS)]
        queue: list[Session] = []
        for number, settle in actions:
            session = sessions[number]
            if session in queue:
                session.leave()
                queue.remove(session)
            else:
                session.join()
                queue.append(session)
            if settle:
                member.run()
                assert [client for client in queue if client.is_holder()] == queue[:1]
                assert queue_length(member) == len(queue)
        for session in queue:
            session.leave()
            member.run()
        member.run()
        assert queue_length(member) == 0


def test_lease_expires_while_queued(member: FakeMember, path: str) -> None:
    """A client whose lease expires while queued gets an error, not the lock."""
    first, second = (Session(member, path, 16 + number) for number in range(2))
    first.join()
    member.run()
    second.join()
    member.run()
    member.rpc("Lease/LeaseRevoke", ID=second.lease)
    assert not second.is_holder()
    first.leave()
    member.run()
    assert second.stream is not None
    assert second.stream.error is not None
    assert not second.is_holder()
    assert queue_length(member) == 0


def test_client_disconnects_before_response(member: FakeMember, path: str) -> None:
    """A client that cannot receive its response must not block the others."""
    session = Session(member, path, 16)
    member.held_reads = []
    session.join()
    assert not session.is_holder()
    session.leave()
    member.release_reads()
    member.run()
    assert queue_length(member) == 0
