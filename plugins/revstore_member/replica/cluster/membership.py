"""Membership changes and leadership transfers.

Invariants:

1. A change is validated before it is proposed, and again when it is applied, because
   another change may have been committed in between. An invalid change has no effect.
2. When strict checking is on, a voter is added or removed only if the active members
   would still form a quorum (etcd, "strict reconfiguration check").
3. An applied change is synced promptly, because a member that lost it would campaign
   under the old configuration. See ``removal`` for when a removed member stops.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, ConfigError, UsageError
from revstore.interfaces.consensus import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    Consensus,
    ProposalDropped,
    Status,
)
from revstore.proto import membership_pb2
from revstore.types import Entry
from revstore_member.replica.cluster import ids
from revstore_member.replica.cluster.link_ages import LinkAges
from revstore_member.replica.cluster.removal import Removal
from revstore_member.replica.member_state import ConsensusView, Lifecycle
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.apply.cluster import (
    NO_CHANGE,
    ClusterState,
    decode_conf_change,
    member_context,
    promotion_context,
)
from revstore_member.state.requests import MemberChange, MemberChangeKind, OnFinished
from revstore_member.state.snapshot.format import require_arrow

LOG = logs.get(__name__)

LEARNER_READY_RATIO = 0.9
"""Fraction of the leader's log that a learner needs before it can be promoted."""
MEMBERSHIP_IS_AUTOMATIC = ApiError(
    errors.Code.FAILED_PRECONDITION,
    "revstore: with an external log, the member list maintains itself; start a member "
    "to add it, and stop it to remove it",
)

_LOG_MESSAGES = {
    ConfChangeType.ADD_NODE: "added member",
    ConfChangeType.ADD_LEARNER_NODE: "added member",
    ConfChangeType.REMOVE_NODE: "removed member",
    ConfChangeType.UPDATE_NODE: "updated member",
}
"""These messages match etcd's."""


_CHANGE_TYPES = {
    MemberChangeKind.ADD: ConfChangeType.ADD_NODE,
    MemberChangeKind.REMOVE: ConfChangeType.REMOVE_NODE,
    MemberChangeKind.UPDATE: ConfChangeType.UPDATE_NODE,
    MemberChangeKind.PROMOTE: ConfChangeType.ADD_NODE,
}


class _PendingRequest(msgspec.Struct, frozen=True):
    goal: ConfChange | int
    """The change to be applied, or the member that should become leader."""
    done: OnFinished
    deadline: float
    timeout_error: ApiError


