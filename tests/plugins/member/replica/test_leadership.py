"""Timeout errors name their likely cause, and leader loss is reported."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from revstore import errors
from revstore_member.replica.cluster.leadership import Leadership
from revstore_member.replica.member_state import ConsensusView
from revstore_member.replica.peers.links import Connectivity


def make_leadership(member_id, view, connectivity, events=None) -> Leadership:
    """Return a member's tracker at time 100, in a three-member cluster led by member 1."""
    view.leader, view.is_leader = 1, member_id == 1
    shell, consensus = Mock(), Mock()
    shell.clock.now.return_value = 100.0
    consensus.status().conf_state.voters = (1, 2, 3)
    return Leadership(
        settings=Mock(election_timeout_s=1.0),
        member_id=member_id,
        shell=shell,
        consensus=consensus,
        view=view,
        connectivity=connectivity,
        events=events,
    )


@pytest.mark.parametrize(
    ("member", "reachable", "started_at", "error"),
    [
        (2, None, 99.0, errors.TIMEOUT_DUE_TO_LEADER_FAIL),
        (2, None, 97.0, errors.TIMEOUT),
        (2, None, 100.5, errors.TIMEOUT),
        (2, {1, 3}, 105.0, errors.TIMEOUT),
        (2, set(), 105.0, errors.TIMEOUT_DUE_TO_CONNECTION_LOST),
        (1, set(), 105.0, errors.TIMEOUT_DUE_TO_CONNECTION_LOST),
        (1, {3}, 105.0, errors.TIMEOUT),
    ],
)
def test_timeout_error(
    member: int, reachable: set[int] | None, started_at: float, error: Exception
) -> None:
    """The error blames a recent election, or an unreachable leader or quorum."""
    connectivity = Connectivity()
    if reachable is not None:
        connectivity.links = Mock(is_reachable=reachable.__contains__)
    leadership = make_leadership(member, ConsensusView(1, 0), connectivity)
    leadership.on_leader_changed()
    assert leadership.timeout_error(started_at) is error


def test_leader_loss_is_reported_once() -> None:
    """The callback does not fire again until another leader is elected and lost."""
    view, events = ConsensusView(1, 0), Mock()
    leadership = make_leadership(2, view, Connectivity(), events)
    for start, leader, calls in ((200, 0, 1), (300, 3, 1), (400, 0, 2)):
        view.leader = leader
        for second in range(10):
            leadership.tick(start + second)
        assert events.leader_lost.notify.call_count == calls
