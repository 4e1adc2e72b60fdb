"""The replica state that is shared with its components."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from revstore.common.steps import Job
from revstore.errors import CorruptionError, OutdatedError
from revstore.interfaces.backend import Backend
from revstore.interfaces.consensus import Consensus, Role
from revstore.interfaces.transport import Stream
from revstore.interfaces.wal import Wal
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore.version import CLUSTER_VERSION
from revstore_member.replica.components import Components, Events
from revstore_member.replica.member_state import (
    ApplyProgress,
    ConsensusView,
    Lifecycle,
    MemberSummary,
)
from revstore_member.replica.mode import Mode
from revstore_member.replica.peers.links import Connectivity, Links
from revstore_member.replica.scheduler import Scheduler, Step, Task
from revstore_member.replica.serving.headers import Headers
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import GuardedShell, Shell
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.entries import decode_log_id
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store
from revstore_member.state.watch.hub import WatchHub
from revstore_member.state.watch.stream import WatchStream


class Parts(NamedTuple):
    """Everything ``open_replica`` recovers or creates for a replica."""

    backend: Backend
    store: Store
    wal: Wal
    consensus: Consensus
    hub: WatchHub
    lessor: Lessor
    auth: AuthStore
    inbox: Inbox
    mode: Mode


class ReplicaView(ABC):
    """Shared state. Components receive each other as constructor arguments."""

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
        self.mode = parts.mode
        self.max_txn_ops = settings.max_txn_ops
        self.max_request_bytes = settings.max_request_bytes
        self.quota_bytes = settings.quota_bytes
        self.multi_member = parts.consensus.capabilities.multi_member
        self.has_external_log = parts.consensus.capabilities.external_log
        self.authenticate = parts.auth.authenticate
        self.store = parts.store
        self.wal = parts.wal
        self.consensus = parts.consensus
        self.backend = parts.store.backend
        self.hub = parts.hub
        self.lessor = parts.lessor
        self.auth = parts.auth
        self.alarms = Alarms(parts.store)
        self.cluster = ClusterState(parts.store)
        self.shell: Shell = GuardedShell(shell, self.fail)
        self.clock = shell.clock
        self.scheduler = Scheduler(self.shell)
        self.long_reads = LongReads(self.scheduler)
        self.wall_now = wall_now
        """Returns the Unix time, for new member IDs and for reports."""
        self.member_id = member_id
        self.cluster_id = cluster_id
        metadata = parts.wal.recovery().metadata
        self.log_id = 0 if self.has_external_log else decode_log_id(metadata)
        """See ``rebuild``; 0 if the log has no ID."""
        self.connectivity = Connectivity()
        self.is_reachable = self.connectivity.is_reachable
        self.components = Components()
        self.events = Events()
        self.client_watches: dict[WatchStream, Stream] = {}
        """The open streams of the Watch service."""
        status = parts.consensus.status()
        self.lifecycle = Lifecycle()
        self.stop_error = self.lifecycle.stop_error
        self.view = ConsensusView(status.term, status.commit)
        self.progress = ApplyProgress(status.applied)
        self.member_summary = MemberSummary()
        self.may_be_copy = False
        """True while this member must not call its peers; see ``Replica.hold_links``."""
        self.outvoted = ""
        """Describes how the data differs from a majority's; see ``set_outvoted``."""
        self._headers = Headers(self.cluster_id, self.member_id)
        self._headers.set_term(self.term)
        self.watch_header: Callable[[int], bytes] = self._headers.for_watch
        """Returns a serialized response header. A revision of 0 is omitted."""

    # ----- methods that components call

    def make_chore(self, step: Step, *, is_patient: bool = False) -> Task:
        """Return a task that works on the store.

        It ends if the member stops or installs a snapshot. An exception stops the member.
        """

        def run() -> bool | Job[Any] | None:
            if self.stopped or self.installing:
                return False
            try:
                return step()
            except Exception as exc:
                # Otherwise the task would end in silence, with its work undone.
                self.fail(exc)
                return False

        return Task(self.scheduler, run, is_patient=is_patient)

    def set_outvoted(self, difference: str) -> None:
        """Take the member out of service, or with "", back into it.

        It then serves only what a backup needs, sends and accepts no snapshot, and hands
        over if it leads.
        """
        self.outvoted = difference
        self.events.outvoted_changed.notify()

    @abstractmethod
    def fail(self, error: Exception) -> None:
        """Stop after a storage failure or an invariant violation."""

    @abstractmethod
    def stop(self) -> None:
        """Reject new requests, and fail pending ones: their outcome is unknown."""

    @abstractmethod
    def pump(self) -> None:
        """Process everything that is pending."""

    # ----- state

    @property
    def stopped(self) -> bool:
        """True once the member rejects all requests."""
        return self.lifecycle.stopped

    @property
    def failure(self) -> Exception | None:
        """The error that has stopped the member, if any."""
        return self.lifecycle.failure

    @failure.setter
    def failure(self, error: Exception) -> None:
        self.lifecycle.failure = error

    @property
    def installing(self) -> bool:
        """True while a snapshot is being installed."""
        return self.lifecycle.installing

    @property
    def role(self) -> Role:
        """This member's role in consensus."""
        return self.view.role

    @property
    def is_leader(self) -> bool:
        """True if this member is the leader."""
        return self.view.is_leader

    @property
    def leader(self) -> int:
        """The leader's member ID, or 0 if unknown."""
        return self.view.leader

    @property
    def term(self) -> int:
        """The current term."""
        return self.view.term

    @property
    def commit(self) -> int:
        """The commit index."""
        return self.view.commit

    @property
    def applied(self) -> int:
        """The applied index."""
        return self.progress.applied

    @property
    def apply_sequence(self) -> int:
        """See ``ApplyProgress``."""
        return self.progress.apply_sequence

    @property
    def has_background_work(self) -> bool:
        """See ``ApplyProgress``."""
        return self.progress.has_background_work

    @property
    def member_ids(self) -> list[int]:
        """The members as of the applied index."""
        return self.member_summary.member_ids

    @property
    def is_only_member(self) -> bool:
        """True if the member list has no other member."""
        return self.member_summary.is_only_member

    @property
    def is_learner(self) -> bool:
        """True if this member does not vote."""
        return self.member_summary.is_learner

    @property
    def links(self) -> Links | None:
        """None unless the member is connected to peers; see ``connect``."""
        return self.connectivity.links

    @property
    def damage(self) -> CorruptionError | OutdatedError | None:
        """The damage that has stopped this member, if any."""
        failure = self.failure
        return failure if isinstance(failure, CorruptionError | OutdatedError) else None

    def is_standalone(self) -> bool:
        """Return whether this member has no peers, either configured or stored."""
        settings = self.settings
        others = set(settings.initial_cluster) - {settings.name}
        is_joining = settings.initial_cluster_state == "existing"
        return not others and not is_joining and len(self.cluster.members()) < 2

    @property
    def cluster_version(self) -> str:
        """The agreed cluster version, defaulting to this member's version."""
        return self.cluster.version or CLUSTER_VERSION

    def members(self) -> list[rpc_pb2.Member]:
        """Return all members, ordered by ID."""
        return self.cluster.api_members()

    def voter_ids(self) -> set[int]:
        """Return the IDs of the members that are no learners."""
        return {member.ID for member in self.members() if not member.isLearner}

    def header(self, revision: int = 0) -> bytes:
        """Return a serialized response header, by default for the current revision."""
        return self._headers.with_revision(revision or self.store.revision)

    def responses(self, results: Sequence[ApplyResult]) -> list[bytes]:
        """Return each result's body, preceded by its header."""
        return self._headers.responses(results, self.store.revision)

    def header_no_revision(self) -> bytes:
        """Return a serialized response header without a revision, for cluster calls."""
        return self._headers.without_revision()

    def request_deadline(self) -> float:
        """Return the deadline for a request that starts now."""
        return self.clock.now() + self.settings.request_timeout_s