class Membership:
    """Proposes and applies membership changes."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        shell: Shell,
        wall_now: Callable[[], float],
        cluster: ClusterState,
        consensus: Consensus,
        lifecycle: Lifecycle,
        view: ConsensusView,
        connectivity: Connectivity,
        removal: Removal,
        link_ages: LinkAges,
        sync_soon: Callable[[], None],
        on_changed: Callable[[], None],
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._shell = shell
        self._clock = shell.clock
        self._wall_now = wall_now
        self._cluster = cluster
        self._consensus = consensus
        self._lifecycle = lifecycle
        self._view = view
        self._connectivity = connectivity
        self._link_ages = link_ages
        self._sync_soon = sync_soon
        self._on_changed = on_changed
        self.removal = removal
        self._pending: list[_PendingRequest] = []

    # ----- proposing

    def change(self, request: MemberChange, done: OnFinished) -> None:
        """Propose a change; ``done`` is called when it is applied or rejected."""
        try:
            if request.kind == MemberChangeKind.ADD:
                require_arrow()
            if request.is_learner and not self._supports("learner"):
                raise UsageError(self._unsupported("learners"))
            change = self._build_change(request)
            error = self._cluster.check_change(change) or self._check(request)
            if error is not None:
                done(error)
                return
            self._consensus.propose_conf_change(change)
        except ProposalDropped:
            done(errors.PROPOSAL_DROPPED if self._view.leader else errors.NO_LEADER)
        except (ConfigError, UsageError) as exc:
            done(ApiError(errors.Code.FAILED_PRECONDITION, f"revstore: {exc}"))
        else:
            self._wait_for(change, done, errors.TIMEOUT)

    def _supports(self, capability: str) -> bool:
        """Single-member plugins explain their limits themselves, so they pass."""
        capabilities = self._consensus.capabilities
        return not capabilities.multi_member or getattr(capabilities, capability)

    def _unsupported(self, feature: str) -> str:
        name = self._settings.consensus.name
        return f"consensus {name!r} does not support {feature}"

    def _build_change(self, request: MemberChange) -> ConfChange:
        member_id = request.member_id
        learner = request.is_learner
        if request.kind == MemberChangeKind.ADD:
            now = int(self._wall_now())
            token = self._settings.cluster_token
            member_id = ids.member_id(request.peer_urls, token, now)
        kind = _CHANGE_TYPES[request.kind]
        if kind == ConfChangeType.ADD_NODE and learner:
            kind = ConfChangeType.ADD_LEARNER_NODE
        context = b""
        if request.kind == MemberChangeKind.PROMOTE:
            context = promotion_context(member_id)
        if request.peer_urls:
            urls = membership_pb2.RaftAttributes(
                peer_urls=sorted(request.peer_urls), is_learner=learner
            )
            member = membership_pb2.Member(ID=member_id, raft_attributes=urls)
            context = member_context(member)
        return ConfChange((ConfChangeSingle(kind, member_id),), context=context)

    def _check(self, request: MemberChange) -> ApiError | None:
        """Return an error if a change violates invariant 2 or the learner rules."""
        members = self._cluster.members()
        voters = [member for member in members if not member.raft_attributes.is_learner]
        at_limit = len(members) - len(voters) >= self._settings.max_learners
        if request.kind == MemberChangeKind.ADD and request.is_learner and at_limit:
            return errors.TOO_MANY_LEARNERS
        status = self._consensus.status()
        if self._view.is_leader:
            active = {row.id for row in status.progress if row.recent_active}
        else:
            # With etcd's peer protocol, followers validate changes too, but they only
            # know which links are open.
            active = {
                member.ID
                for member in voters
                if self._connectivity.is_reachable(member.ID)
            }
        active -= self._catching_up(status) - {request.member_id}
        active.add(self._member_id)
        if request.kind == MemberChangeKind.PROMOTE and self._view.is_leader:
            rows = {row.id: row.match for row in status.progress}
            if rows.get(request.member_id, 0) < LEARNER_READY_RATIO * status.last_index:
                return errors.LEARNER_NOT_READY
        if not self._settings.strict_reconfig_check:
            return None
        started = {member.ID for member in voters if member.member_attributes.name}
        voter_ids = {member.ID for member in voters}
        connected = active & voter_ids
        steady = self._link_ages.steady(connected)
        return quorum_error(request, voter_ids, started, connected, steady)

    def _catching_up(self, status: Status) -> set[int]:
        """Return the members that follow this leader, but may be unable to vote.

        If a change made one of them necessary, no leader could ever be elected again.
        """
        new_logs = {
            member.ID
            for member in self._cluster.members()
            if ids.is_replacement(member.member_attributes.log_id)
        }
        needed = LEARNER_READY_RATIO * status.last_index
        return new_logs & {row.id for row in status.progress if row.match < needed}

    # ----- applying

    def apply(self, entry: Entry) -> None:
        """Apply a committed membership change (invariant 1)."""
        change = decode_conf_change(entry)
        error = self._cluster.check_change(change)
        conf = self._consensus.apply_conf_change(change if error is None else NO_CHANGE)
        if error is None:
            self._cluster.apply_change(change)
            for single in change.changes:
                message = _LOG_MESSAGES[single.type]
                LOG.info(message, member=f"{single.node_id:x}", voters=len(conf.voters))
        if self._consensus.capabilities.external_log:
            self._cluster.forget_removed()
        self._cluster.set_conf_state(conf)
        self.removal.on_change_applied(entry.index)
        self._sync_soon()
        self._on_changed()
        for pending in self._pending:
            if pending.goal == change:
                self._pending.remove(pending)
                pending.done(error)
                break
        # During joint consensus, decisions still need a quorum of the old voters, so a
        # removed member must keep running until that phase is over.
        is_outgoing_voter = self._member_id in conf.voters_outgoing
        if self._cluster.is_removed(self._member_id) and not is_outgoing_voter:
            self.removal.on_removed()

    # ----- leadership

    def transfer(self, target: int, done: OnFinished) -> None:
        """Transfer leadership; ``done`` is called once the target is the leader."""
        if self._lifecycle.stopped or not self._view.is_leader:
            done(
                self._lifecycle.stop_error()
                if self._lifecycle.stopped
                else errors.NOT_LEADER
            )
            return
        if not self._supports("transfer_leader"):
            text = f"revstore: {self._unsupported('leadership transfer')}"
            done(ApiError(errors.Code.FAILED_PRECONDITION, text))
            return
        try:
            self._consensus.transfer_leader(target)
        except UsageError:
            done(errors.BAD_LEADER_TRANSFEREE)
        else:
            self._wait_for(target, done, errors.TIMEOUT_LEADER_TRANSFER)

    def on_leader_changed(self, leader: int) -> None:
        """Complete any transfers to the new leader."""
        for request in [item for item in self._pending if item.goal == leader]:
            self._pending.remove(request)
            request.done(None)

    # ----- timers and shutdown

    def _wait_for(
        self, goal: ConfChange | int, done: OnFinished, timeout_error: ApiError
    ) -> None:
        deadline = self._clock.now() + self._settings.request_timeout_s
        self._pending.append(_PendingRequest(goal, done, deadline, timeout_error))
        self._shell.request_pump()

    def expire(self, now: float) -> None:
        """Fail requests that have timed out."""
        self.removal.tick(now)
        self._link_ages.sample(now)
        while self._pending and self._pending[0].deadline <= now:
            request = self._pending.pop(0)
            request.done(request.timeout_error)

    def fail_all(self, error: ApiError) -> None:
        """Fail all requests; their outcome is unknown."""
        while self._pending:
            self._pending.pop(0).done(error)


def quorum_error(
    request: MemberChange,
    voters: set[int],
    started: set[int],
    connected: set[int],
    steady: set[int] | None = None,
) -> ApiError | None:
    """Return an error if a change could leave the cluster without a quorum.

    This mirrors mayAddMember and mayRemoveMember in etcd 3.7. ``steady`` are the members
    that have been connected for a while; by default, all that are connected.
    """
    steady = connected if steady is None else steady
    member = request.member_id
    if request.kind == MemberChangeKind.ADD:
        if len(voters) == 1:
            # This must be allowed so that a single-member cluster can grow, even though
            # it will have no quorum until the second member starts.
            return None
        # The new member counts as down until it has started.
        quorum = (len(voters) + 1) // 2 + 1
        if not request.is_learner and len(started) < quorum:
            return errors.MEMBER_NOT_ENOUGH_STARTED
        return errors.UNHEALTHY if len(steady) < quorum else None
    if request.kind == MemberChangeKind.REMOVE and member in voters:
        quorum = (len(voters) - 1) // 2 + 1
        if len(started - {member}) < quorum:
            return errors.MEMBER_NOT_ENOUGH_STARTED
        if member in connected and len(steady - {member}) < quorum:
            return errors.UNHEALTHY
    if request.kind == MemberChangeKind.PROMOTE:
        quorum = (len(voters) + 1) // 2 + 1
        if len(connected | {member}) < quorum:
            return errors.MEMBER_NOT_ENOUGH_STARTED
    return None
