"""Stops a member that a peer has left behind with ``--force-new-cluster``.

That flag makes one member (the *survivor*) remove all others, and go on alone under the
same cluster ID. This is a *forced recovery*. The removals are only in the survivor's
log, so Raft never tells the others:

    10:00  B and C go down, and A has no quorum.
    10:05  An operator restarts A with the flag. A serves clients alone.
    10:15  B and C return. By their own logs, they are two of three members, so they
           elect a leader.

If B and C now served clients, two clusters would take writes: a split brain. So a member
requests its peers' status before it serves, and again whenever one of them refuses its
connection as that of a removed member. A's status shows the recovery, and B and C stop.

But suppose that B and C were only cut off from A, and have served clients all along. The
split brain then exists already, and stopping them would add an outage. So a member that
learns of its removal uses the first row that matches (``recoveries.decide``):

    finding                                            this member
    -------------------------------------------------  ------------------------------
    the removed members had a quorum during the        keeps serving, and logs an
    recovery                                           error
    it has --auto-membership, and its log is not       stops, and joins the survivor
    ahead of the log that the survivor began with      at its next start
    otherwise                                          exits, and keeps its data
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from math import inf
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.errors import DivergedError
from revstore.interfaces.recoveries import (
    Findings,
    ForcedRecovery,
    Recoveries,
    Verdict,
    decide,
    log_end,
)
from revstore_features.integrity.identity.record_sync import sync_records
from revstore_features.integrity.identity.rejections import Rejections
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
"""Election timeouts between status requests during a split brain."""


def had_majority(
    recovery: ForcedRecovery,
    survivor: IdentityStatus,
    removed: Sequence[IdentityStatus],
) -> bool:
    """Return whether the removed members had a working quorum during a recovery.

    At 10:15, A reports that its recovery was 10 minutes ago. If B has had a leader for
    the last hour (``majority_s``), B and C worked right through it. If B has had one for
    only 5 seconds, they did not. Each duration is measured on one machine, so the
    clocks need not agree.
    """
    age_s = survivor.unix_time - recovery.unix_time
    # A negative age proves nothing: the survivor's clock has been set back.
    has_had_leader = any(0 <= age_s < member.majority_s for member in removed)
    # ``_keep_serving`` saves a positive answer in ``splits``.
    was_found_before = any(recovery.unix_time in member.splits for member in removed)
    return has_had_leader or was_found_before


class RecoveryCheck:
    """Asks the peers whether one has removed this member by force, and acts on that."""

    def __init__(
        self,
        replica: Replica,
        messenger: Messenger,
        *,
        can_rejoin: bool,
    ) -> None:
        """``can_rejoin`` is True with ``--auto-membership``."""
        self._replica = replica
        self._messenger = messenger
        self._can_rejoin = can_rejoin
        self._rejections = Rejections(replica)
        self.has_asked = replica.settings.force_new_cluster
        """True after the first check. Until then, clients have to wait.

        A member that itself has the flag skips that check: the operator has chosen its
        data, whatever its former peers say.
        """
        self._ask_at = -inf

    async def run_once(self, own: IdentityStatus) -> None:
        """Request the peers' status, if that is due. ``own`` is this member's status.

        Raises: StorageError.
        """
        replica = self._replica
        self._rejections.on_connected(own.connected)
        if not self._must_ask():
            return
        statuses = await ask_for_status(self._messenger, replica, peer_urls(replica))
        pause_s = ASK_TIMEOUTS * replica.settings.election_timeout_s
        self._ask_at = replica.clock.now() + pause_s
        for status in statuses:
            if not replica.stopped:
                self._handle_status(status, own, statuses)
        if not (replica.stopped or replica.installing):
            sync_records(replica, statuses)
        self._rejections.verify_doubtful({status.member_id for status in statuses})
        self.has_asked = True

    def _must_ask(self) -> bool:
        # Ask at the start, and while a peer claims that this member has been removed.
        if not self.has_asked or self._rejections.unconfirmed:
            return True
        # During a split brain, keep asking, to notice when an operator has ended it.
        is_split = self._rejections.is_ignoring_any
        return is_split and self._replica.clock.now() >= self._ask_at

    def _handle_status(
        self, peer: PeerStatus, own: IdentityStatus, statuses: Sequence[PeerStatus]
    ) -> None:
        replica = self._replica
        self._rejections.on_status(peer)
        if peer.identity is None:
            return
        recovery = peer.find_recovery_without(replica.member_id)
        if recovery is not None:
            removed = [own, *_statuses_of(recovery.removed, statuses)]
            kept_quorum = had_majority(recovery, peer.identity, removed)
            self._handle_removal(peer.member_id, recovery, kept_quorum=kept_quorum)
        elif peer.lists(replica.member_id):
            # ``majority_s`` begins at 0 in each process. If our members restarted one
            # by one while A was cut off, they would later seem to have been down during
            # its recovery. So a restarted member takes over its peers' value.
            replica.leadership.inherit_majority(peer.identity.majority_s)

    def _handle_removal(
        self, survivor: int, recovery: ForcedRecovery, *, kept_quorum: bool
    ) -> None:
        """Apply the table above."""
        found = Findings(
            is_removed=True,
            kept_quorum=kept_quorum,
            can_rejoin=self._can_rejoin,
            # If our log ends at entry 120, and A's ended at 100, then clients may have
            # been told of 20 writes that A lacks. Joining A would discard them.
            has_extra_writes=log_end(self._replica.wal) > recovery.log_end,
        )
        verdict = decide(found)
        if verdict is Verdict.SERVE_SPLIT:
            self._keep_serving(survivor, recovery)
        else:
            self._stop(survivor, verdict, found)

    def _keep_serving(self, survivor: int, recovery: ForcedRecovery) -> None:
        """Save that this cluster kept its quorum during a recovery, and log the error.

        If B and C later restart together, neither has had a leader since before A's
        recovery, so both would stop. They therefore replicate the finding now, by
        adding the recovery's time to ``splits``.
        """
        replica = self._replica

        # The error says that both clusters take writes, but ours may just have lost its
        # quorum. So log it only after the write, or else a read, has succeeded.
        def on_confirmed(is_confirmed: bool) -> None:
            if is_confirmed:
                self._rejections.report_split(survivor)

        if recovery.unix_time in replica.store.recoveries.splits:
            replica.read(lambda error: on_confirmed(error is None))
        else:
            addition = Recoveries(splits=frozenset({recovery.unix_time}))
            replica.recovery_record.propose(addition, on_confirmed)
        replica.shell.request_pump()  # Sends the queued request.

    def _stop(self, survivor: int, verdict: Verdict, found: Findings) -> None:
        """Leave like a removed member, or exit with advice for the operator."""
        replica = self._replica
        text = f"member {survivor:x} was forced into a new cluster without this member"
        if verdict is Verdict.REJOIN:
            LOG.warn(f"{text}, which has nothing that it lacks, and starts over")
            # The member stops. With --auto-membership, its next start joins as a new one.
            replica.membership.removal.complete()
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


def _statuses_of(
    members: Collection[int], statuses: Sequence[PeerStatus]
) -> list[IdentityStatus]:
    return [
        status.identity
        for status in statuses
        if status.identity is not None and status.member_id in members
    ]
