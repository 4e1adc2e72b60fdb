"""Locks and elections when clients give up, and when their leases end."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.api.inprocess import DirectStream, open_stream
from revstore.proto import rpc_pb2, v3election_pb2, v3lock_pb2
from tests.api.member import FakeMember

CLIENTS = 4


class Session:
    """A client with its own lease that competes for a lock or an election."""

    def __init__(self, member: FakeMember, service: str, lease: int) -> None:
        self.member = member
        self.service = service
        self.lease = lease
        self.stream: DirectStream | None = None
        request = rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600)
        member.call("Lease/LeaseGrant", request, rpc_pb2.LeaseGrantResponse)

    def begin(self) -> None:
        """Join the queue."""
        request: v3lock_pb2.LockRequest | v3election_pb2.CampaignRequest
        if self.service == "lock":
            path = "/v3lockpb.Lock/Lock"
            request = v3lock_pb2.LockRequest(name=b"x", lease=self.lease)
        else:
            path = "/v3electionpb.Election/Campaign"
            request = v3election_pb2.CampaignRequest(name=b"x", lease=self.lease)
        self.stream = open_stream(self.member.services, path)
        self.stream.push(request.SerializeToString())

    def holds(self) -> bool:
        """Return True if the client was notified that it is first."""
        return self.stream is not None and bool(self.stream.queue)

    def end(self) -> None:
        """Cancel the wait, or release the lock or leadership."""
        assert self.stream is not None
        if self.holds():
            request = v3lock_pb2.UnlockRequest(key=b"x/%x" % self.lease)
            open_stream(self.member.services, "/v3lockpb.Lock/Unlock").push(
                request.SerializeToString()
            )
        else:
            self.stream.cancel()
        self.stream = None

    def expire(self) -> None:
        """End the lease."""
        request = rpc_pb2.LeaseRevokeRequest(ID=self.lease)
        self.member.call("Lease/LeaseRevoke", request, rpc_pb2.LeaseRevokeResponse)


def keys(member: FakeMember) -> int:
    """Return the queue length."""
    request = rpc_pb2.RangeRequest(key=b"x/", range_end=b"x0")
    return member.call("KV/Range", request, rpc_pb2.RangeResponse).count


@pytest.mark.parametrize("service", ["lock", "election"])
@given(moves=st.lists(st.tuples(st.integers(0, CLIENTS - 1), st.booleans())))
def test_single_holder_in_fifo_order(
    service: str, moves: list[tuple[int, bool]]
) -> None:
    """The oldest client is the only holder, whenever clients join or leave."""
    with FakeMember() as member:
        sessions = [Session(member, service, 16 + client) for client in range(CLIENTS)]
        line: list[Session] = []
        for number, settle in moves:
            session = sessions[number]
            if session in line:
                session.end()
                line.remove(session)
            else:
                session.begin()
                line.append(session)
            if settle:
                member.run()
                assert [client.holds() for client in line] == [
                    client is line[0] for client in line
                ]
                assert keys(member) == len(line)
        for session in line:
            session.end()
            member.run()
        member.run()
        assert keys(member) == 0


@pytest.mark.parametrize("service", ["lock", "election"])
def test_lease_expires_while_queued(member: FakeMember, service: str) -> None:
    """The client is rejected on its turn, because another may be first by then."""
    first, second = (Session(member, service, 16 + number) for number in range(2))
    first.begin()
    member.run()
    second.begin()
    member.run()
    second.expire()
    assert not second.holds()
    first.end()
    member.run()
    assert second.stream is not None
    assert second.stream.error is not None
    assert not second.holds()
    assert keys(member) == 0


@pytest.mark.parametrize("service", ["lock", "election"])
def test_client_disconnects_before_response(member: FakeMember, service: str) -> None:
    """A client that cannot receive its response must not block the others."""
    session = Session(member, service, 16)
    member.held_reads = []
    session.begin()
    assert not session.holds()
    session.end()
    member.release_reads()
    member.run()
    assert keys(member) == 0
