"""With ``skip_repeats``, fewer messages are sent, and every loss is still repaired."""

import pytest

from revstore_raft import responses
from tests.plugins.raft.support import (
    T,
    elect,
    make_entries,
    make_member,
    persist,
    propose,
    receive,
    take,
    tick,
)


def leader_with_entry_in_flight(**settings):
    raft = elect(make_member(**settings))
    receive(raft, T.APP_RESP, 2, index=1)
    propose(raft, b"x")
    persist(raft)
    take(raft)
    return raft


def appends_after_heartbeats(raft, count):
    appends = []
    for _ in range(count):
        receive(raft, T.HEARTBEAT_RESP, 2)
        appends += take(raft, T.APP)
    return appends


def responses_to_empty_append(raft, commit, term=1):
    receive(raft, T.APP, 2, term=term, log_term=1, index=9, commit=commit)
    assert raft.log.committed == commit
    return [message.index for message in take(raft, T.APP_RESP)]


def follower_with_entries(**settings):
    raft = make_member(term=1, **settings)
    receive(raft, T.APP, 2, entries=make_entries(0, *[1] * 9))
    persist(raft)
    assert [message.index for message in take(raft, T.APP_RESP)] == [9]
    return raft


@pytest.mark.parametrize(("skip_repeats", "expected"), [(True, 1), (False, 5)])
def test_leader_checks_for_a_loss_once_in_each_tick(skip_repeats, expected):
    """Further heartbeat responses cause no append until the next tick."""
    raft = leader_with_entry_in_flight(skip_repeats=skip_repeats)
    for _ in range(3):
        appends = appends_after_heartbeats(raft, 5)
        assert [(m.index, m.entries) for m in appends] == [(2, ())] * expected
        tick(raft)


def test_an_append_replaces_only_an_unsent_empty_one():
    """The next append carries the commit index, and no entries are dropped."""
    raft = leader_with_entry_in_flight(skip_repeats=True)
    receive(raft, T.APP_RESP, 3, index=1)
    take(raft)
    receive(raft, T.APP_RESP, 2, index=2)
    assert [(m.to, m.entries) for m in raft.messages] == [(2, ()), (3, ())]
    propose(raft, b"y")
    propose(raft, b"z")
    sent = [(m.to, m.index, len(m.entries), m.commit) for m in take(raft, T.APP)]
    assert sent == [(2, 2, 1, 2), (3, 2, 1, 2), (2, 3, 1, 2), (3, 3, 1, 2)]


def test_leader_probes_a_follower_after_every_heartbeat():
    """The limit applies only to a follower whose log is known to match."""
    raft = leader_with_entry_in_flight(skip_repeats=True)
    appends_after_heartbeats(raft, 1)
    responses.forget_progress(raft, 2)
    assert len(appends_after_heartbeats(raft, 2)) == 2


@pytest.mark.parametrize(("skip_repeats", "first"), [(True, []), (False, [9])])
def test_follower_answers_every_other_commit_notice(skip_repeats, first):
    """A lost acknowledgement is repeated even if the commit index keeps rising."""
    raft = follower_with_entries(skip_repeats=skip_repeats)
    answers = [responses_to_empty_append(raft, commit) for commit in range(1, 5)]
    assert answers == [first, [9], first, [9]]


def test_follower_answers_a_check_for_loss_and_a_new_leader():
    """Only a commit notice in the same term goes unanswered."""
    raft = follower_with_entries(skip_repeats=True)
    assert responses_to_empty_append(raft, commit=0) == [9]
    assert responses_to_empty_append(raft, commit=1, term=2) == [9]
