"""Membership changes that could cause a loss of quorum are rejected, as in etcd."""

from __future__ import annotations

import pytest

from revstore.errors import MEMBER_NOT_ENOUGH_STARTED, UNHEALTHY
from revstore_member.replica.cluster.membership import quorum_error
from revstore_member.state.requests import MemberChange, MemberChangeKind

ADD, REMOVE = MemberChangeKind.ADD, MemberChangeKind.REMOVE
PROMOTE = MemberChangeKind.PROMOTE


@pytest.mark.parametrize(
    ("kind", "voters", "started", "connected", "error"),
    [
        (ADD, 1, 1, 1, None),
        (ADD, 2, 1, 1, MEMBER_NOT_ENOUGH_STARTED),
        (ADD, 2, 2, 2, None),
        (ADD, 3, 3, 2, UNHEALTHY),
        (ADD, 4, 4, 3, None),
        (ADD, 5, 5, 4, None),
        (ADD, 5, 5, 3, UNHEALTHY),
        (REMOVE, 1, 1, 1, MEMBER_NOT_ENOUGH_STARTED),
        (REMOVE, 2, 2, 2, None),
        (REMOVE, 3, 3, 2, UNHEALTHY),
        (REMOVE, 5, 5, 4, None),
        (PROMOTE, 3, 3, 2, None),
        (PROMOTE, 4, 4, 1, MEMBER_NOT_ENOUGH_STARTED),
    ],
)
def test_quorum(
    kind: MemberChangeKind, voters: int, started: int, connected: int, error: object
) -> None:
    """Member 1 requests the change, and the members with the highest IDs are down."""
    change = MemberChange(kind, member_id={ADD: 0, REMOVE: 1, PROMOTE: 9}[kind])
    groups = [set(range(1, count + 1)) for count in (voters, started, connected)]
    assert quorum_error(change, *groups) == error


def test_learners_and_failed_members() -> None:
    """Voters must be connected to add a learner, but a dead voter can be removed."""
    three, two = {1, 2, 3}, {1, 2}
    learner = MemberChange(ADD, is_learner=True)
    assert quorum_error(learner, three, three, two) == UNHEALTHY
    assert quorum_error(learner, two, {1}, two) is None
    assert quorum_error(MemberChange(REMOVE, member_id=3), three, three, two) is None
