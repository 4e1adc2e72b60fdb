"""Each decision function agrees with the table in its docstring, for every input.

A table is a list of rows here too, and the first row that matches applies.
"""

from itertools import product
from unittest.mock import Mock

from msgspec.structs import replace

from revstore.interfaces.recoveries import Findings, ForcedRecovery, decide
from revstore_features.integrity.agreement.check import needs_marker
from revstore_features.integrity.identity.copy_decision import (
    CopyAction,
    CopyFindings,
    GivenFlags,
    RecordedFlags,
    Responder,
    decide_copy,
)
from revstore_features.integrity.identity.force_decision import (
    ForceFindings,
    PeerState,
    decide_force,
)
from revstore_features.integrity.identity.rejections import Rejections
from revstore_member.replica.peers.identity_status import IdentityStatus
from revstore_member.replica.peers.peer_status import KnownMember, PeerStatus
from revstore_member.replica.startup.force_record import FlagAge
from tests.support.tables import first_match, switches

HERE = frozenset({"http://a:2380"})
ELSEWHERE = frozenset({"http://x:2380"})


def test_meeting_another_branch():
    """``decide``, for all findings."""
    for flags, *times in product(switches(5), (0, 1), (0, 1)):
        found = Findings(*flags, *times)
        assert decide(found).name == first_match(
            (found.is_removed and found.kept_quorum, "SERVE_SPLIT"),
            (
                found.is_removed and found.can_rejoin and not found.has_extra_writes,
                "REJOIN",
            ),
            (found.is_removed, "STOP"),
            (found.chosen_at > found.other_chosen_at, "SERVE"),
            (found.other_has_extra_writes, "STOP"),
            (True, "SERVE"),
        ), found


def test_force_flag():
    """``decide_force``, for all findings."""
    for age, peers, flags in product(FlagAge, PeerState, switches(2)):
        found = ForceFindings(age, peers, *flags)
        assert decide_force(found).name == first_match(
            (found.is_copy, "FORCE"),
            (age is FlagAge.NEW and peers is PeerState.WORKING, "REFUSE"),
            (age is FlagAge.NEW, "FORCE"),
            (peers is not PeerState.LOST, "IGNORE"),
            (age is FlagAge.REBOOTED, "IGNORE"),
            (not found.has_waited, "WAIT"),
            (True, "FORCE"),
        ), found


def test_copies():
    """``decide_copy``, for all findings of a member that was given its flags."""
    places = (HERE, ELSEWHERE)
    cases = product(("live", "new"), places, places, Responder, switches(6))
    for token, urls, listed, responder, (was_copy, *flags) in cases:
        recorded = RecordedFlags("live", HERE, was_copy)
        found = CopyFindings(
            GivenFlags(token, urls), recorded, listed, responder, *flags
        )
        has_twin = was_copy or found.is_connected_elsewhere
        is_clone = token == "new" and has_twin and not found.is_alone
        is_copy = first_match(
            (found.was_dialed, False),
            (found.is_alone and urls == listed, False),
            (responder is Responder.ITSELF and not is_clone, False),
            (responder is not Responder.NONE or was_copy, True),
            (found.is_forced and urls != listed, True),
            (token == "new" and urls not in (HERE, listed), True),
            (True, False),
        )
        runs = decide_copy(found).action in (CopyAction.ACCEPT, CopyAction.PRESUME)
        assert runs != is_copy, found


def test_rejections():
    """``Rejections``, for member 1, which peer 2 rejects."""
    for responds, has_removed, lists_us, was_connected, works in switches(5):
        recoveries = (ForcedRecovery(1.0, frozenset({1 if has_removed else 3})),)
        identity = IdentityStatus(
            9, False, frozenset(), 2.0, recoveries, 0.0, frozenset()
        )
        ids = (1, 2) if lists_us else (2,)
        members = tuple(KnownMember(each, (), True) for each in ids)
        peer = replace(PeerStatus(2, 7, members, (), frozenset()), identity=identity)
        replica = Mock(member_id=1, read=lambda done: done(None))
        replica.clock.now.return_value = 0.0
        replica.leadership.majority_s.return_value = 60.0 if works else 0.5
        removal = replica.membership.removal
        removal.hearsay = {2}
        removal.waited_s.return_value = 1.0
        rejections = Rejections(replica)
        rejections.on_connected({2} if was_connected else ())
        if responds:
            rejections.on_status(peer)
        rejections.verify_doubtful({2} if responds else ())
        is_ignored = first_match(
            (responds and has_removed, True),
            (not responds or was_connected, works),
            (True, False),
        )
        assert rejections.is_ignoring_any == is_ignored
        if is_ignored:
            removal.disregard.assert_called_with({2})
        # Only a peer that may be in a cluster of its own stays ignored at its next status.
        rejections.on_status(peer)
        stays = has_removed or (is_ignored and was_connected and not lists_us)
        assert rejections.is_ignoring_any == stays


def test_markers():
    """Only an incomplete round proposes a marker, if none exists and there is a leader."""
    names = ("is_complete", "is_at_marker", "has_newer_marker", "has_leader")
    proposing = [
        flags
        for flags in switches(4)
        if needs_marker(**dict(zip(names, flags, strict=True)))
    ]
    assert proposing == [(False, False, False, True)]
