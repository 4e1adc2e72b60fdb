"""Builds a replica's parts, and gives each one what it needs.

No part gets the replica itself. It gets the parts that were built before it, the small
objects of ``member_state``, and single callbacks for what only the replica can do.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from revstore.common import logs
from revstore.common.steps import Job
from revstore.interfaces.consensus import (
    Consensus,
    Message,
)
from revstore.interfaces.wal import Wal
from revstore_member.replica.cluster.corruption import Corruption
from revstore_member.replica.cluster.forks import Forks
from revstore_member.replica.cluster.leadership import Leadership
from revstore_member.replica.cluster.link_ages import LinkAges
from revstore_member.replica.cluster.membership import (
    Membership,
)
from revstore_member.replica.cluster.recoveries import RecoveryRecord
from revstore_member.replica.cluster.removal import Removal
from revstore_member.replica.components import Component, Components, Events
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.rebuild import Rebuild
from revstore_member.replica.damage.rebuild_service import RebuildService
from revstore_member.replica.damage.scrubber import Scrubber
from revstore_member.replica.member_state import (
    ApplyProgress,
    ConsensusView,
    Lifecycle,
    MemberSummary,
)
from revstore_member.replica.mode import Mode
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.scheduler import Scheduler, Step, Task
from revstore_member.replica.serving.forwarding import Forwarding
from revstore_member.replica.serving.leases import Leases
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.serving.slow_requests import SlowRequestLogger
from revstore_member.replica.serving.watch_budget import WatchBudget
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import GuardedShell, Shell
from revstore_member.replica.space.alarm import SpaceAlarm
from revstore_member.replica.space.consent import Consent
from revstore_member.replica.space.defragmentation import Defragmentation
from revstore_member.replica.space.intake import EntryIntake, LimitedInbox
from revstore_member.replica.space.quota import Space
from revstore_member.replica.space.relief import Relief
from revstore_member.replica.space.reserve import Reserve
from revstore_member.replica.space.retention import Retention
from revstore_member.replica.space.shrink_turns import ShrinkTurns
from revstore_member.replica.space.shrinking import Shrinking
from revstore_member.replica.space.volumes import Volumes
from revstore_member.replica.space.waiting_writes import WaitingWrites
from revstore_member.replica.space.warning import SpaceWarning
from revstore_member.replica.storage.applier import Applier
from revstore_member.replica.storage.compaction import Compaction
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.replica.storage.listeners import Listeners
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.replica.storage.snapshots import Snapshots
from revstore_member.replica.storage.stalls import Stalls
from revstore_member.state.apply.alarms import Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.dispatch import StateMachine
from revstore_member.state.apply.entries import decode_log_id
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import (
    OnSnapshot,
)
from revstore_member.state.watch.hub import WatchHub

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer
    from revstore.interfaces.policy import Policy
    from revstore_member.replica.policies.policies import Policies
    from revstore_member.replica.space.when_full import WhenFull

LOG = logs.get(__name__)

QUOTA_ROLES = "revstore-quota/"
"""The start of the names of the roles that store quotas; see ``policies.quota_roles``."""


class Parts(msgspec.Struct, frozen=True):
    """Everything ``open_replica`` recovers or creates for a replica."""

    store: Store
    wal: Wal
    consensus: Consensus
    hub: WatchHub
    lessor: Lessor
    auth: AuthStore
    inbox: Inbox
    mode: Mode
    volumes: Volumes | None
    notes: Files | None
    layers: Layer | None


class Assembly(ABC):
    """The half of ``Replica`` that constructs. Nothing else uses this type."""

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
        self.settings = settings
        self.mode = parts.mode
        self.multi_member = parts.consensus.capabilities.multi_member
        self.has_external_log = parts.consensus.capabilities.external_log
        self.store = parts.store
        self.wal = parts.wal
        self.layers = parts.layers
        """Every file with values must pass through these, as the log and backend do."""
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
        self.components = Components()
        self.events = Events()
        status = parts.consensus.status()
        self.lifecycle = Lifecycle()
        self.view = ConsensusView(status.term, status.commit)
        self.progress = ApplyProgress(status.applied)
        self.member_summary = MemberSummary()
        self.data_mismatch = ""
        """Describes how the data differs from the majority's; "" if it does not."""
        self._message_checks: list[Component] = []
        self.log_appender = LogAppender(self.wal, shell, self.mode)
        self._build_request_queues(request_id_seed)
        self._build_reserve(parts.volumes)
        self._build_storage(self._limit_inbox(parts))
        self._build_space(parts)
        self._build_history_limits()
        self._build_leader_services()
        self._build_applier()
        self._build_checks()
        self.store.backend.damage_found.add(lambda error: shell.wake())
        self.policies: Policies | None = None
        """None until there is a policy or a quota for a prefix."""
        self.auth.role_listed.add(self._on_role_listed)

    def start_policies(self, policies: Mapping[str, Policy]) -> None:
        """Call this once, before the first pump. Raises: PluginError."""
        if policies:
            self._build_policies(policies)
        self._update_quotas()

    def attach(self, component: Component) -> None:
        """Add a component after the others. Do that before the first pump."""
        self.components.append(component)
        # Each message from a peer passes these, and most components admit them all.
        if getattr(component.admits, "__func__", None) is not Component.admits:
            self._message_checks.insert(0, component)

    def make_chore(self, step: Step, *, is_patient: bool = False) -> Task:
        """Return a task that works on the store.

        It ends if the member stops or installs a snapshot. An exception stops the member.
        """

        def run() -> bool | Job[Any] | None:
            if self.lifecycle.stopped or self.lifecycle.installing:
                return False
            try:
                return step()
            except Exception as exc:
                # Otherwise the task would end in silence, with its work undone.
                self.fail(exc)
                return False

        return Task(self.scheduler, run, is_patient=is_patient)

    # ----- the callbacks that ``Replica`` provides

    @abstractmethod
    def pump(self) -> None: ...
    @abstractmethod
    def receive(self, messages: Sequence[Message]) -> None: ...
    @abstractmethod
    def open_snapshot(self, done: OnSnapshot) -> None: ...
    @abstractmethod
    def update_membership(self) -> None: ...
    @abstractmethod
    def fail(self, error: Exception) -> None: ...
    @abstractmethod
    def stop(self) -> None: ...
    @abstractmethod
    def _on_flushed(self) -> None: ...

    # ----- building the parts, each from those before it

    def _build_request_queues(self, request_id_seed: int) -> None:
        self.calls = PeerCalls(
            self.clock,
            self.connectivity.send_call,
            request_id_seed,
            send_request=self.connectivity.send_request,
            admits=self.connectivity.may_call,
            on_storage_error=self.fail,
        )
        self.leadership = Leadership(
            settings=self.settings,
            member_id=self.member_id,
            shell=self.shell,
            consensus=self.consensus,
            view=self.view,
            connectivity=self.connectivity,
            events=self.events,
        )
        self.reads = Reads(
            settings=self.settings,
            member_id=self.member_id,
            shell=self.shell,
            consensus=self.consensus,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            members=self.member_summary,
            is_changing_leader=self.leadership.is_changing_leader,
            seed=request_id_seed,
        )
        self.proposer = Proposer(
            settings=self.settings,
            mode=self.mode,
            shell=self.shell,
            consensus=self.consensus,
            auth=self.auth,
            log_appender=self.log_appender,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            members=self.member_summary,
            is_changing_leader=self.leadership.is_changing_leader,
            seed=request_id_seed,
        )

    def _build_reserve(self, volumes: Volumes | None) -> None:
        self.reserve = Reserve(
            volumes=volumes,
            store=self.store,
            wal=self.wal,
            log_appender=self.log_appender,
            progress=self.progress,
            members=self.member_summary,
            row_growth_bytes=len(self.layers.encode(b"", b"")) if self.layers else 0,
        )
        self.store.flushes.room.use(self.reserve.measure_room_for_moves)
        self.entry_intake = EntryIntake(self.reserve, self.view, self.progress)

    def _limit_inbox(self, parts: Parts) -> Inbox:
        if parts.volumes is None:
            return parts.inbox
        return LimitedInbox(parts.inbox, self.reserve, parts.notes)

    def _build_storage(self, inbox: Inbox) -> None:
        self.snapshots = Snapshots(
            settings=self.settings,
            member_id=self.member_id,
            cluster_id=self.cluster_id,
            shell=self.shell,
            consensus=self.consensus,
            wal=self.wal,
            store=self.store,
            inbox=inbox,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            data_mismatch=lambda: self.data_mismatch,
            links_codec=self.connectivity.snapshot_codec,
            open_reader=self.open_snapshot,
            receive=self.receive,
            pump=self.pump,
            reload_state=self._reload_state,
        )
        self.listeners = Listeners(
            clock=self.clock,
            store=self.store,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            purgeable=self.snapshots.purgeable,
        )
        self.flusher = Flusher(
            settings=self.settings,
            mode=self.mode,
            shell=self.shell,
            scheduler=self.scheduler,
            store=self.store,
            wal=self.wal,
            cluster=self.cluster,
            log_appender=self.log_appender,
            lifecycle=self.lifecycle,
            purgeable=self.listeners.purgeable,
            # A program must not wait for room that only it could free.
            has_room=self.reserve.fits_flush if self.mode.raises_space_alarm else None,
            after_flush=self._on_flushed,
            fail=self.fail,
        )

    def _build_space(self, parts: Parts) -> None:
        self.space = Space(
            settings=self.settings,
            clock=self.clock,
            store=self.store,
            reserve=self.reserve,
        )
        self.space_alarm = SpaceAlarm(
            settings=self.settings,
            mode=self.mode,
            member_id=self.member_id,
            clock=self.clock,
            notes=parts.notes,
            space=self.space,
            alarms=self.alarms,
            events=self.events,
            view=self.view,
            progress=self.progress,
            proposer=self.proposer,
            reads=self.reads,
            is_taking_snapshot=self.snapshots.is_taking_one,
            is_making_room=self._is_making_room,
        )
        self.defragmentation = Defragmentation(
            settings=self.settings,
            shell=self.shell,
            store=self.store,
            space=self.space,
            lifecycle=self.lifecycle,
            flusher=self.flusher,
            fail=self.fail,
        )
        self.consent = Consent(self.settings, self.member_id, self.cluster)
        self.relief = Relief(
            shell=self.shell,
            store=self.store,
            consensus=self.consensus,
            lifecycle=self.lifecycle,
            volumes=parts.volumes,
            reserve=self.reserve,
            space=self.space,
            consent=self.consent,
            alarm=self.space_alarm,
            log_appender=self.log_appender,
            flusher=self.flusher,
            defragmentation=self.defragmentation,
            is_reachable=self.connectivity.is_reachable,
        )
        self.events.write_refused.add(self.relief.merge_compacted_rows)
        turns = ShrinkTurns(
            member_id=self.member_id,
            members=self.member_summary,
            calls=self.calls,
            is_defragmenting=lambda: self.defragmentation.is_running,
        )
        self.shrinking = Shrinking(
            settings=self.settings,
            clock=self.clock,
            store=self.store,
            lifecycle=self.lifecycle,
            space=self.space,
            reserve=self.reserve,
            defragmentation=self.defragmentation,
            turns=turns,
        )
        self.compaction = Compaction(
            settings=self.settings,
            clock=self.clock,
            wall_now=self.wall_now,
            make_chore=self.make_chore,
            store=self.store,
            flusher=self.flusher,
        )

    def _build_history_limits(self) -> None:
        self.retention = Retention(
            settings=self.settings,
            shell=self.shell,
            store=self.store,
            view=self.view,
            proposer=self.proposer,
        )
        self.space_warning = SpaceWarning(
            settings=self.settings,
            mode=self.mode,
            store=self.store,
            space=self.space,
            consent=self.consent,
        )
        self.waiting_writes = WaitingWrites(
            settings=self.settings,
            member_id=self.member_id,
            clock=self.clock,
            space=self.space,
            members=self.member_summary,
            connectivity=self.connectivity,
            calls=self.calls,
        )
        self.when_full = self._make_when_full() if self.consent.is_given else None

    def _make_when_full(self) -> WhenFull:
        # Most starts do not need this module.
        from revstore_member.replica.space.when_full import WhenFull

        return WhenFull(
            shell=self.shell,
            store=self.store,
            space=self.space,
            reserve=self.reserve,
            alarm=self.space_alarm,
            consent=self.consent,
            waiting=self.waiting_writes,
            lifecycle=self.lifecycle,
            view=self.view,
            proposer=self.proposer,
            reads=self.reads,
            flusher=self.flusher,
            defragmentation=self.defragmentation,
            is_stalled=lambda: bool(self.stalls.description),
        )

    def _is_making_room(self) -> bool:
        return self.when_full is not None and self.when_full.is_making_room()

    def _build_leader_services(self) -> None:
        self.leases = Leases(
            shell=self.shell,
            store=self.store,
            lessor=self.lessor,
            events=self.events,
            lifecycle=self.lifecycle,
            view=self.view,
            data_mismatch=lambda: self.data_mismatch,
            proposer=self.proposer,
            reads=self.reads,
            long_reads=self.long_reads,
        )
        removal = Removal(
            settings=self.settings,
            member_id=self.member_id,
            clock=self.clock,
            store=self.store,
            cluster=self.cluster,
            consensus=self.consensus,
            events=self.events,
            lifecycle=self.lifecycle,
            stop=self.stop,
        )
        link_ages = LinkAges(
            settings=self.settings,
            member_id=self.member_id,
            clock=self.clock,
            members=self.member_summary,
            connectivity=self.connectivity,
        )
        self.membership = Membership(
            settings=self.settings,
            member_id=self.member_id,
            shell=self.shell,
            wall_now=self.wall_now,
            cluster=self.cluster,
            consensus=self.consensus,
            lifecycle=self.lifecycle,
            view=self.view,
            connectivity=self.connectivity,
            removal=removal,
            link_ages=link_ages,
            sync_soon=self.flusher.sync_soon,
            on_changed=self.update_membership,
        )
        self.forwarding = Forwarding(
            settings=self.settings,
            shell=self.shell,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            connectivity=self.connectivity,
            calls=self.calls,
            reads=self.reads,
            leases=self.leases,
            membership=self.membership,
        )

    def _build_applier(self) -> None:
        self.machine = StateMachine(
            self.store, self.lessor, self.auth, self.alarms, self.cluster
        )
        self.watches = WatchBudget(
            settings=self.settings,
            mode=self.mode,
            shell=self.shell,
            scheduler=self.scheduler,
            make_chore=self.make_chore,
            store=self.store,
            hub=self.hub,
        )
        self.hub.work_added.add(self.watches.start)
        self.applier = Applier(
            settings=self.settings,
            mode=self.mode,
            shell=self.shell,
            make_chore=self.make_chore,
            store=self.store,
            hub=self.hub,
            lessor=self.lessor,
            machine=self.machine,
            events=self.events,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            pending=self.proposer.pending,
            membership=self.membership,
            long_reads=self.long_reads,
            watches=self.watches,
            flush_priority=self.flusher.priority,
            fail=self.fail,
        )

    def _build_checks(self) -> None:
        self.corruption = Corruption(
            settings=self.settings,
            member_id=self.member_id,
            shell=self.shell,
            store=self.store,
            cluster=self.cluster,
            alarms=self.alarms,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            calls=self.calls,
            proposer=self.proposer,
            reads=self.reads,
            long_reads=self.long_reads,
            fail=self.fail,
        )
        is_forced = self.settings.force_new_cluster and not self.has_external_log
        self.forks = Forks(
            self.cluster, self.progress, self.wal.last_index() if is_forced else 0
        )
        self.rebuild = Rebuild(
            settings=self.settings,
            member_id=self.member_id,
            log_id=self.log_id,
            shell=self.shell,
            store=self.store,
            cluster=self.cluster,
            alarms=self.alarms,
            consensus=self.consensus,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            connectivity=self.connectivity,
            calls=self.calls,
            proposer=self.proposer,
            flusher=self.flusher,
        )
        RebuildService(
            member_id=self.member_id,
            cluster=self.cluster,
            alarms=self.alarms,
            consensus=self.consensus,
            lifecycle=self.lifecycle,
            view=self.view,
            connectivity=self.connectivity,
            data_mismatch=lambda: self.data_mismatch,
            calls=self.calls,
            proposer=self.proposer,
        )
        self.scrubber = Scrubber(
            settings=self.settings,
            clock=self.clock,
            wall_now=self.wall_now,
            make_chore=self.make_chore,
            store=self.store,
            wal=self.wal,
            lifecycle=self.lifecycle,
            progress=self.progress,
        )
        self.stalls = Stalls(
            settings=self.settings,
            store=self.store,
            lessor=self.lessor,
            consensus=self.consensus,
            lifecycle=self.lifecycle,
            view=self.view,
            progress=self.progress,
            data_mismatch=lambda: self.data_mismatch,
            log_appender=self.log_appender,
            flusher=self.flusher,
            applier=self.applier,
            leadership=self.leadership,
        )
        self.slow_requests = SlowRequestLogger(
            self.settings, self.view, self.cluster, self.proposer.pending, self.reads
        )
        self.recovery_record = RecoveryRecord(
            store=self.store,
            cluster=self.cluster,
            view=self.view,
            wall_now=self.wall_now,
            proposer=self.proposer,
            flusher=self.flusher,
        )
        self.attach(self.forks)
        self.attach(self.stalls)
        self.attach(self.corruption)
        self.attach(self.scrubber)
        self.attach(self.recovery_record)

    def _build_policies(self, policies: Mapping[str, Policy]) -> None:
        # Most members never need this package.
        from revstore_member.replica.policies.policies import Policies

        self.policies = Policies(
            policies,
            settings=self.settings,
            shell=self.shell,
            make_chore=self.make_chore,
            store=self.store,
            lifecycle=self.lifecycle,
            reads=self.reads,
            long_reads=self.long_reads,
        )
        self.hub.followers.append(self.policies.follow)
        self.attach(self.policies)

    def _on_role_listed(self, role: str) -> None:
        if role.startswith(QUOTA_ROLES):
            self._update_quotas()

    def _update_quotas(self) -> None:
        roles = [role for role in self.auth.state.roles if role.startswith(QUOTA_ROLES)]
        try:
            if roles and self.policies is None:
                self._build_policies({})
        except (ImportError, OSError) as exc:
            # The role's entry must have the same effect here as on every other member.
            LOG.error("cannot enforce quotas yet", error=f"{exc}")
            self.shell.schedule(self._update_quotas, self.settings.election_timeout_s)
        if self.policies is not None:
            self.policies.set_quotas(roles)

    def _reload_state(self) -> None:
        """Reload all state that is derived from the store. Raises: StorageError."""
        self.hub.resync()
        self.lessor.reload()
        self.auth.reload()
        self.alarms.reload()
        self.cluster.reload()
        if self.policies is not None:
            self.policies.meter.reset()
        self._update_quotas()
