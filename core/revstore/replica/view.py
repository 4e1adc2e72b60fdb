"""The part of a replica that its components can access."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from revstore import errors
from revstore.errors import ApiError, OutdatedError
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import Consensus, Message, Role
from revstore.interfaces.wal import Wal
from revstore.proto import rpc_pb2
from revstore.replica.headers import Headers
from revstore.replica.settings import MemberSettings
from revstore.replica.shell import Shell
from revstore.replica.snapshot_inbox import Inbox
from revstore.requests import ReplicaStatus
from revstore.state.apply.alarms import Alarms
from revstore.state.apply.cluster import Cluster
from revstore.state.auth.info import AuthInfo
from revstore.state.auth.store import AuthStore
from revstore.state.lease.lessor import Lessor
from revstore.state.mvcc.store import Store
from revstore.state.watch.hub import WatchHub
from revstore.version import CLUSTER_VERSION, ETCD_API_VERSION


class Parts(NamedTuple):
    """The objects that ``open_replica`` creates for a replica, in this order."""

    backend: Backend
    store: Store
    wal: Wal
    consensus: Consensus
    hub: WatchHub
    lessor: Lessor
    auth: AuthStore
    inbox: Inbox


class ReplicaView(ABC):
    """State that all components share. A component gets other components as
    arguments."""

    send: Callable[[Sequence[Message]], None] | None = None
    """Sends consensus messages; set by ``Peering``. Messages of type SNAP contain no
    data: see ``Snapshots.start_sending``."""
    send_call: Callable[[int, bytes], bool] | None = None
    """Sends a payload of ``replica.peers.calls`` to a member; returns False if the link
    rejected it. Set by ``Peering``. A payload must not arrive twice."""
    reaches: Callable[[int], bool] | None = None
    """Returns whether the link to a member is open; set by ``Peering``."""
    on_members: Callable[[], None] | None = None
    """Called when the applied membership has changed; set by ``Peering``."""
    on_leader_lost: Callable[[], None] | None = None
    """Called after three election timeouts without a known leader."""
    log_id = 0
    """Log id; 0 if the log has none."""

    def __init__(
        self,
        settings: MemberSettings,
        parts: Parts,
        shell: Shell,
        member_id: int,
        cluster_id: int,
        wall_now: Callable[[], float],
    ) -> None:
        self.settings = settings
        self.backend, self.store, self.wal, self.consensus = parts[:4]
        self.hub, self.lessor, self.auth = parts[4:7]
        self.alarms = Alarms(parts.store)
        self.cluster = Cluster(parts.store)
        self.shell = shell
        self.clock = shell.clock
        self.wall_now = wall_now
        """Returns the Unix time; used only for the ids of new members."""
        self.member_id = member_id
        self.cluster_id = cluster_id
        self.role = Role.FOLLOWER
        self.leader = 0
        """Id of the leader; 0 if none is known."""
        self.is_learner = False
        """True if this member is a learner in the applied membership."""
        self.is_only_member = False
        status = parts.consensus.status()
        self.term = status.term
        self.commit = status.commit
        self.applied = status.applied
        """Index of the newest applied entry; advanced by ``Applier``."""
        self.apply_sequence = 0
        """Odd while entries are being applied, and permanently after a failed apply.
        While it is odd, reads on other threads may see half of a transaction."""
        self.has_background_work = False
        """True if ``run_background_work`` must be called, because entries were
        applied."""
        self.stopped = False
        self.failure: Exception | None = None
        self.installing = False
        """True if a snapshot is being installed."""
        self.removed = False
        """True if this member was removed from its cluster."""
        self._headers = Headers(cluster_id, member_id)
        self._headers.set_term(self.term)

    # ----- methods that components call

    @abstractmethod
    def fail(self, error: Exception) -> None:
        """Stop after a storage failure or a broken invariant."""

    @abstractmethod
    def stop(self) -> None:
        """Reject new requests, and fail pending ones: their outcome is unknown."""

    @abstractmethod
    def pump(self) -> None:
        """Process everything that is pending."""

    # ----- state

    @property
    def name(self) -> str:
        """The member's configured name."""
        return self.settings.name

    @property
    def max_txn_ops(self) -> int:
        """Maximum number of operations in one transaction."""
        return self.settings.max_txn_ops

    @property
    def max_request_bytes(self) -> int:
        """Maximum size of a proposal in bytes."""
        return self.settings.max_request_bytes

    @property
    def quota_bytes(self) -> int:
        """Maximum size of the backend in bytes; 0 or less for no limit."""
        return self.settings.quota_bytes

    @property
    def strict_reconfig_check(self) -> bool:
        """True if membership changes that endanger the quorum are rejected."""
        return self.settings.strict_reconfig_check

    @property
    def multi_member(self) -> bool:
        """True if the consensus plugin supports more than one member."""
        return self.consensus.capabilities.multi_member

    @property
    def is_leader(self) -> bool:
        """True if this member is the leader."""
        return self.role == Role.LEADER

    def is_standalone(self) -> bool:
        """Return whether the settings and the data contain no other member."""
        settings = self.settings
        others = set(settings.initial_cluster) - {settings.name}
        joins = settings.initial_cluster_state == "existing"
        return not others and not joins and len(self.cluster.members()) < 2

    @property
    def cluster_version(self) -> str:
        """The cluster version that the members agreed on; until then, this member's."""
        return self.cluster.version or CLUSTER_VERSION

    def members(self) -> list[rpc_pb2.Member]:
        """Return all members, ordered by id."""
        return self.cluster.api_members()

    def header(self, revision: int = 0) -> bytes:
        """Return a serialized response header; ``revision`` 0 is the current one."""
        return self._headers.with_revision(revision or self.store.revision)

    def header_no_revision(self) -> bytes:
        """Return a serialized response header without a revision, for cluster calls."""
        return self._headers.without_revision()

    def authenticate(self, metadata: Mapping[str, str]) -> AuthInfo | None:
        """Return the user of the token in the metadata; None without a token, or if
        auth is disabled.

        Raises:
            ApiError: INVALID_AUTH_TOKEN.
        """
        return self.auth.authenticate(metadata)

    def stop_error(self) -> ApiError:
        """Return the error for requests to a stopped replica."""
        if self.failure is None:
            return errors.STOPPED
        text = f"revstore: storage failed, restart the member: {self.failure}"
        if isinstance(self.failure, OutdatedError):
            text = f"revstore: {self.failure}"
        return ApiError(errors.Code.UNAVAILABLE, text)

    def status(self) -> ReplicaStatus:
        """Return the state that ``Maintenance.Status`` reports."""
        problems = [] if self.leader else [errors.NO_LEADER.message]
        problems += [
            f"memberID:{alarm.memberID} alarm:{rpc_pb2.AlarmType.Name(alarm.alarm)} "
            for alarm in self.alarms.members()
        ]
        return ReplicaStatus(
            version=ETCD_API_VERSION,
            db_size=self.store.size_bytes,
            db_size_in_use=self.store.size_in_use_bytes,
            leader=self.leader,
            raft_index=self.commit,
            raft_term=self.term,
            raft_applied_index=self.applied,
            errors=tuple(problems),
            is_learner=self.is_learner,
            storage_version=CLUSTER_VERSION,
            quota=self.quota_bytes,
            downgrade_target=self.cluster.downgrade_target(),
        )
