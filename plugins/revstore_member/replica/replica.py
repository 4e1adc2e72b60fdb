"""A cluster member. It does no I/O of its own.

``propose`` queues a request. ``pump`` passes the queue to consensus and appends the
resulting entries to the write-ahead log. When they are durable, consensus commits them,
and ``pump`` applies them and returns the results.

Invariants:

1. A result is returned only after its entry has been applied, an entry is applied only
   after it has been committed, and it is committed only once a quorum has synced it.
2. Messages marked "after persist" are sent only when their batch is durable.
3. Everything runs on the shell's loop. The one exception is the log's ``on_durable``
   callback, which records a sequence number and wakes the loop.
4. After a storage failure or an error during apply, the replica stops: the on-disk
   state is unknown, or an entry is only partly applied. The entry is reapplied in full
   after a restart. It also stops once any read, on any thread, has found damage.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from revstore import errors
from revstore.common import logs
from revstore.common.alarm_names import alarm_name
from revstore.errors import (
    ApiError,
    CorruptionError,
    InvariantViolation,
    OutdatedError,
    RevstoreError,
    StorageError,
)
from revstore.interfaces.consensus import (
    Message,
    MessageType,
    Persist,
    ProposalDropped,
    Ready,
    Role,
    Snapshot,
)
from revstore.interfaces.transport import Stream
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore.version import CLUSTER_VERSION, ETCD_API_VERSION
from revstore_member.replica.assembly import Assembly, Parts
from revstore_member.replica.cluster.membership import (
    MEMBERSHIP_IS_AUTOMATIC,
)
from revstore_member.replica.damage.log_ids import has_lost_log
from revstore_member.replica.damage.rebuild import VOTE_TYPES
from revstore_member.replica.peers.links import Links
from revstore_member.replica.serving.headers import Headers
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.requests import (
    MemberChange,
    OnFinished,
    OnSnapshot,
    ReplicaStatus,
)
from revstore_member.state.watch.stream import WatchStream

LOG = logs.get(__name__)


class Replica(Assembly):
    """Drives consensus and a member's parts, which ``Assembly`` has built."""

    def __init__(
        self,
        settings: MemberSettings,
        parts: Parts,
        shell: Shell,
        member_id: int,
        cluster_id: int,
        request_id_seed: int,
        wall_now: Callable[[], float],
    ) -> None:
        super().__init__(
            settings, parts, shell, member_id, cluster_id, request_id_seed, wall_now
        )
        self.max_txn_ops = settings.max_txn_ops
        self.max_request_bytes = settings.max_request_bytes
        self.quota_bytes = settings.quota_bytes
        self.client_watches: dict[WatchStream, Stream] = {}
        """The open streams of the Watch service."""
        self.may_be_copy = False
        """True while this member must not call its peers; see ``hold_links``."""
        self._headers = Headers(self.cluster_id, self.member_id)
        self._headers.set_term(self.view.term)
        self.watch_header: Callable[[int], bytes] = self._headers.for_watch
        """Returns a serialized response header. A revision of 0 is omitted."""
        self._unsent: deque[tuple[int, tuple[Message, ...]]] = deque()
        """Messages held back until their batch is durable, by sequence number."""
        self._reported_sequence = 0
        self._deferred: list[Persist] = []
        """Batches to append once the in-progress snapshot install finishes."""
        self._idle_callbacks: list[Callable[[], None]] = []
        self._pumping = False
        self._bind_entry_points()
        self.update_membership()

    def _bind_entry_points(self) -> None:
        """Bind the API layer's entry points directly, to avoid wrapper overhead."""
        self.authenticate = self.auth.authenticate
        self.propose = self.proposer.propose
        self.propose_group = self.proposer.propose_group
        self.read = self.reads.read
        gate = self.space if self.when_full is None else self.waiting_writes
        self.has_space = gate.has_space
        self.reject_over_quota = self.space_alarm.reject
        self.defragment = self.defragmentation.defragment
        self.forward_to_leader = self.forwarding.forward
        self.transfer_leader = self.membership.transfer
        self.is_changing_leader = self.leadership.is_changing_leader
        self.is_reachable = self.connectivity.is_reachable
        self.stop_error = self.lifecycle.stop_error
        self.schedule = self.shell.schedule
        self.run_in_thread = self.shell.run_in_thread

    # ----- links

    def connect(self, links: Links) -> None:
        """Begin to use these links to the other members."""
        assert self.connectivity.links is None
        self.connectivity.links = links
        if links.speaks_etcd:
            self.cluster.limit_learners(self.settings.max_learners)
        links.update_links()

    def disconnect(self) -> None:
        """Stop using the links, which are about to close."""
        self.connectivity.links = None

    def hold_links(self) -> None:
        """Listen for peers, but call none. Call this before ``connect``.

        A member on a copy of another's data would displace the original's connections.
        """
        self.may_be_copy = True

    def release_links(self) -> None:
        """Begin to call the peers."""
        if self.may_be_copy:
            self.may_be_copy = False
            self.update_membership()

    # ----- state
    # A path that runs for every request reads ``lifecycle``, ``view``, ``progress`` and
    # ``member_summary`` directly, because a property costs a call.

    @property
    def stopped(self) -> bool:
        """True once the member rejects all requests."""
        return self.lifecycle.stopped

    @property
    def failure(self) -> Exception | None:
        """The error that has stopped the member, if any."""
        return self.lifecycle.failure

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
    def removed(self) -> bool:
        """True if this member was removed from its cluster, or a peer says so."""
        return self.membership.removal.is_removed

    @property
    def stall(self) -> str:
        """Describes the storage work that makes no progress, if any."""
        return self.stalls.description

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

    def status(self) -> ReplicaStatus:
        """Return the state that ``Maintenance.Status`` reports."""
        problems = [] if self.leader else [errors.NO_LEADER.message]
        problems += [f"revstore: {self.stall}"] if self.stall else []
        problems += [f"revstore: {self.data_mismatch}"] if self.data_mismatch else []
        problems += [
            f"memberID:{alarm.memberID} alarm:{alarm_name(alarm.alarm)} "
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

    # ----- requests

    def change_members(self, change: MemberChange, done: OnFinished) -> None:
        """Propose a membership change; requires ``multi_member``."""
        if self.lifecycle.stopped:
            done(self.lifecycle.stop_error())
        elif self.has_external_log:
            done(MEMBERSHIP_IS_AUTOMATIC)
        elif self.view.is_leader or self.connectivity.links is None:
            self.membership.change(change, done)
        else:
            self.forwarding.change_members(change, done)

    def receive(self, messages: Sequence[Message]) -> None:
        """Process messages from other members, in order."""
        if self.lifecycle.stopped:
            return
        self.reads.check_clock()  # A message may be a follower's read.
        for message in messages:
            try:
                if self._is_admitted(message):
                    self.consensus.step(message)
            except ProposalDropped:
                if not self.proposer.postpone(message):
                    LOG.debug("dropped a forwarded proposal", sender=message.sender)
            except (StorageError, InvariantViolation) as exc:
                self.fail(exc)
                return
        self.shell.request_pump()

    def _is_admitted(self, message: Message) -> bool:
        """Return whether consensus may see a message. Raises: StorageError."""
        for component in self._message_checks:
            if not component.admits(message):
                return False
        if message.type is MessageType.SNAP and not self.snapshots.is_expected(message):
            LOG.warn("ignored an inline snapshot", sender=f"{message.sender:x}")
            return False
        if self.reserve.is_short and not self.entry_intake.admits(message):
            return False
        if self.rebuild.active and not self.rebuild.admits(message):
            return False
        # A member that has lost its log may have voted in this term before.
        return not (message.type in VOTE_TYPES and has_lost_log(self.cluster, message))

    def receive_call(self, sender: int, payload: bytes) -> None:
        """Process a request from another member, or a response to one of ours."""
        if not self.lifecycle.stopped:
            self.calls.receive(sender, payload)

    def open_snapshot(self, done: OnSnapshot) -> None:
        """Open a read view of everything applied so far; ``done`` must close it."""
        self.flusher.open_snapshot(done)

    def reclaim_space(self, done: OnFinished) -> None:
        """Call ``done`` once the quota reflects all finished compactions."""
        self.defragmentation.reclaim(self.compaction.removed, done)

    # ----- consensus

    def pump(self, *, background: bool = True, propose: bool = True) -> None:
        """Process everything that is pending. Called by the shell, on the loop.

        With ``background=False`` the shell calls ``run_background_work`` itself, after
        it has sent the responses. With ``propose=False`` queued proposals stay in the
        queue.
        """
        if self._pumping or self.lifecycle.stopped:
            return
        self._pumping = True
        try:
            if (damage := self.store.backend.damage) is not None:
                self.fail(damage)
                return
            if self.progress.has_background_work:
                self._after_apply()
            self._pump(propose)
            if background and self.progress.has_background_work:
                self._after_apply()
        except Exception as exc:
            # An entry may be partly processed, and continuing could skip the rest.
            self.fail(exc)
        finally:
            self._pumping = False

    def run_background_work(self) -> None:
        """Start follow-up work for applied entries, unless ``pump`` already has."""
        if self.progress.has_background_work and not self.lifecycle.stopped:
            try:
                self._after_apply()
            except Exception as exc:
                self.fail(exc)

    def _after_apply(self) -> None:
        self.applier.begin_background_work()
        self.listeners.deliver()
        self.consensus.applied(self.progress.applied)
        self.proposer.backlog.retry(self.consensus.step)
        if self.proposer.backlog.since is not None:
            self.shell.request_pump()
        self._start_due_work()

    def _start_due_work(self) -> None:
        if not self.lifecycle.installing:
            self.flusher.start_if_due()
            self.compaction.start_if_pending()

    def _on_flushed(self) -> None:
        self.space.measure()
        self.relief.end_growing_views()
        self._start_due_work()
        self.pump()

    def _pump(self, propose: bool) -> None:
        consensus = self.consensus
        while True:
            if self.log_appender.durable_changed:
                self._report_durable()
            if propose and self.proposer.queue:
                self.proposer.flush()
            if self.reads.queue:
                self.reads.confirm(self.clock.now() + self.settings.request_timeout_s)
            if not consensus.has_ready():
                break
            self._handle(consensus.ready())
        # The store is suspended while a snapshot is being installed.
        if self.applier and not self.lifecycle.installing:
            self.applier.run()
        if not self.lifecycle.installing:
            self.reads.serve(self.progress.applied)
        if self._idle_callbacks and not self.busy():
            self._notify_idle()

    def _report_durable(self) -> None:
        durable = self.log_appender.durable()
        if durable > self._reported_sequence:
            self._reported_sequence = durable
            self.consensus.persisted(durable)
            # Votes and acknowledgements are promises, so they must wait for the sync.
            while self._unsent and self._unsent[0][0] <= durable:
                self._send(self._unsent.popleft()[1])

    def _handle(self, ready: Ready) -> None:
        if ready.role is not None:
            self._on_role_changed(ready)
        # These promise nothing, so followers can sync at the same time as the leader.
        if ready.messages:
            self._send(ready.messages)
        persist = ready.persist
        if persist is not None:
            if ready.messages_after_persist:
                self._unsent.append((persist.sequence, ready.messages_after_persist))
            if persist.hard_state is not None:
                self._set_term(persist.hard_state.term)
            self._persist(persist)
        elif ready.messages_after_persist:
            self._send(ready.messages_after_persist)
        for state in ready.read_states:
            self.reads.on_confirmed(state)
        for context in ready.dropped_reads:
            self.reads.on_dropped(context)
        if ready.committed:
            self.applier.entries.extend(ready.committed)
            self.listeners.on_committed(ready.committed)
            self.view.commit = ready.committed[-1].index

    def _send(self, messages: Sequence[Message]) -> None:
        if self.stalls.is_muted:
            messages = self.stalls.unmuted(messages)
        if self.connectivity.links is not None:
            self.connectivity.links.send(messages)

    def _append(self, persist: Persist) -> None:
        # A lease's next renewal is a request too, and must not wait for the disk.
        is_sole_request = (
            self.member_summary.is_only_member
            and not self.proposer.queue
            and not len(self.lessor)
        )
        self.log_appender.add(persist, is_sole_request=is_sole_request)

    def _persist(self, persist: Persist) -> None:
        if self.lifecycle.installing:
            # The batch follows the snapshot in the log, or contains a newer snapshot.
            self._deferred.append(persist)
        elif persist.snapshot is not None:
            self._install(persist, persist.snapshot)
        else:
            self._append(persist)
            # A lone entry leaves the loop nothing else to do until it is durable.
            if len(persist.entries) == 1 and not self.log_appender.idle:
                self.applier.fetch_early(persist.entries[0])

    def _install(self, persist: Persist, snapshot: Snapshot) -> None:
        """Replace the state with a snapshot.

        The worker thread installs it after any in-progress flush finishes. Meanwhile,
        the member continues to exchange messages with its peers.
        """
        self.lifecycle.installing = True
        # The snapshot contains the effects of these entries, but not their results.
        self.applier.drop(errors.TIMEOUT)
        self.hub.sweep.abandon()
        self.store.suspend()

        def on_installed(error: Exception | None) -> None:
            if self.lifecycle.stopped:
                return
            try:
                if error is not None:
                    raise error
                self.snapshots.adopt(snapshot)
                self.update_membership()
                self.lifecycle.installing = False
                self.applier.on_installed(snapshot.meta.index)
                self.view.commit = max(self.view.commit, self.progress.applied)
                self._append(persist)
                deferred, self._deferred = self._deferred, []
                for batch in deferred:
                    self._persist(batch)
                self.flusher.on_installed()
                self.space.measure()
                self.watches.start()
                self._start_due_work()
            except Exception as exc:
                self.fail(exc)
                return
            self.shell.request_pump()

        self.snapshots.install(snapshot, on_installed)

    def _set_term(self, term: int) -> None:
        if term != self.view.term:
            self.view.term = term
            self._headers.set_term(term)

    def _on_role_changed(self, ready: Ready) -> None:
        assert ready.role is not None
        was_leader = self.view.is_leader
        self.view.role = ready.role
        self.view.is_leader = ready.role == Role.LEADER
        self.view.leader = ready.leader or 0
        self._set_term(self.consensus.status().term)
        # A leader that waits for its external log may resume its term, and its leases.
        may_resume = self.has_external_log and self.view.role is Role.CANDIDATE
        kept_leases = was_leader or self.lessor.is_primary
        if kept_leases and not self.view.is_leader and not may_resume:
            self.leases.on_deposed()
        self.leadership.on_leader_changed()
        self.membership.on_leader_changed(self.view.leader)
        self.forwarding.on_leader_changed()
        self.recovery_record.propose_if_due()
        self.proposer.backlog.retry(self.consensus.step)
        LOG.info(
            "role changed",
            role=str(self.view.role),
            leader=f"{self.view.leader:x}",
            term=self.view.term,
        )

    # ----- timers and shutdown

    def tick(self) -> None:
        """Advance timers by one heartbeat. Called by the shell, on the loop."""
        if self.lifecycle.stopped:
            return
        try:
            self._tick(self.clock.now())
        except Exception as exc:
            # Stop rather than keep running without heartbeats or timeouts.
            self.fail(exc)
        self.pump()

    def _tick(self, now: float) -> None:
        self.reads.before_tick(now)
        self.log_appender.tick()
        for component in self.components:
            component.before_tick(now)
        self.rebuild.tick()
        if not self.rebuild.active:  # Without ticks, consensus never campaigns.
            if not any(component.skips_tick() for component in self.components):
                self.consensus.tick()
            self.leadership.tick(now)
        self.proposer.backlog.retry(self.consensus.step)
        self.proposer.pending.expire(now, self._timeout_error)
        self.reads.expire(now)
        self.membership.expire(now)
        self.calls.expire(now)
        self.forwarding.tick(now)
        for component in self.components:
            component.tick(now)
        self.space.tick(now)
        self.relief.tick(now)
        if not self.lifecycle.installing:
            if self.when_full is not None:
                self.when_full.tick()
            self.space_warning.tick(now)
        self.space_alarm.tick(now)
        self.shrinking.tick(now)
        self._start_due_work()
        self.leases.tick()
        self.retention.tick(now)
        progress_at = self.hub.next_deadline()
        if progress_at is not None and progress_at <= now:
            self.hub.tick()
        self.slow_requests.tick(now)
        self.listeners.tick()

    def _timeout_error(self, deadline: float) -> ApiError:
        return self.leadership.timeout_error(deadline - self.settings.request_timeout_s)

    def update_membership(self) -> None:
        """Update the state that depends on the applied membership."""
        cluster = self.cluster
        self.member_summary.is_learner = self.member_id in cluster.learners()
        self.member_summary.member_ids = [member.ID for member in cluster.members()]
        self.member_summary.is_only_member = len(self.member_summary.member_ids) < 2
        self.flusher.stagger(self.member_id, self.member_summary.member_ids)
        if self.connectivity.links is not None:
            self.connectivity.links.update_links()
        self.events.members_changed.notify()

    def set_data_mismatch(self, difference: str) -> None:
        """Take the member out of service, or with "", back into it.

        It then serves only what a backup needs, sends and accepts no snapshot, and hands
        over if it leads.
        """
        self.data_mismatch = difference
        self.events.data_mismatch_changed.notify()

    def fail(self, error: Exception) -> None:
        """Stop after a storage failure or an invariant violation (invariant 4)."""
        if self.lifecycle.failure is None:
            self.lifecycle.failure = error
            self.events.failed.notify()
            bug = None if isinstance(error, RevstoreError | OSError) else error
            LOG.error("stopped after a failure", error=f"{error}", exc_info=bug)
        self.stop()

    def record_damage(self, error: CorruptionError) -> None:
        """Make damage that closing has found the ``failure``, unless that is damage."""
        self.lifecycle.failure = self.damage or error

    def stop(self) -> None:
        """Reject new requests, and fail pending ones: their outcome is unknown."""
        if self.lifecycle.stopped:
            return
        self.lifecycle.stopped = True
        self.scheduler.stop_offloading()
        error = self.lifecycle.stop_error()
        self.waiting_writes.fail_all(error)
        self.proposer.fail_queue(error)
        if self.lifecycle.failure is None:
            try:
                self.applier.drop(error)
            except StorageError as exc:
                self.lifecycle.failure = exc
        self.applier.fail_deferred(error)
        self.proposer.pending.fail_all(error)
        self.reads.fail_all(error)
        self.membership.fail_all(error)
        self.forwarding.fail_all(error)
        self.calls.fail_all(error)
        for component in self.components:
            component.on_stopped()
        self._notify_idle()

    def when_idle(self, done: Callable[[], None]) -> None:
        """Call ``done()`` once no request is pending, or the replica has stopped."""
        self._idle_callbacks.append(done)
        if self.lifecycle.stopped:
            self._notify_idle()

    def _notify_idle(self) -> None:
        waiting, self._idle_callbacks = self._idle_callbacks, []
        for done in waiting:
            done()

    @property
    def queued_proposals(self) -> int:
        """Number of proposals queued for the next ``pump``."""
        return len(self.proposer.queued_data)

    @property
    def pending_proposals(self) -> int:
        """Number of proposals awaiting a result, including queued ones."""
        return len(self.proposer.queued_data) + len(self.proposer.pending)

    def busy(self) -> bool:
        """Return whether requests are pending."""
        is_applying = bool(self.applier or self.applier.deferred)
        is_checking = self.policies is not None and self.policies.is_busy
        is_waiting = is_checking or self.waiting_writes
        return bool(self.pending_proposals or is_applying or is_waiting)
