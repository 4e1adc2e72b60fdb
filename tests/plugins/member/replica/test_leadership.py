"""Timeout errors name their likely cause, and leader loss is reported."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from revstore import errors
from revstore_member.replica.cluster.leadership import Leadership


def make_replica(member_id: int) -> Mock:
    """Return a mock replica at time 100, in a three-member cluster led by member 1."""
    replica = Mock(leader=1, member_id=member_id, is_leader=member_id == 1)
    replica.settings.election_timeout_s = 1.0
    replica.clock.now.return_value = 100.0
    replica.consensus.status().conf_state.voters = (1, 2, 3)
    return replica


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
    replica = make_replica(member)
    replica.links = None if reachable is None else Mock()
    replica.is_reachable = (reachable or set()).__contains__
    leadership = Leadership(replica)
    leadership.on_leader_changed()
    assert leadership.timeout_error(started_at) is error


def test_leader_loss_is_reported_once() -> None:
    """The callback does not fire again until another leader is elected and lost."""
    replica = make_replica(2)
    leadership = Leadership(replica)
    for start, leader, calls in ((200, 0, 1), (300, 3, 1), (400, 0, 2)):
        replica.leader = leader
        for second in range(10):
            leadership.tick(start + second)
        assert replica.events.leader_lost.notify.call_count == calls
