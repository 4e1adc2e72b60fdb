"""Stalled disks and paused machines, and the checks that apply while they last.

There is one fault at a time, so the other members are always able to take over.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore.proto import rpc_pb2
from revstore_member.api.inprocess import DirectStream
from revstore_sim.cluster import Actor, SimCluster
from revstore_sim.lease_client import LEASE
from revstore_sim.node import Node, Reply

RENEWED_LEASE = "a renewed lease never expires"
HANDOVER = "a stalled leader hands over"
NO_DISRUPTION = "a stalled follower disturbs no one"

HANDOVER_TIMEOUTS = 3
"""Election timeouts after which a new leader must be serving."""
POLL_S = 0.05
LEASE_ID, TTL, RENEWAL_S = 1, 2, 0.6


class Stalls(Actor):
    """Injects each kind of stall in turn, in a random order."""

    def __init__(self, cluster: SimCluster) -> None:
        super().__init__(cluster, "stalls")
        self._kinds: list[Callable[[Node], None]] = []

    def start(self) -> None:
        if self.profile.stall_s:
            self._next()

    def _next(self) -> None:
        if not self.world.faults_enabled:
            return
        if (leader := self.cluster.leader()) is None:
            self.loop.after(POLL_S, self._next)
            return
        if not self._kinds:
            self._kinds = [self._syncs, self._flushes, self._follower, self._pause]
            self._kinds += [self._all_disks, self._slow_disks]
            self.random.shuffle(self._kinds)
        self._kinds.pop()(leader)

    def _begin(self, kind: str, duration_s: float) -> float:
        """Record a fault, schedule the next one, and return when this one ends."""
        self.world.counters[f"fault: {kind}"] += 1
        self.world.trace("sim", f"{kind} for {duration_s:.1f} s")
        self.loop.after(duration_s + 2 + self.random.random(), self._next)
        return self.loop.now + duration_s

    def _syncs(self, leader: Node) -> None:
        self._stall_disk(leader, self._begin("stalled leader", self.profile.stall_s))
        self._expect_handover(leader, 0.0)

    def _flushes(self, leader: Node) -> None:
        allowed_s = self._flush_detection_s(leader)
        duration_s = allowed_s + HANDOVER_TIMEOUTS * self.profile.election_timeout_s
        leader.worker_stalled_until = self._begin("stalled flush", duration_s)
        self._expect_handover(leader, allowed_s)

    def _follower(self, leader: Node) -> None:
        """Stall a follower's flushes, and offer it the leadership."""
        others = [node for node in self.cluster.running() if node is not leader]
        if not others:
            self._next()
            return
        node, term = self.random.choice(others), leader.replica.term
        offer_s = self._flush_detection_s(node) + self.profile.election_timeout_s
        node.worker_stalled_until = self._begin("stalled follower", offer_s + 1)

        def check() -> None:
            if leader.replica.term != term:
                self.world.fail(NO_DISRUPTION, f"{node.name} ended term {term}")

        if self.profile.is_raft:  # A stalled member refuses by ignoring TIMEOUT_NOW.
            transfer = leader.replica.transfer_leader
            leader.schedule(lambda: transfer(node.member_id, lambda _: None), offer_s)
        self.loop.after(offer_s + 0.5, check)

    def _pause(self, leader: Node) -> None:
        """Pause every member, like a host that is suspended."""
        self._begin("paused cluster", 2 * TTL)
        for node in self.cluster.running():
            node.freeze(2 * TTL)

    def _all_disks(self, leader: Node) -> None:
        until = self._begin("stalled shared storage", 2 * TTL)
        for node in self.cluster.running():
            self._stall_disk(node, until)

    def _slow_disks(self, leader: Node) -> None:
        self._begin("slow shared storage", 2 * TTL)
        for node in self.cluster.running():
            node.slow_disk = True
            self.loop.after(2 * TTL, setattr, node, "slow_disk", False)

    def _flush_detection_s(self, node: Node) -> float:
        return node.settings.flush_interval_s + node.settings.request_timeout_s

    def _stall_disk(self, node: Node, until: float) -> None:
        node.log_stalled_until = node.worker_stalled_until = until
        synced = node.wal.durable_index

        def block_loop() -> None:
            # Only the member's loop can have synced now, and that call would hang.
            if node.wal.durable_index > synced and not node.frozen:
                node.freeze(until - self.loop.now)
            elif self.loop.now + POLL_S < node.log_stalled_until:
                self.loop.after(POLL_S, block_loop)

        block_loop()

    def _expect_handover(self, old: Node, allowed_s: float) -> None:
        def check() -> None:
            if not self.world.faults_enabled or len(self.cluster.nodes) < 3:
                return
            self.world.counters["checked: handovers"] += 1
            new = self.cluster.leader()
            # A primary has committed and applied an entry of its own.
            if new is None or new is old or not new.replica.lessor.is_primary:
                self.world.fail(HANDOVER, f"{old.name} has no serving successor")

        timeout_s = self.profile.election_timeout_s
        self.loop.after(allowed_s + HANDOVER_TIMEOUTS * timeout_s, check)


class LeaseHolder(Actor):
    """Renews one lease punctually through every member; the lease must never expire."""

    def __init__(self, cluster: SimCluster) -> None:
        super().__init__(cluster, "lease holder")

    def start(self) -> None:
        if not self.profile.stall_s:
            return
        request = rpc_pb2.LeaseGrantRequest(ID=LEASE_ID, TTL=TTL).SerializeToString()
        if (leader := self.cluster.leader()) is None or not leader.serving:
            self.loop.after(POLL_S, self.start)
        else:
            leader.call(LEASE + "LeaseGrant", request, 3600.0, self._on_granted)

    def _on_granted(self, reply: Reply) -> None:
        if isinstance(reply, bytes):
            self._renew()

    def _renew(self) -> None:
        if not self.world.faults_enabled:
            return
        for node in self.cluster.running():
            path = LEASE + "LeaseKeepAlive"
            self.network.client_hop(node.open_stream, path, self._send, 1)
        self.loop.after(RENEWAL_S, self._renew)

    def _send(self, stream: DirectStream) -> None:
        def on_event() -> None:
            if (message := stream.take()) is None:
                return
            stream.on_event = None
            stream.cancel()
            self.world.counters["checked: renewals"] += 1
            is_gone = not rpc_pb2.LeaseKeepAliveResponse.FromString(message).TTL
            if is_gone and self.world.faults_enabled:
                self.world.fail(RENEWED_LEASE, f"lease {LEASE_ID} has expired")

        stream.on_event = on_event
        stream.push(rpc_pb2.LeaseKeepAliveRequest(ID=LEASE_ID).SerializeToString())
