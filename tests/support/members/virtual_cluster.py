"""A cluster of replicas on one virtual clock, with simulated links."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any

from google.protobuf.message import Message as ProtoMessage

from revstore.common.closing import Closing
from revstore.errors import ApiError
from revstore.interfaces.consensus import Message, MessageType
from revstore.proto import rpc_pb2
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_member.api.inprocess import DirectCall, DirectStream, invoke, open_stream
from revstore_member.api.service import build_table
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.mode import Mode
from revstore_member.replica.peers.codec import MessageEncoder, decode_message
from revstore_member.replica.peers.links import Links
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import PluginChoice
from revstore_member.replica.storage.snapshots import (
    IncomingSnapshot,
    OutgoingSnapshot,
    SnapshotRejected,
)
from tests.support.clock import ManualClock
from tests.support.members.virtual_shell import VirtualShell

UNSYNCED_LOG = {"segment_bytes": 1 << 20, "unsafe_no_fsync": True}
"""These tests do not simulate power failures."""
REQUEST = b"\x00\x01"
"""The prefix of a peer call request."""

PACKAGE = "/etcdserverpb."


class VirtualMember(VirtualShell, Links):
    """A member of a ``VirtualCluster``."""

    def __init__(self, cluster: VirtualCluster, name: str, path: Path) -> None:
        super().__init__(path)
        self.clock = cluster.clock
        self.cluster = cluster
        self.name = name
        self.paused = False
        self.encoder = MessageEncoder()

    def start(self, **settings: Any) -> None:
        """Open the member and connect it to the others."""
        log = PluginChoice("segment", UNSYNCED_LOG)
        backend = self.cluster.backends.get(self.name, "memory")
        options = {"wal": log, "backend": backend, **self.cluster.settings, **settings}
        replica = self.open(
            self.path,
            name=self.name,
            peer_urls=(f"http://{self.name}:2380",),
            initial_cluster=self.cluster.urls,
            seed=sum(self.name.encode()),
            **{"mode": Mode(uses_steps=True), "consensus": PluginChoice("raft")}
            | options,
        )
        self.id = replica.member_id
        self.digest_check = DigestCheck(replica, RepairFiles.of(replica.settings))
        replica.attach(self.digest_check)
        replica.connect(self)
        self.table = build_table(replica)

    def is_reachable(self, member: int) -> bool:
        return True

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if message.type is MessageType.SNAP:
                deliver = partial(self.cluster.deliver, self)
                self.replica.snapshots.start_sending(message, deliver)
            else:
                data = self.encoder.encode(message)
                self.cluster.wire.append((self.id, message.to, data))

    def send_call(self, member: int, payload: bytes) -> bool:
        self.cluster.wire.append((self.id, member, payload))
        return (self.id, member) not in self.cluster.cut_links

    def call(
        self, path: str, request: ProtoMessage, metadata: Mapping[str, str] = {}
    ) -> DirectCall:
        """Start a unary client call."""
        return self.raw_call(PACKAGE + path, request.SerializeToString(), metadata)

    def raw_call(
        self, path: str, data: bytes, metadata: Mapping[str, str] = {}
    ) -> DirectCall:
        return invoke(self.table, path, data, metadata)

    def request(self, path: str, request: ProtoMessage) -> bytes:
        """Make a call that must succeed, and return its response."""
        outcome = self.cluster.wait(self.call(path, request))
        assert isinstance(outcome, bytes), outcome
        return outcome

    def write(self, key: bytes, value: bytes = b"v") -> None:
        """Put a key and wait for the acknowledgement."""
        self.request("KV/Put", rpc_pb2.PutRequest(key=key, value=value))

    def stream(self, path: str, metadata: Mapping[str, str] = {}) -> DirectStream:
        return open_stream(self.table, PACKAGE + path.removeprefix(PACKAGE), metadata)


def copy_snapshot(outgoing: OutgoingSnapshot, incoming: IncomingSnapshot) -> None:
    for chunk in iter(outgoing.read, None):
        incoming.write(chunk)
    incoming.finish()


class VirtualCluster(Closing):
    """Members named a, b, c and so on, initially without a leader."""

    def __init__(
        self,
        path: Path,
        count: int = 3,
        backends: Mapping[str, str] = {},
        **settings: Any,
    ) -> None:
        """``backends`` maps member names to backends; the default is "memory"."""
        self.clock = ManualClock()
        self.settings = settings
        self.backends = backends
        names = [chr(ord("a") + number) for number in range(count)]
        self.urls = {name: (f"http://{name}:2380",) for name in names}
        self.wire: deque[tuple[int, int, bytes]] = deque()
        self.cut_links: set[tuple[int, int]] = set()
        self.should_drop: Callable[[int, int, bytes], bool] = lambda *_: False
        """A filter on (sender, receiver, payload), in addition to ``cut_links``."""
        self.deliver: Callable[[VirtualMember, OutgoingSnapshot], None]
        self.deliver = self.deliver_snapshot
        self.members = {name: VirtualMember(self, name, path / name) for name in names}
        for member in self.members.values():
            member.start()

    def __getitem__(self, name: str) -> VirtualMember:
        return self.members[name]

    @property
    def up(self) -> list[VirtualMember]:
        """The running members."""
        return [m for m in self.members.values() if m.member and not m.paused]

    def settle(self) -> None:
        """Deliver messages and run members until nothing changes."""
        for _ in range(40):
            for member in self.up:
                member.settle()
            if not self.wire:
                return
            self.deliver_some(len(self.wire))

    def _route(self, sender: int, to: int) -> Replica | None:
        if (sender, to) in self.cut_links:
            return None
        return next((member.replica for member in self.up if member.id == to), None)

    def deliver_some(self, count: int) -> None:
        """Deliver up to ``count`` of the oldest messages."""
        for _ in range(min(count, len(self.wire))):
            sender, to, data = self.wire.popleft()
            target = self._route(sender, to)
            if self.should_drop(sender, to, data) or target is None:
                continue
            if data[0] == 0:
                target.receive_call(sender, data)
            else:
                target.receive((decode_message(data),))

    def deliver_snapshot(
        self, sender: VirtualMember, outgoing: OutgoingSnapshot
    ) -> None:
        """Transfer a whole snapshot at once."""
        target = self._route(sender.id, outgoing.message.to)
        try:
            if target is None:
                raise SnapshotRejected("unreachable")
            incoming = target.snapshots.accept_offer(sender.id, outgoing.offer)
        except SnapshotRejected as exc:
            sender.replica.snapshots.finish_sending(outgoing, f"{exc}")
            return
        copy_snapshot(outgoing, incoming)
        target.snapshots.finish_receiving(incoming)
        sender.replica.snapshots.finish_sending(outgoing)

    def advance(self, seconds: float) -> None:
        """Advance the clock one heartbeat at a time, settling after each."""
        heartbeat = self.up[0].replica.settings.heartbeat_s
        for _ in range(round(seconds / heartbeat)):
            self.clock.time += heartbeat
            for member in self.up:
                member.replica.tick()
            self.settle()

    def until(self, condition: Callable[[], object], seconds: float = 30.0) -> None:
        """Advance the clock until a condition is true; fail after ``seconds``."""
        end = self.clock.time + seconds
        while not condition():
            assert self.clock.time < end, f"timed out after {seconds} virtual seconds"
            self.advance(0.1)

    def wait(self, call: DirectCall) -> bytes | ApiError | None:
        """Advance the clock until a call completes, and return its outcome."""
        self.until(lambda: call.outcome is not None)
        return call.outcome

    def leaders(self) -> list[VirtualMember]:
        """Return the running members that consider themselves leader."""
        return [member for member in self.up if member.replica.is_leader]

    def elect(self, name: str) -> VirtualMember:
        """Make a member the leader, and wait until all members recognize it."""
        leader = self[name]
        leader.replica.consensus.campaign()
        self.until(lambda: all(m.replica.leader == leader.id for m in self.up))
        self.advance(0.2)
        return leader

    def partition(self, name: str) -> None:
        """Cut all links to and from a member."""
        links = permutations((member.id for member in self.members.values()), 2)
        self.cut_links |= {link for link in links if self[name].id in link}

    def drop_raft_messages_to(self, name: str) -> None:
        """Drop Raft messages to a member, but let peer calls through."""
        target = self[name].id
        self.should_drop = lambda sender, to, data: to == target and data[0] != 0

    def stop_dropping(self) -> None:
        self.should_drop = lambda sender, to, data: False

    def record_calls(self) -> list[tuple[int, bytes]]:
        """Return a list that collects (sender, payload) for each peer request."""
        calls: list[tuple[int, bytes]] = []
        should_drop = self.should_drop

        def record(sender: int, to: int, data: bytes) -> bool:
            if data[:2] == REQUEST:
                calls.append((sender, data))
            return should_drop(sender, to, data)

        self.should_drop = record
        return calls

    def heal(self) -> None:
        self.cut_links.clear()

    def close(self) -> None:
        for member in self.members.values():
            member.close()


MakeCluster = Callable[..., VirtualCluster]
