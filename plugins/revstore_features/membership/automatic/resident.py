"""An open member's part: it reports, makes changes as the leader, and requests its own."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection

from msgspec.structs import replace

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError, StorageError
from revstore_features.membership.automatic import admission, change_log, decision
from revstore_features.membership.automatic.decision import Propose, Survey, Wait
from revstore_features.membership.automatic.messages import (
    Proposal,
    Query,
    Report,
    Seat,
    decode,
    encode,
    own_urls,
)
from revstore_features.membership.automatic.surveyor import Surveyor
from revstore_member.replica.components import Component
from revstore_member.replica.damage import repair
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.state.requests import MemberChangeKind

LOG = logs.get(__name__)


class Resident(Component):
    """Automatic membership for a member whose data is open."""

    def __init__(
        self,
        settings: MemberSettings,
        files: repair.Files,
        messenger: Messenger,
        replica: Replica,
        would_restore_alone: Callable[[], Awaitable[bool]] | None = None,
        *,
        verifies_peers: bool = False,
    ) -> None:
        """``would_restore_alone`` predicts this member's start after a lost disk.

        With ``verifies_peers``, the sender of every query has shown a peer certificate.
        """
        self._settings = settings
        self._files = files
        self._replica = replica
        self._would_restore_alone = would_restore_alone
        self._may_promote = would_restore_alone is None
        self._verifies_peers = verifies_peers
        self._member_reports: list[Report] = []
        """The members' responses after the latest refusal of a newcomer."""
        self._has_refused = False
        self._logged_refusal: list[str] = []
        query = Query(settings.cluster_token, own_urls(settings), replica.member_id)
        self._surveyor = Surveyor(settings, messenger, query)
        replica.events.removal_completed.add(self._note_removal)

    def may_serve(self) -> bool:
        """Return whether a member that has caught up may accept clients."""
        member = self._replica.cluster.member(self._replica.member_id)
        has_served = member is not None and bool(member.member_attributes.client_urls)
        return has_served or decision.may_begin_serving(self.describe())

    def describe(self) -> Report:
        """Return this member's report. Raises: StorageError."""
        replica = self._replica
        seats = tuple(
            Seat(member.ID, member.name, tuple(member.peerURLs), member.isLearner)
            for member in replica.members()
        )
        is_whole = replica.rebuild.is_durable
        return Report(
            token=self._settings.cluster_token,
            urls=own_urls(self._settings),
            roster=self._settings.initial_cluster,
            member_id=replica.member_id,
            cluster_id=replica.cluster_id,
            seats=seats,
            is_leader=replica.is_leader,
            is_healthy=is_whole and bool(replica.leader) and not replica.stall,
        )

    # ----- this member's own changes

    async def run(self) -> None:
        """Run until the replica stops."""
        replica = self._replica
        try:
            while not replica.stopped:
                await self._surveyor.perform(await self._next_step())
        except StorageError as exc:
            replica.fail(exc)

    async def _next_step(self) -> Wait | Propose | None:
        replica = self._replica
        if replica.may_be_copy:
            return None  # Its requests would change the original's member list.
        roster = self._settings.initial_cluster
        own = self.describe()
        if self._has_refused:
            await self._fetch_rosters(own)
        is_listed = self._settings.name in roster
        if is_listed and own.is_healthy and not (replica.is_learner or replica.removed):
            await self._guard_founder(own)
            return None
        survey = await self._survey_own_cluster(own)
        if replica.removed:
            return None
        if not is_listed:
            return decision.decide_removal(roster, survey, only=own.member_id)
        return decision.decide_promotion(own, survey) if replica.is_learner else None

    async def _survey_own_cluster(self, own: Report) -> Survey:
        self._surveyor.include(decision.named_urls(own))
        survey = dict(await self._surveyor.survey())
        for url, report in survey.items():
            if report is None or report.cluster_id != own.cluster_id:
                survey[url] = None
            elif report.rejects_sender:
                # The links cannot tell a member that knows none of the current IDs.
                self._replica.membership.removal.on_rejected(report.member_id)
        return survey

    async def _fetch_rosters(self, own: Report) -> None:
        """Ask the members, since one that has restarted may list the newcomer."""
        self._has_refused = False
        urls = [url for seat in own.seats if self._is_linked(seat) for url in seat.urls]
        reports = (await self._surveyor.ask(urls)).values()
        self._member_reports = [
            report
            for report in reports
            if report.member_id and report.cluster_id == own.cluster_id
        ]

    async def _guard_founder(self, own: Report) -> None:
        """Keep a founder whose roster is older than the cluster from starting over."""
        if self._would_restore_alone is not None:
            is_growing = own.is_leader and any(seat.is_learner for seat in own.seats)
            self._may_promote = is_growing and not await self._would_restore_alone()
        urls = own.roster[decision.founder(own.roster)]
        # Alone if it is away, because a peer that times out would delay the next query.
        if urls == own.urls or self._is_linked(own.find(urls)):
            # Any member is the founder of a roster that lists only itself.
            unlinked = [seat for seat in own.seats if not self._is_linked(seat)]
            urls = tuple(url for seat in unlinked for url in seat.urls)
        if urls:
            await self._surveyor.ask(urls)

    def _is_linked(self, seat: Seat | None) -> bool:
        replica = self._replica
        if seat is None or replica.links is None:
            return False
        return seat.id == replica.member_id or replica.is_reachable(seat.id)

    def _note_removal(self) -> None:
        note = repair.encode_contacts(self._replica)
        repair.try_note(self._files, layout.REMOVED, note)
        LOG.warn(
            "the removal is complete; at its next start, this member joins as a new "
            "one if --initial-cluster lists it"
        )

    # ----- queries

    def on_question(self, question: bytes) -> bytes:
        replica = self._replica
        query = decode(question, Query)
        if query is None or query.token != self._settings.cluster_token:
            return b""
        if replica.stopped:
            return b""
        own = self.describe()
        refusal = self._propose(own, query.proposal) if query.proposal else ""
        rejects = replica.membership.removal.rejects(query.member_id)
        return encode(replace(own, rejects_sender=rejects, refusal=refusal))

    def _propose(self, own: Report, proposal: Proposal) -> str:
        """Begin a change, or return the reason against it. A survey shows its result."""
        membership = self._replica.membership
        change = proposal.change
        if not own.is_leader:
            return errors.NOT_LEADER.message
        # Two removals that are each safe need not be safe together.
        if proposal.seats != own.seats:
            return "the member list has changed"
        # A change of any kind can carry URLs.
        if refusal := self._check_urls(own, change.peer_urls):
            return refusal
        if change.kind == MemberChangeKind.PROMOTE and not self._may_promote:
            return "its archive does not show yet that it has peers"
        results: list[ApiError | None] = []
        if change.member_id == own.member_id:
            membership.transfer(proposal.successor, results.append)
        else:
            log = change_log.make_logger(self._replica, change)

            def finish(error: ApiError | None) -> None:
                results.append(error)
                log(error)

            membership.change(change, finish)
        return "".join(error.message for error in results if error is not None)

    def _check_urls(self, own: Report, urls: Collection[str]) -> str:
        """Return the reason against sending data to these URLs, if any (rule 10)."""
        if self._verifies_peers or not self._replica.auth.enabled:
            return ""
        unlisted = admission.unlisted_urls(urls, [own, *self._member_reports])
        if not unlisted:
            return ""
        self._has_refused = True
        if unlisted != self._logged_refusal:
            self._logged_refusal = unlisted
            LOG.warn("refused a process that asked to join", unlisted_urls=unlisted)
        return admission.describe_refusal(urls)
