"""Handles a peer's ``--force-new-cluster``, on a member that it has removed.

A start with that flag is a *recovery*: the peer, now the *survivor*, removes all other
members and continues alone under the same cluster ID. The removal is only in the
survivor's log, so this member must find out by asking. It requests its peers' status
before it serves, and again whenever a peer *rejects* it, that is, refuses its
connection as that of a removed member.

The danger is a *split*, in which both sides take writes. If a peer reports a recovery
that removed this member, ``decide`` gives one of two answers:

- The removed members had no quorum at the time, so the survivor has replaced their
  cluster. This member stops, even if they have a quorum again. With
  ``--auto-membership``, it joins the survivor, unless its log is ahead of the log that
  the survivor began with.
- They had a quorum, and have served clients all along. The split exists already, and
  stopping would cause an outage. This member keeps serving, and logs an error.

Rejections normally stop a member too (``Removal``), so during a split they must be
ignored. This member ignores those of two kinds of peers:

1. A survivor, and the members that have joined it (``_handle_survivor``).
2. A peer that may be a survivor, but cannot say so: it does not respond, or has no
   record of its recovery. A read must first show that our own cluster has not removed
   us (``_verify_rejection``).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from math import inf
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.errors import ApiError, DivergedError
from revstore.interfaces.recoveries import (
    Findings,
    ForcedRecovery,
    Recoveries,
    Verdict,
    decide,
    log_end,
)
from revstore_features.integrity.identity.record_sync import sync_records
from revstore_member.replica.peers.identity_status import IdentityStatus
from revstore_member.replica.peers.peer_status import (
    PeerStatus,
    ask_for_status,
    peer_urls,
)
from revstore_member.replica.replica import Replica

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

LOG = logs.get(__name__)

ASK_TIMEOUTS = 2
"""Election timeouts between status requests, for as long as the cluster is split."""
REMINDER_S = 60.0
"""Interval at which a split is logged again."""


class PeerKind(Enum):
    """A responding peer's relation to this member. The first that fits applies."""

    SURVIVOR = auto()
    """It reports a recovery that removed us."""
    MEMBER = auto()
    """Its member list includes us."""
    SUSPECT = auto()
    """Its member list omits us, although this process has been connected to it."""
    FORMER_MEMBER = auto()
    """Its member list omits us, and this process has never been connected to it."""


def classify_peer(peer: PeerStatus, member_id: int, *, was_connected: bool) -> PeerKind:
    """Classify a peer. ``was_connected`` refers to the lifetime of this process."""
    if peer.find_recovery_without(member_id) is not None:
        return PeerKind.SURVIVOR
    if peer.lists(member_id):
        return PeerKind.MEMBER
    # If we were connected, we were running when the peer removed us. An ordinary
    # removal would then reach our log too, so this may be a survivor that has no record
    # of its recovery. Otherwise, we may simply have been removed while we were down.
    return PeerKind.SUSPECT if was_connected else PeerKind.FORMER_MEMBER


def had_majority(
    recovery: ForcedRecovery,
    survivor: IdentityStatus,
    removed: Sequence[IdentityStatus],
) -> bool:
    """Return whether the removed members had a working quorum during a recovery.

    ``majority_s`` is the time for which a member has had a leader, apart from brief
    elections. If that is an hour for any removed member, and the recovery was 10
    minutes ago, the quorum lasted through it. Each of the two durations is measured on
    one machine, so the clocks need not agree.

    A later outage resets ``majority_s``. So the members save a positive answer, by
    adding the recovery's ID (its ``unix_time``) to ``splits``.
    """
    age_s = survivor.unix_time - recovery.unix_time
    # A negative age proves nothing: the survivor's clock has been set back.
    return any(
        recovery.unix_time in member.splits or 0 <= age_s < member.majority_s
        for member in removed
    )


