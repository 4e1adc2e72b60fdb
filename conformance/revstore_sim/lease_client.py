"""Lease clients, which check that leases expire atomically and never early."""

from __future__ import annotations

import itertools

import msgspec
from google.protobuf.message import Message as ProtoMessage

from revstore.proto import rpc_pb2
from revstore_member.api.inprocess import DirectStream
from revstore_sim.clients import KV
from revstore_sim.cluster import Actor, SimCluster, once
from revstore_sim.journal import Change
from revstore_sim.node import Node, OnReply, Reply

LEASE = "/etcdserverpb.Lease/"
LEASE_SAFETY = "lease safety"
KEYS = 2
RENEWALS_MAX = 6


class Lease(msgspec.Struct):
    id: int
    ttl: int
    renewed_at: float
    """Send time of the last acknowledged grant or renewal."""
    keys: list[bytes] = []
    renewals: int = 0


class LeaseClient(Actor):
    """Grants a lease, attaches keys, renews it for a while, and lets it expire."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        super().__init__(cluster, f"lease client {number}")
        self._leases: list[Lease] = []
        self._ids = itertools.count(number * 1_000_000 + 1)

    def start(self) -> None:
        self.loop.after(self.random.random() * 2, self._grant)

    def unexpired(self) -> list[int]:
        return [lease.id for lease in self._leases if None in self._deletions(lease)]

    def check(self) -> None:
        """Check that leases expired atomically and never early, allowing for skew."""
        for lease in self._leases:
            self.world.counters["checked: leases"] += 1
            deletions = self._deletions(lease)
            expiry = lease.renewed_at + lease.ttl / (1 + self.profile.clock_skew)
            for change in filter(None, deletions):
                if change.time < expiry - 1e-9:
                    message = f"{lease} expired early, at {change.time:.4f}"
                    self.world.fail(LEASE_SAFETY, message)
            revisions = [change.revision if change else None for change in deletions]
            if len(set(revisions)) > 1:
                message = f"{lease} lost its keys at revisions {revisions}"
                self.world.fail(LEASE_SAFETY, message)

    def _deletions(self, lease: Lease) -> list[Change | None]:
        """Return each attached key's deletion, or None if the key still exists."""
        histories = filter(None, map(self.journal.by_key.get, lease.keys))
        return [next((c for c in changes if c.deleted), None) for changes in histories]

    def _call(self, node: Node, path: str, body: ProtoMessage, done: OnReply) -> None:
        timeout_s = self.profile.client_timeout_s
        self.call(node, path, body.SerializeToString(), timeout_s, done)

    def _grant_later(self, delay_s: float) -> None:
        if self.world.faults_enabled:
            self.loop.after(delay_s, self._grant)

    def _grant(self) -> None:
        node = self.cluster.random_node(self.random)
        if node is None or not self.world.faults_enabled:
            self._grant_later(0.3)
            return
        lease = Lease(next(self._ids), self.random.randint(2, 4), self.loop.now)

        def done(reply: Reply) -> None:
            if isinstance(reply, bytes):
                lease.ttl = rpc_pb2.LeaseGrantResponse.FromString(reply).TTL
                self._leases.append(lease)
                self.world.counters["leases granted"] += 1
                self._attach(lease)
            else:
                self._grant_later(0.2)

        request = rpc_pb2.LeaseGrantRequest(TTL=lease.ttl, ID=lease.id)
        self._call(node, LEASE + "LeaseGrant", request, done)

    def _attach(self, lease: Lease) -> None:
        """Attach the keys one by one, then start renewing the lease."""
        if len(lease.keys) < KEYS and (node := self.cluster.random_node(self.random)):
            lease.keys.append(b"l/%d/%d" % (lease.id, len(lease.keys)))
            request = rpc_pb2.PutRequest(key=lease.keys[-1], value=b"x", lease=lease.id)
            self._call(node, KV + "Put", request, lambda reply: self._attach(lease))
        else:
            self._renew_later(lease)

    def _renew_later(self, lease: Lease) -> None:
        if lease.renewals >= RENEWALS_MAX or self.random.random() < 0.1:
            # Let this lease expire and move on to a new one.
            self._grant_later(self.random.random())
        else:
            lease.renewals += 1
            delay_s = lease.ttl * (0.2 + 0.4 * self.random.random())
            self.loop.after(delay_s, self._renew, lease, 0)

    def _renew(self, lease: Lease, attempts: int) -> None:
        """Renew the lease, alternating between a random member and the leader."""
        if attempts > 6:
            self._renew_later(lease)
            return
        node = self.cluster.random_node(self.random)
        if attempts % 2:
            node = self.cluster.leader() or node
        if node is None or not node.serving:
            self.loop.after(0.1, self._renew, lease, attempts + 1)
            return
        sent_at = self.loop.now

        @once
        def finish(ttl: int | None) -> None:
            if ttl is None:
                self.loop.after(0.05, self._renew, lease, attempts + 1)
            elif ttl > 0:
                lease.renewed_at = max(lease.renewed_at, sent_at)
                self.world.counters["leases renewed"] += 1
                self._renew_later(lease)
            else:
                self.world.counters["leases found expired"] += 1
                self._grant_later(0.1)

        def on_open(stream: DirectStream) -> None:
            def on_event() -> None:
                if (message := stream.take()) is not None:
                    response = rpc_pb2.LeaseKeepAliveResponse.FromString(message)
                    self.network.client_hop(finish, response.TTL)
                    stream.on_event = None
                    stream.cancel()
                elif stream.closed:
                    self.loop.after(0.0, finish, None)

            stream.on_event = on_event
            stream.push(rpc_pb2.LeaseKeepAliveRequest(ID=lease.id).SerializeToString())
            if stream.closed and stream.on_event is not None:
                on_event()

        self.network.client_hop(node.open_stream, LEASE + "LeaseKeepAlive", on_open, 8)
        self.loop.after(0.8, finish, None)
