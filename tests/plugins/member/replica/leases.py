"""Grants, renews and observes a lease in a virtual cluster."""

from __future__ import annotations

from revstore.proto import rpc_pb2 as r
from tests.support.members.virtual_cluster import VirtualCluster, VirtualMember

LEASE, UNKNOWN = 7, 99


class KeepAliveStream:
    """A keep-alive stream that starts by renewing one lease."""

    def __init__(self, member: VirtualMember, lease_id: int = LEASE) -> None:
        self.stream = member.stream("Lease/LeaseKeepAlive")
        self._responses: list[r.LeaseKeepAliveResponse] = []
        self.renew(lease_id)

    def renew(self, lease_id: int = LEASE) -> None:
        self.stream.push(r.LeaseKeepAliveRequest(ID=lease_id).SerializeToString())

    def responses(self) -> list[tuple[int, int]]:
        """Return (lease ID, TTL) for every response so far."""
        assert self.stream.error is None
        for message in iter(self.stream.take, None):
            self._responses.append(r.LeaseKeepAliveResponse.FromString(message))
        return [(response.ID, response.TTL) for response in self._responses]


def grant(member: VirtualMember, ttl: int = 20, lease_id: int = LEASE) -> None:
    member.request("Lease/LeaseGrant", r.LeaseGrantRequest(ID=lease_id, TTL=ttl))


def exists_after(cluster: VirtualCluster, seconds: float) -> list[bool]:
    """Advance the clock and return whether each running member has the lease."""
    cluster.advance(seconds)
    return [member.replica.store.system.lease_exists(LEASE) for member in cluster.up]
