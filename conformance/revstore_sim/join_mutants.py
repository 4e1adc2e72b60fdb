"""A mutant for each rule of ``--auto-membership``, in their order; see ``mutants``."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.decision import Propose, Survey, Wait
from revstore_features.membership.automatic.messages import Report, Roster, Seat
from revstore_features.membership.automatic.poller import PeerPoller
from revstore_member.replica.startup.start import JoinInfo
from revstore_sim.mutant_registry import Patch, mutant


@mutant("joins", seeds=(3,))
def every_member_founds() -> Sequence[Patch]:
    """Any member that finds all its peers empty creates a cluster."""
    return [(decision, "is_founder", lambda own, survey: True)]


@mutant("joins", seeds=(14,))
def silent_peer_is_empty() -> Sequence[Patch]:
    """The founder takes a peer that does not respond to be empty."""
    return [(decision, "silent_urls", lambda own, survey: [])]


@mutant("joins", seeds=(14,))
def founder_trusts_its_roster() -> Sequence[Patch]:
    """A member asks only the peers in its own roster."""
    return [(PeerPoller, "include", lambda self, urls: None)]


@mutant("joins", seeds=(6,))
def one_survey_is_enough() -> Sequence[Patch]:
    """The founder acts on reports that were never all true at the same time."""
    return [(decision, "is_confirmed", lambda own, surveys: True)]


@mutant("joins", seeds=(1,))
def seat_taken_without_fence() -> Sequence[Patch]:
    """A member that lost its disk takes its seat as if it had never had a log."""

    def take_seat(seat: Seat, leader: Report) -> JoinInfo:
        return JoinInfo(seat.id, leader.cluster_id)

    return [(decision, "take_seat", take_seat)]


@mutant("joins", seeds=(2,))
def learner_promoted_early() -> Sequence[Patch]:
    """A learner asks for its promotion before it could vote."""
    original = decision.decide_promotion

    def decide_promotion(own: Report, survey: Survey) -> Wait | Propose:
        return original(replace(own, is_healthy=True), survey)

    return [(decision, "decide_promotion", decide_promotion)]


@mutant("joins", seeds=(1,))
def founder_serves_alone() -> Sequence[Patch]:
    """The founder accepts writes before any other member has joined."""
    return [(decision, "may_begin_serving", lambda own: True)]


@mutant("joins", seeds=(0,))
def silent_member_removed() -> Sequence[Patch]:
    """A scale-down also removes a listed member that is only restarting."""
    original = decision.decide_removal

    def decide_removal(
        roster: Roster, survey: Survey, only: int = 0
    ) -> Wait | Propose | None:
        responding = {name: urls for name, urls in roster.items() if survey[urls[0]]}
        return original(responding, survey, only)

    return [(decision, "decide_removal", decide_removal)]


@mutant("joins", seeds=(43,))
def removal_ignores_health() -> Sequence[Patch]:
    """A scale-down goes ahead although a member that stays has lost its disk."""
    return [(decision, "keeps_quorum", lambda seats, healthy: True)]