class RecoveryCheck:
    """Asks the peers whether one has removed this member by force, and acts on that."""

    def __init__(
        self,
        replica: Replica,
        messenger: Messenger,
        *,
        can_rejoin: bool,
    ) -> None:
        """A member that ``can_rejoin`` joins again by itself after a removal."""
        self._replica = replica
        self._messenger = messenger
        self._can_rejoin = can_rejoin
        self._removal = replica.membership.removal
        self.has_asked = replica.settings.force_new_cluster
        """True after the first check. Until then, ``monitor`` keeps clients waiting.

        A member that itself has the flag skips that check: the operator has chosen its
        data, whatever its former peers say.
        """
        self._ignored: dict[int, set[int]] = {}
        """By survivor, the members of its cluster. Their rejections do not count."""
        self._once_connected: set[int] = set()
        """The peers that this process has had a connection to."""
        self._ask_at = -inf
        self._remind_at = -inf

    async def run_once(self, own: IdentityStatus) -> None:
        """Request the peers' status, if that is due. ``own`` is this member's status.

        Raises: StorageError.
        """
        replica = self._replica
        self._once_connected |= own.connected
        if not self._must_ask():
            return
        statuses = await ask_for_status(self._messenger, replica, peer_urls(replica))
        pause_s = ASK_TIMEOUTS * replica.settings.election_timeout_s
        self._ask_at = replica.clock.now() + pause_s
        for status in statuses:
            if not replica.stopped:
                self._handle_status(status, own, statuses)
        if not (replica.stopped or replica.installing):
            # Use the same responses to check that our cluster's members all have the
            # same record of recoveries.
            sync_records(replica, statuses)
        responded = {status.member_id for status in statuses}
        # ``hearsay`` has the peers whose rejection our own log has not confirmed.
        # A silent peer may be a survivor, and so may one that we were connected to (see
        # ``classify_peer``).
        for peer in self._removal.hearsay:
            if peer in self._once_connected or peer not in responded:
                self._verify_rejection(peer)
        self.has_asked = True

    def _must_ask(self) -> bool:
        # Ask at the start, and while a rejection is unconfirmed.
        if not self.has_asked or self._removal.hearsay:
            return True
        # During a split, keep asking, to notice when an operator has resolved it.
        return bool(self._ignored) and self._replica.clock.now() >= self._ask_at

    def _handle_status(
        self, peer: PeerStatus, own: IdentityStatus, statuses: Sequence[PeerStatus]
    ) -> None:
        replica = self._replica
        was_connected = peer.member_id in self._once_connected
        match classify_peer(peer, replica.member_id, was_connected=was_connected):
            case PeerKind.SURVIVOR:
                self._handle_survivor(peer, own, statuses)
            case PeerKind.MEMBER:
                self._set_ignored(peer.member_id, set())
                if peer.identity is not None:
                    # ``majority_s`` begins at 0 in each process. After a rolling
                    # restart, ``had_majority`` would find that no member had a quorum
                    # during a recovery. So adopt the peer's value if it is greater.
                    replica.leadership.inherit_majority(peer.identity.majority_s)
            case PeerKind.SUSPECT:
                pass  # Keep the result of ``_verify_rejection``.
            case PeerKind.FORMER_MEMBER:
                self._set_ignored(peer.member_id, set())

    def _handle_survivor(
        self, survivor: PeerStatus, own: IdentityStatus, statuses: Sequence[PeerStatus]
    ) -> None:
        recovery = survivor.find_recovery_without(self._replica.member_id)
        assert recovery is not None
        assert survivor.identity is not None
        # The members that have joined the survivor reject us too, so ignore its whole
        # member list. But a survivor that is still replaying its log may also list the
        # members that it removed. Those are in our cluster, so their rejections count.
        its_members = {member.id for member in survivor.members} - recovery.removed
        self._set_ignored(survivor.member_id, its_members)
        removed = [
            status.identity
            for status in statuses
            if status.identity is not None and status.member_id in recovery.removed
        ]
        found = Findings(
            is_removed=True,
            kept_quorum=had_majority(recovery, survivor.identity, [own, *removed]),
            can_rejoin=self._can_rejoin,
            # As in an election, the greater log may have entries that the other lacks.
            has_extra_writes=log_end(self._replica.wal) > recovery.log_end,
        )
        verdict = decide(found)
        if verdict is Verdict.SERVE_SPLIT:
            self._keep_serving(survivor.member_id, recovery)
        else:
            self._stop(survivor.member_id, verdict, found)

    def _verify_rejection(self, peer: int) -> None:
        """Ignore a peer's rejection if our own cluster has not removed this member.

        A linearizable read waits for all committed entries. If it succeeds and no
        removal has been applied, the peer is in a cluster of its own.
        """
        replica = self._replica

        def on_read(error: ApiError | None) -> None:
            if error is None and peer in self._removal.hearsay:
                self._set_ignored(peer, {peer})
                self._report_split(peer)

        # Suppose that two of three members were down, so the operator forced the third.
        # When the two return, they elect a leader, and a read succeeds. Yet they must
        # stop, or they would create a split. So the read counts only if we have had a
        # quorum since before the first rejection, which was ``waited_s`` ago.
        if replica.leadership.majority_s() > self._removal.waited_s():
            replica.read(on_read)
            replica.shell.request_pump()  # Sends the queued read.

    def _set_ignored(self, survivor: int, members: set[int]) -> None:
        """Ignore the rejections from a survivor's cluster; an empty set ends that."""
        self._ignored.pop(survivor, None)
        if members:
            self._ignored[survivor] = members
        self._removal.disregard(set().union(*self._ignored.values()))

    def _keep_serving(self, survivor: int, recovery: ForcedRecovery) -> None:
        """Record the split, so that a restart does not forget it, and report it."""
        replica = self._replica

        # The report says that both sides take writes, but we may just have lost our
        # quorum. So report only after a request that needs a quorum has succeeded: the
        # write of the record, or a read if the split is recorded already.
        def on_confirmed(is_confirmed: bool) -> None:
            if is_confirmed:
                self._report_split(survivor)

        if recovery.unix_time in replica.store.recoveries.splits:
            replica.read(lambda error: on_confirmed(error is None))
        else:
            addition = Recoveries(splits=frozenset({recovery.unix_time}))
            replica.recovery_record.propose(addition, on_confirmed)
        replica.shell.request_pump()

    def _report_split(self, survivor: int) -> None:
        now = self._replica.clock.now()
        if now >= self._remind_at:
            self._remind_at = now + REMINDER_S
            LOG.error(
                "a member was forced into a cluster of its own while this one had a "
                "majority, so both take writes. To keep this cluster, stop that member, "
                "and replace it with an empty one; to keep the other, stop all of these",
                member=f"{survivor:x}",
            )

    def _stop(self, survivor: int, verdict: Verdict, found: Findings) -> None:
        """Leave like a removed member, or exit with advice for the operator."""
        replica = self._replica
        text = f"member {survivor:x} was forced into a new cluster without this member"
        if verdict is Verdict.REJOIN:
            LOG.warn(f"{text}, which has nothing that it lacks, and starts over")
            # The member stops. With --auto-membership, its next start joins as a new one.
            self._removal.complete()
            return
        if found.has_extra_writes:
            text += (
                ", which may have acknowledged writes that it lacks. To save them, run "
                f"'revstore check {replica.settings.data_dir} --salvage NEW_DIR'"
            )
        how = "" if self._can_rejoin else ", and add it with 'member add'"
        advice = (
            f"To join that cluster, empty this member's data directory{how}. To keep "
            "this member's data instead, stop that cluster and force this member"
        )
        replica.fail(DivergedError(f"{text}. {advice}"))
