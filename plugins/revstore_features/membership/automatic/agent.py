"""The part of ``--auto-membership`` that runs inside a running member.

It responds to other processes' queries with a ``Report``, and passes the changes that
they request to ``ChangeHandler``. In the background, it requests this member's own
promotion or removal; ``decision.decide_duty`` has the table for that. The terms:

roster   a process's ``--initial-cluster``: the members that it is configured to want
founder  the roster's first name in alphabetical order; only it may create a cluster
seat     an entry in the cluster's actual member list
survey   one query to each known peer URL
empty    said of a process that has no data, for example after losing its disk
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from revstore.common import logs
from revstore.errors import StorageError
from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.changes import ChangeHandler
from revstore_features.membership.automatic.decision import Duty, Propose, Survey, Wait
from revstore_features.membership.automatic.messages import (
    Query,
    Report,
    Seat,
    decode,
    encode,
    own_urls,
)
from revstore_features.membership.automatic.poller import PeerPoller
from revstore_member.replica.components import Component
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import encode_contacts, try_note
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout

LOG = logs.get(__name__)


class MembershipAgent(Component):
    """Automatic membership for a running member."""

    def __init__(
        self,
        settings: MemberSettings,
        files: Files,
        messenger: Messenger,
        replica: Replica,
        would_restore_alone: Callable[[], Awaitable[bool]] | None = None,
        *,
        verifies_peers: bool = False,
    ) -> None:
        """``verifies_peers`` means that the peer port demands a client certificate.

        ``_update_may_promote`` explains ``would_restore_alone``.
        """
        self._settings = settings
        self._files = files
        self._replica = replica
        self._would_restore_alone = would_restore_alone
        self._may_promote = would_restore_alone is None
        self._changes = ChangeHandler(replica, verifies_peers=verifies_peers)
        query = Query(settings.cluster_token, own_urls(settings), replica.member_id)
        self._poller = PeerPoller(settings, messenger, query)
        replica.events.removal_completed.add(self._record_removal)

    def may_serve(self) -> bool:
        """Return whether a member that has caught up may accept clients."""
        member = self._replica.cluster.member(self._replica.member_id)
        # A founder that served alone would acknowledge writes that only its disk has.
        # So a new member waits until it votes, and the voters number more than half of
        # its roster. A member has served before if it has published its client URLs.
        has_served = member is not None and bool(member.member_attributes.client_urls)
        return has_served or decision.may_begin_serving(self.describe())

    def describe(self) -> Report:
        """Return this member's report. Raises: StorageError."""
        replica = self._replica
        seats = tuple(
            Seat(member.ID, member.name, tuple(member.peerURLs), member.isLearner)
            for member in replica.members()
        )
        # A member that began with an empty log may vote only once it has caught up.
        can_vote = replica.rebuild.is_durable
        return Report(
            token=self._settings.cluster_token,
            urls=own_urls(self._settings),
            roster=self._settings.initial_cluster,
            member_id=replica.member_id,
            cluster_id=replica.cluster_id,
            seats=seats,
            is_leader=replica.is_leader,
            is_healthy=can_vote and bool(replica.leader) and not replica.stall,
        )

    # ----- this member's own changes

    async def run(self) -> None:
        """Run until the replica stops."""
        replica = self._replica
        try:
            while not replica.stopped:
                await self._poller.perform(await self._next_step())
        except StorageError as exc:
            replica.fail(exc)

    async def _next_step(self) -> Wait | Propose | None:
        replica = self._replica
        if replica.may_be_copy:
            # This may be a copy of another member's data directory, and its requests
            # would change the original's member list.
            return None
        own = self.describe()
        if self._changes.take_need_for_reports():
            # A process was refused a seat because no roster that we know has its URL.
            # Fetch the other members' rosters, which may admit it at its next attempt.
            self._changes.set_member_reports(await self._ask_members(own))
        if self._find_duty(own) is Duty.PING_FOUNDER:
            await self._update_may_promote(own)
            await self._ping_founder(own)
            return None
        survey = await self._survey_own_cluster(own)
        # Decide again: the member may have been promoted or removed during the survey.
        match self._find_duty(own):
            case Duty.LEAVE:
                return decision.decide_removal(own.roster, survey, only=own.member_id)
            case Duty.GET_PROMOTED:
                return decision.decide_promotion(own, survey)
            case _:
                return None

    def _find_duty(self, own: Report) -> Duty:
        return decision.decide_duty(
            is_in_roster=self._settings.name in own.roster,
            is_learner=self._replica.is_learner,
            is_healthy=own.is_healthy,
            is_removed=self._replica.removed,
        )

    async def _survey_own_cluster(self, own: Report) -> Survey:
        """Survey the peers. Those of another cluster count as silent."""
        self._poller.include(decision.named_urls(own))
        survey = dict(await self._poller.survey())
        for url, report in survey.items():
            if report is None or report.cluster_id != own.cluster_id:
                survey[url] = None
            elif report.rejects_sender:
                # This member has been removed. It normally learns that when a peer
                # refuses its Raft connection. But after a long absence, it may know
                # none of the current members, and so never connect to one.
                self._replica.membership.removal.on_rejected(report.member_id)
        return survey

    async def _ask_members(self, own: Report) -> list[Report]:
        """Return the reports of the members that this one is connected to."""
        urls = [
            url for seat in own.seats if self._is_connected(seat) for url in seat.urls
        ]
        reports = (await self._poller.ask(urls)).values()
        return [
            report
            for report in reports
            if report.member_id and report.cluster_id == own.cluster_id
        ]

    async def _update_may_promote(self, own: Report) -> None:
        """Keep learners from being promoted while that could lead to two clusters.

        1. A starts with ``--restore-if-empty``, and is alone in its roster.
        2. B and C join it, and become voters.
        3. A loses its disk. Its flags name no peer to ask, so it restores its archive
           (the continuous backup) as a new cluster.
        4. B and C have a quorum, and go on as the old cluster.

        The restore in step 3 is refused once the archive shows that A has peers. So step
        2 must wait for that: until then, ``would_restore_alone`` returns True, and B and
        C stay learners. It is None unless this member has the flags of step 1.
        """
        if self._would_restore_alone is not None:
            is_growing = own.is_leader and any(seat.is_learner for seat in own.seats)
            # That call reads the archive, so make it only if there is a learner to promote.
            self._may_promote = is_growing and not await self._would_restore_alone()

    async def _ping_founder(self, own: Report) -> None:
        """Query the disconnected members that could create a second cluster.

        Suppose that a cluster has grown from A, B and C to five members, and we are D:

        1. A, B and C lose their disks, and restart with the old roster of three.
        2. A, the founder, asks B and C. Both are empty, so A would create a new cluster.
        3. But A also asks the sender of any query that it receives. If we query it in
           time, it learns that our cluster exists.
        """
        founder_urls = own.roster[decision.founder(own.roster)]
        is_founder = founder_urls == own.urls
        if is_founder or self._is_connected(own.find(founder_urls)):
            # Our roster's founder is in the cluster. But a member that is away may
            # return with another roster, in which it is the founder.
            away = [seat for seat in own.seats if not self._is_connected(seat)]
            urls = tuple(url for seat in away for url in seat.urls)
        else:
            # Step 2 takes only a few election timeouts. So query only the founder, or
            # waiting for a peer that is down could make our next query too late.
            urls = founder_urls
        if urls:
            await self._poller.ask(urls)

    def _is_connected(self, seat: Seat | None) -> bool:
        replica = self._replica
        if seat is None or replica.links is None:
            return False
        return seat.id == replica.member_id or replica.is_reachable(seat.id)

    def _record_removal(self) -> None:
        """Mark the data directory, so that the next start joins as a new member."""
        note = encode_contacts(self._replica)
        try_note(self._files, layout.REMOVED, note)
        LOG.warn(
            "the removal is complete; at its next start, this member joins as a new "
            "one if --initial-cluster lists it"
        )

    # ----- queries

    def on_question(self, question: bytes) -> bytes:
        """Respond to a ``Query``, or return nothing if it is not for this cluster.

        A *question* is the peer transport's term for a request that needs no member ID.
        """
        replica = self._replica
        query = decode(question, Query)
        if query is None or query.token != self._settings.cluster_token:
            return b""
        if replica.stopped:
            return b""
        own = self.describe()
        refusal = ""
        if query.proposal is not None:
            refusal = self._changes.handle(
                own, query.proposal, may_promote=self._may_promote
            )
        rejects = replica.membership.removal.rejects(query.member_id)
        return encode(replace(own, rejects_sender=rejects, refusal=refusal))
