"""Decides what a member does on learning that a peer was forced on without it.

A member asks its peers before it serves, and again whenever one rejects it as removed.
The survivor of a forced recovery responds with its record. This module gathers the
findings for ``revstore.interfaces.recoveries.decide``, and acts on the verdict. With the
peers in its own cluster, the member exchanges what one of their records lacks.

A survivor may be silent, or too old to have a record. Its rejection then counts, unless
the member has kept its majority, and the survivor is silent or was linked to this process.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from math import inf
from typing import TYPE_CHECKING

from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import ApiError, DivergedError
from revstore.interfaces.recoveries import (
    Findings,
    Forcing,
    Recoveries,
    Verdict,
    decide,
)
from revstore_member.replica.peers.peer_status import (
    PeerStatus,
    ask_for_status,
    peer_urls,
)
from revstore_member.replica.peers.standing import Standing, log_end
from revstore_member.replica.replica import Replica

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

LOG = logs.get(__name__)

ASK_TIMEOUTS = 2
"""Election timeouts between the questions to a survivor that is already known."""
REMINDER_S = 60.0


def find_forcing(peer: PeerStatus, member_id: int) -> Forcing | None:
    """Return the recovery in which a peer removed a member, if any."""
    forcings = peer.standing.forcings if peer.standing else ()
    return next((each for each in forcings if member_id in each.removed), None)


def had_majority(
    forcing: Forcing, survivor: Standing, removed: Sequence[Standing]
) -> bool:
    """Return ``Findings.kept_majority``.

    It compares two durations, so the machines' clocks need not agree. A negative
    age proves nothing, since the survivor's clock has been set back.
    """
    age_s = survivor.unix_time - forcing.unix_time
    return any(
        forcing.unix_time in member.outlived or 0 <= age_s < member.majority_s
        for member in removed
    )


class RecoveryCheck:
    """The side of a member that may have been forced out."""

    def __init__(
        self,
        replica: Replica,
        messenger: Messenger,
        *,
        can_rejoin: bool,
    ) -> None:
        """A member that ``can_rejoin`` starts over by itself after a removal."""
        self._replica = replica
        self._messenger = messenger
        self._can_rejoin = can_rejoin
        self._removal = replica.membership.removal
        # The operator has chosen this member's data, whatever its former peers say.
        self.has_asked = replica.settings.force_new_cluster
        self._other_sides: dict[int, set[int]] = {}
        """The members of each survivor's cluster, whose rejections do not count."""
        self._once_linked: set[int] = set()
        self._ask_at = self._remind_at = -inf

    async def run_once(self, own: Standing) -> None:
        """Ask the peers if there is a reason to. Raises: StorageError."""
        replica = self._replica
        self._once_linked |= own.linked
        is_due = bool(self._other_sides) and replica.clock.now() >= self._ask_at
        if self.has_asked and not (is_due or self._removal.hearsay):
            return
        statuses = await ask_for_status(self._messenger, replica, peer_urls(replica))
        pause_s = ASK_TIMEOUTS * replica.settings.election_timeout_s
        self._ask_at = replica.clock.now() + pause_s
        for status in statuses:
            if not replica.stopped:
                self._examine(status, own, statuses)
        if not (replica.stopped or replica.installing):
            self._exchange_records(statuses)
        responded = {status.member_id for status in statuses}
        for peer in self._removal.hearsay:
            if peer in self._once_linked or peer not in responded:
                self._check_rejection(peer)
        self.has_asked = True

    def _examine(
        self, peer: PeerStatus, own: Standing, statuses: Sequence[PeerStatus]
    ) -> None:
        forcing = find_forcing(peer, self._replica.member_id)
        if forcing is None or peer.standing is None:
            self._on_no_record(peer)
            return
        others = {member.id for member in peer.members} - forcing.removed
        self._set_other_side(peer.member_id, others)
        removed = [
            status.standing
            for status in statuses
            if status.standing is not None and status.member_id in forcing.removed
        ]
        found = Findings(
            is_forced_out=True,
            kept_majority=had_majority(forcing, peer.standing, [own, *removed]),
            can_rejoin=self._can_rejoin,
            has_more=log_end(self._replica.wal) > forcing.log_end,
        )
        verdict = decide(found)
        if verdict is Verdict.SERVE_APART:
            self._go_on(peer.member_id, forcing)
        else:
            self._give_way(peer.member_id, verdict, found)

    def _exchange_records(self, statuses: Sequence[PeerStatus]) -> None:
        """Complete the records of this cluster's members.

        A member lacks the additions that were made while it ran an earlier release, and
        those that a peer has converted from its notes.
        """
        replica = self._replica
        standings = [peer.standing for peer in statuses if self._is_on_same_side(peer)]
        records = [each.recoveries for each in standings if each and each.recoveries]
        records.append(replace(replica.store.recoveries, restores=()))
        complete = reduce(Recoveries.with_forcings_of, records)
        if any(record != complete for record in records):
            replica.recovery_record.spread(complete)

    def _is_on_same_side(self, peer: PeerStatus) -> bool:
        replica = self._replica
        lists_us = any(member.id == replica.member_id for member in peer.members)
        # Until they have replayed their logs, the two sides of a recovery list each other.
        removed = {
            m for each in replica.store.recoveries.forcings for m in each.removed
        }
        is_apart = peer.member_id in removed or find_forcing(peer, replica.member_id)
        return lists_us and peer.member_id in replica.member_ids and not is_apart

    def _on_no_record(self, peer: PeerStatus) -> None:
        """Handle a peer that has no record of forcing this member out."""
        replica = self._replica
        is_listed = any(member.id == replica.member_id for member in peer.members)
        # ``_check_rejection`` has decided on a former peer that no longer lists it.
        if is_listed or peer.member_id not in self._once_linked:
            self._set_other_side(peer.member_id, set())
        if is_listed and peer.standing is not None:
            replica.leadership.inherit_majority(peer.standing.majority_s)

    def _check_rejection(self, peer: int) -> None:
        """Disregard a rejection if a read, which would see a real removal, does not."""
        replica = self._replica

        def on_read(error: ApiError | None) -> None:
            if error is None and peer in self._removal.hearsay:
                self._set_other_side(peer, {peer})
                self._report_split(peer)

        if replica.leadership.majority_s() > self._removal.waited_s():
            replica.read(on_read)
            replica.shell.request_pump()

    def _set_other_side(self, survivor: int, members: set[int]) -> None:
        self._other_sides.pop(survivor, None)
        if members:
            self._other_sides[survivor] = members
        self._removal.disregard(set().union(*self._other_sides.values()))

    def _go_on(self, survivor: int, forcing: Forcing) -> None:
        """The majority may have just been lost, so an entry or a read must confirm it."""
        replica = self._replica

        def on_confirmed(is_confirmed: bool) -> None:
            if is_confirmed:
                self._report_split(survivor)

        if forcing.unix_time in replica.store.recoveries.outlived:
            replica.read(lambda error: on_confirmed(error is None))
        else:
            outlived = Recoveries(outlived=frozenset({forcing.unix_time}))
            replica.recovery_record.propose(outlived, on_confirmed)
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

    def _give_way(self, survivor: int, verdict: Verdict, found: Findings) -> None:
        replica = self._replica
        text = f"member {survivor:x} was forced into a new cluster without this member"
        if verdict is Verdict.REJOIN:
            LOG.warn(f"{text}, which has nothing that it lacks, and starts over")
            self._removal.complete()
            return
        if found.has_more:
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
