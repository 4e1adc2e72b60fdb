"""Connects a replica to peers that may be etcd servers.

We send only what etcd understands: Raft messages, database snapshots and the HTTP
requests in ``calls``. revstore members use the same protocol among themselves, so any
mix of revstore and etcd members works.
"""

from __future__ import annotations

from math import inf

from revstore.common import logs
from revstore.interfaces.consensus import Message, MessageType
from revstore.interfaces.etcd_peers import INCOMPATIBLE, EtcdPeers
from revstore.interfaces.peers import Peers
from revstore_member.replica.peers.peering import Peering, SnapshotSender
from revstore_member.replica.replica import Replica
from revstore_member.server.background import start_task
from revstore_member.server.etcd.calls import EtcdCalls
from revstore_member.server.etcd.old_members import ADVICE
from revstore_member.server.etcd.routes import peer_routes
from revstore_member.server.etcd.snapshots import EtcdSnapshotCodec
from revstore_member.server.etcd.versions import monitor_version
from revstore_member.state.requests import OnResponse

LOG = logs.get(__name__)


class EtcdPeering(Peering):
    """Peer links that speak etcd's protocol; created by ``EtcdPeering.join``."""

    speaks_etcd = True

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica)
        self.http = peer_routes(replica)
        self.snapshot_codec = EtcdSnapshotCodec(replica)
        self._calls: EtcdCalls | None = None
        self._incompatible: set[int] = set()

    def use(self, peers: Peers, snapshot_sender: SnapshotSender) -> None:
        assert isinstance(peers, EtcdPeers)
        replica = self._replica
        self._calls = EtcdCalls(replica, peers)
        self._calls.track(start_task(replica, monitor_version(replica, self._calls)))
        super().use(peers, snapshot_sender)

    def send_request(
        self, member: int, name: str, body: bytes, on_response: OnResponse
    ) -> bool:
        """See ``Links``."""
        assert self._calls is not None
        self._calls.send_request(member, name, body, on_response)
        return True

    async def close(self) -> None:
        if self._calls is not None:
            await self._calls.close()
        await super().close()

    def is_unsafe_log_start(self, message: Message) -> bool:
        """See ``Peering``. The member may be etcd, which lacks the legacy rules."""
        return message.type is MessageType.APP

    def on_refused(self, member: int, reason: str) -> None:
        super().on_refused(member, reason)
        if reason == INCOMPATIBLE and member not in self._incompatible:
            self._incompatible.add(member)
            # A member that already serves goes on, because the quorum may need it.
            self.obstacle = (
                f"member {member:x} runs an older etcd version, but {ADVICE}"
            )
            LOG.error(self.obstacle)

    def introduce(self, member: int, now: float) -> None:
        """Do nothing: every request already carries the sender's URLs."""
        self._introduce_at[member] = inf
