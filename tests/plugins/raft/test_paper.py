"""Rules from the extended Raft paper and Ongaro's thesis, cited by section."""

from __future__ import annotations

import struct

import pytest

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import (
    ConfChangeType,
    Message,
    ProposalDropped,
    Role,
)
from revstore.types import Entry, EntryType
from revstore_raft import changes, reads, roles, step
from revstore_raft.election import CAMPAIGN_TRANSFER
from revstore_raft.membership import encode_change
from revstore_raft.state import Raft
from tests.plugins.raft.support import (
    ADD,
    ELECTION_TICKS,
    REMOVE,
    T,
    campaign,
    elect,
    make_append,
    make_change,
    make_entries,
    make_member,
    make_snapshot,
    persist,
    propose,
    receive,
    stub_storage,
    take,
    tick,
)


def ack(raft: Raft, *followers: int, index: int) -> None:
    for follower in followers:
        receive(raft, T.APP_RESP, follower, index=index)


def append(raft: Raft, term: int, after: tuple[int, int], *terms: int) -> Message:
    """Deliver an append and return the response."""
    step.step(raft, make_append(term, after, *terms))
    return take(raft, T.APP_RESP)[-1]


def request_vote(raft: Raft, term: int, last: tuple[int, int] = (9, 9)) -> list[bool]:
    """Request a vote for member 3; return [granted], or [] if it is ignored."""
    take(raft)
    receive(raft, T.VOTE, 3, term=term, log_term=last[0], index=last[1])
    assert all(message.type is T.VOTE_RESP for message in raft.after_append)
    return [not message.reject for message in take(raft)]


def read(raft: Raft) -> None:
    step.step(raft, Message(T.READ_INDEX, entries=(Entry(0, 0, b"r"),)))


def log_terms(raft: Raft) -> list[int | None]:
    return [raft.log.term(index) for index in range(1, raft.log.last_index + 1)]


def change_entry(index: int, action: ConfChangeType, member: int) -> Entry:
    kind, data = encode_change(make_change((action, member)))
    return Entry(1, index, data, kind)


# ---- Section 5.1: terms ----


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE, Role.LEADER])
def test_higher_term_is_adopted(role: Role) -> None:
    """5.1: a server that sees a higher term adopts it and becomes a follower."""
    raft = make_member(term=1)
    if role is Role.CANDIDATE:
        campaign(raft)
    elif role is Role.LEADER:
        elect(raft)
    receive(raft, T.APP, 2, term=9)
    assert (raft.term, raft.role, raft.leader) == (9, Role.FOLLOWER, 2)


def test_lower_term_is_ignored() -> None:
    """5.1: a request with a stale term is rejected."""
    raft = make_member(term=5)
    receive(raft, T.APP, 2, term=4, entries=(Entry(4, 1),), commit=1)
    assert (raft.term, raft.leader, raft.log.last_index) == (5, 0, 0)
    assert take(raft) == []


def test_stale_candidate_is_rejected() -> None:
    """5.1: the rejection contains the current term, so the candidate steps down."""
    raft = make_member(term=5, respond_to_stale_candidates=True)
    receive(raft, T.VOTE, 2, term=4, log_term=9, index=9)
    (rejection,) = take(raft, T.VOTE_RESP)
    assert (rejection.reject, rejection.term) == (True, 5)
    candidate = make_member(id=2, term=3)
    campaign(candidate)
    step.step(candidate, rejection)
    assert (candidate.role, candidate.term) == (Role.FOLLOWER, 5)


# ---- Section 5.2: elections ----


def test_servers_start_as_followers() -> None:
    """5.2: servers start as followers."""
    assert make_member().role is Role.FOLLOWER


def test_leader_sends_heartbeats() -> None:
    """5.2: leaders send periodic heartbeats to all followers."""
    raft = elect(make_member())
    tick(raft)
    assert [m.to for m in take(raft, T.HEARTBEAT)] == [2, 3]


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE])
def test_timeout_starts_an_election(role: Role) -> None:
    """5.2: on timeout, a member bumps its term, votes for itself and requests votes."""
    raft = make_member(term=1)
    if role is Role.CANDIDATE:
        campaign(raft)
        take(raft)
    before = raft.term
    for _ in range(2 * ELECTION_TICKS):
        tick(raft)
        if raft.term > before:
            break
    assert (raft.term, raft.vote, raft.role) == (before + 1, 1, Role.CANDIDATE)
    requests = [(m.to, m.term) for m in take(raft, T.VOTE)]
    assert requests == [(2, before + 1), (3, before + 1)]


@pytest.mark.parametrize(
    ("votes", "rejections", "role"),
    [
        ((), (), Role.CANDIDATE),
        ((2, 3), (), Role.LEADER),
        ((2, 3), (4, 5), Role.LEADER),
        ((2,), (3, 4), Role.CANDIDATE),
        ((2,), (3, 4, 5), Role.FOLLOWER),
        ((2, 2, 2), (), Role.CANDIDATE),
    ],
)
def test_majority_elects_a_leader(
    votes: tuple[int, ...], rejections: tuple[int, ...], role: Role
) -> None:
    """5.2: a candidate needs votes from a majority of distinct servers."""
    raft = make_member(voters=(1, 2, 3, 4, 5))
    campaign(raft)
    persist(raft)
    for sender in votes:
        receive(raft, T.VOTE_RESP, sender)
    for sender in rejections:
        receive(raft, T.VOTE_RESP, sender, reject=True)
    assert raft.role is role


@pytest.mark.parametrize(("vote", "granted"), [(0, True), (3, True), (2, False)])
def test_one_vote_per_term(vote: int, granted: bool) -> None:
    """5.2: each server votes at most once per term, first come, first served."""
    assert request_vote(make_member(term=1, vote=vote), 1, (0, 0)) == [granted]


def test_candidate_follows_the_leader_of_its_term() -> None:
    """5.2: a candidate steps down when it discovers a leader in its own term."""
    raft = make_member()
    campaign(raft)
    receive(raft, T.HEARTBEAT, 2)
    assert (raft.role, raft.leader, raft.term) == (Role.FOLLOWER, 2, 1)


def test_timeouts_are_random() -> None:
    """5.2: election timeouts are chosen randomly from a fixed interval."""
    raft = make_member()
    timeouts = set()
    for _ in range(500):
        roles.randomize_election_timeout(raft)
        timeouts.add(raft.randomized_election_ticks)
    assert timeouts == set(range(ELECTION_TICKS, 2 * ELECTION_TICKS))


# ---- Section 5.3: log replication ----


def test_leader_appends_and_replicates() -> None:
    """5.3: the leader appends a command to its log and sends it to all followers."""
    raft = elect(make_member())
    propose(raft, b"x")
    assert raft.log.last_index == 2
    assert raft.tracker.get(2) is not None
    ack(raft, 2, index=1)
    sends = [m for m in take(raft, T.APP) if m.entries]
    assert [entry.data for m in sends for entry in m.entries if m.to == 2] == [b"x"]


def test_majority_commits_an_entry() -> None:
    """5.3: an entry is committed when it is replicated on a majority."""
    raft = elect(make_member(voters=(1, 2, 3, 4, 5)))
    propose(raft, b"x")
    persist(raft)
    ack(raft, 2, index=2)
    assert raft.log.committed == 0
    ack(raft, 3, index=2)
    assert raft.log.committed == 2


def test_earlier_entries_are_also_committed() -> None:
    """5.3: committing an entry commits all earlier ones, even from past leaders."""
    raft = elect(make_member(1, 2, term=2))
    ack(raft, 2, index=3)
    assert raft.log.committed == 3
    assert [e.index for e in raft.log.next_committed(False)] == [1, 2, 3]


def test_followers_receive_the_commit_index() -> None:
    """5.3: a follower learns the commit index from the leader's appends."""
    raft = make_member(term=1)
    receive(raft, T.APP, 2, entries=make_entries(0, 1, 1), commit=1)
    assert raft.log.committed == 1


def test_append_requires_the_previous_entry() -> None:
    """5.3: an append is rejected if the log does not contain the preceding entry."""
    raft = make_member(1, 2, term=2)
    assert append(raft, 3, (3, 3)).reject
    assert append(raft, 3, (1, 2)).reject
    assert not append(raft, 3, (2, 2)).reject
    assert not append(raft, 3, (0, 0)).reject


@pytest.mark.parametrize(
    ("previous", "terms", "result"),
    [
        ((2, 2), (3,), [1, 2, 3]),
        ((1, 1), (3, 4), [1, 3, 4]),
        ((0, 0), (1,), [1, 2]),
        ((0, 0), (3,), [3]),
    ],
)
def test_conflicting_entries_are_replaced(
    previous: tuple[int, int], terms: tuple[int, ...], result: list[int]
) -> None:
    """5.3: the log is truncated at the first conflict; matching entries are kept."""
    raft = make_member(1, 2, term=2)
    append(raft, 4, previous, *terms)
    assert log_terms(raft) == result


def test_rejections_skip_terms() -> None:
    """5.3: a rejection's hint skips a whole term of conflicting entries."""
    raft = make_member(1, 2, 2, 2, 2, term=2)
    rejection = append(raft, 5, (4, 6))
    assert (rejection.reject, rejection.reject_hint, rejection.log_term) == (True, 5, 2)
    leader = elect(make_member(1, 1, 1, 4, 4, term=4))
    progress = leader.tracker.progress[2]
    assert progress.next == 6
    receive(leader, T.APP_RESP, 2, index=5, reject=True, reject_hint=5, log_term=2)
    (probe,) = [m for m in take(leader, T.APP) if m.to == 2]
    assert (probe.log_term, probe.index) == (1, 3)


def test_leader_does_not_change_its_log() -> None:
    """5.3: a leader never overwrites or deletes entries in its log."""
    raft = elect(make_member(1, 2, term=2))
    before = log_terms(raft)
    receive(raft, T.APP, 2, entries=(Entry(raft.term, 1),))
    assert log_terms(raft) == before


# ---- Section 5.4: safety ----


def test_vote_requires_an_up_to_date_log() -> None:
    """5.4.1: a voter rejects a candidate if its own log is more up to date."""
    cases = {(2, 2): True, (3, 1): True, (2, 3): True, (2, 1): False, (1, 9): False}
    for last, granted in cases.items():
        assert request_vote(make_member(1, 2, term=2), 3, last) == [granted], last


def test_old_terms_are_not_committed_by_counting() -> None:
    """5.4.2: only current-term entries are committed by counting replicas."""
    raft = elect(make_member(1, 2, term=2))
    ack(raft, 2, 3, index=2)
    assert raft.log.committed == 0
    ack(raft, 2, index=3)
    assert raft.log.committed == 3


def test_committed_entries_are_never_replaced() -> None:
    """5.4.3: replacing a committed entry raises an error."""
    raft = make_member(1, 1, term=1, commit=2)
    with pytest.raises(InvariantViolation, match="committed"):
        raft.log.append((Entry(2, 2),))
    assert append(raft, 2, (0, 0), 2).index == 2
    assert log_terms(raft) == [1, 1]


# ---- Section 7, thesis chapter 5: compaction ----


def test_lagging_follower_gets_a_snapshot() -> None:
    """7: a leader sends a snapshot if it has discarded the entries to be sent."""
    raft = elect(make_member(1, 1, 1, term=1, commit=3, snapshot=make_snapshot(3, 1)))
    stub_storage(raft).compact(3)
    receive(raft, T.APP_RESP, 2, index=3, reject=True, reject_hint=0)
    (message,) = take(raft, T.SNAP)
    assert message.snapshot is not None
    assert (message.to, message.snapshot.meta.index) == (2, 3)
    propose(raft, b"x")
    assert [m.to for m in take(raft, T.APP)] == []


def test_snapshot_replaces_the_log() -> None:
    """7: a follower discards its log if the snapshot is newer."""
    raft = make_member(1, 1, term=1)
    receive(raft, T.SNAP, 2, term=2, snapshot=make_snapshot(9, 2, 1, 2))
    assert (raft.log.last_index, raft.log.committed) == (9, 9)
    assert raft.tracker.membership.voters() == [1, 2]
    assert take(raft, T.APP_RESP)[0].index == 9


def test_entries_after_a_snapshot_are_kept() -> None:
    """7: if the log contains the snapshot's last entry, later entries are kept."""
    raft = make_member(1, 1, 1, term=1)
    receive(raft, T.SNAP, 2, term=1, snapshot=make_snapshot(2, 1))
    assert (raft.log.last_index, raft.log.committed) == (3, 2)


# ---- Section 8, thesis 6.4: reads ----


def test_reads_wait_for_first_commit() -> None:
    """8: a leader must commit an entry in its own term before it serves reads."""
    raft = elect(make_member(1, term=1, commit=1))
    read(raft)
    assert take(raft, T.HEARTBEAT) == []
    ack(raft, 2, index=2)
    assert take(raft, T.HEARTBEAT) != []


def test_reads_require_a_majority() -> None:
    """8: a leader exchanges heartbeats with a majority before it responds to a read."""
    raft = elect(make_member(voters=(1, 2, 3, 4, 5)))
    ack(raft, 2, 3, index=1)
    take(raft)
    tick(raft)
    old = take(raft, T.HEARTBEAT)[0].context
    read(raft)
    context = take(raft, T.HEARTBEAT)[0].context

    for sender in (2, 3, 4, 5):
        receive(raft, T.HEARTBEAT_RESP, sender, context=old)
    receive(raft, T.HEARTBEAT_RESP, 2, context=context)
    receive(raft, T.HEARTBEAT_RESP, 2, context=context)
    assert raft.read_states == []
    receive(raft, T.HEARTBEAT_RESP, 3, context=context)
    assert [(s.index, s.context) for s in raft.read_states] == [(1, b"r")]


def test_lease_expires() -> None:
    """6.4.1: a lease is valid for less than an election timeout after the heartbeat."""
    raft = elect(make_member(check_quorum=True, lease_reads=True))
    ack(raft, 2, index=1)
    tick(raft)
    context = take(raft, T.HEARTBEAT)[0].context
    assert reads.index_now(raft) is None
    receive(raft, T.HEARTBEAT_RESP, 2, context=context)
    ticks = 0
    while reads.index_now(raft) is not None:
        tick(raft)
        ticks += 1
    assert 0 < ticks < ELECTION_TICKS - 1


def test_promise_is_valid_in_later_terms() -> None:
    """6.4.1: confirming a lease blocks voting until it expires, even in later terms."""
    raft = make_member(term=1, check_quorum=True, lease_reads=True)
    raft.ticks += ELECTION_TICKS
    receive(raft, T.HEARTBEAT, 2, term=1)
    receive(raft, T.VOTE_RESP, 3, term=5, reject=True)
    assert (raft.term, raft.leader) == (5, 0)
    take(raft)
    for term in (5, 6):
        assert request_vote(raft, term) == []
    raft.ticks += ELECTION_TICKS
    assert request_vote(raft, 6) == [True]


def test_restarted_member_does_not_vote_immediately() -> None:
    """6.4.1: a member may have confirmed a lease before it restarted."""
    raft = make_member(term=1, check_quorum=True, lease_reads=True)
    for _ in range(ELECTION_TICKS):
        assert request_vote(raft, 2) == []
        raft.ticks += 1
    assert request_vote(raft, 2) == [True]


def test_reads_are_dropped_when_leadership_ends() -> None:
    """8: a deposed leader's pending reads are not served in a later term."""
    raft = elect(make_member())
    ack(raft, 2, index=1)
    read(raft)
    assert raft.reads.size() == 1
    receive(raft, T.HEARTBEAT, 2, term=raft.term + 1)
    elect(raft)
    assert raft.reads.size() == 0


# ---- Thesis chapters 3 and 4: transfer and membership ----


def test_transfer_requests_a_campaign() -> None:
    """3.10: proposals are dropped, and TimeoutNow is sent once the target is ready."""
    raft = elect(make_member())
    step.step(raft, Message(T.TRANSFER_LEADER, sender=2))
    assert take(raft, T.TIMEOUT_NOW) == []
    with pytest.raises(ProposalDropped):
        propose(raft, b"x")
    ack(raft, 2, index=1)
    assert [m.to for m in take(raft, T.TIMEOUT_NOW)] == [2]


def test_transfer_times_out() -> None:
    """3.10: after an election timeout, the leader accepts proposals again."""
    raft = elect(make_member())
    step.step(raft, Message(T.TRANSFER_LEADER, sender=2))
    tick(raft, ELECTION_TICKS)
    propose(raft, b"x")
    assert raft.log.last_index == 2


def test_transfer_target_skips_pre_vote() -> None:
    """3.10, 4.2.3: members vote for the target even though they have a leader."""
    raft = make_member(pre_vote=True, check_quorum=True)
    receive(raft, T.HEARTBEAT, 2, term=1)
    take(raft)
    receive(raft, T.TIMEOUT_NOW, 2)
    requests = take(raft, T.VOTE)
    assert [m.context for m in requests] == [CAMPAIGN_TRANSFER] * 2
    voter = make_member(id=3, pre_vote=True, check_quorum=True)
    receive(voter, T.HEARTBEAT, 2, term=1)
    step.step(voter, requests[-1])
    assert [m.reject for m in take(voter, T.VOTE_RESP)] == [False]


def test_members_with_a_leader_ignore_candidates() -> None:
    """4.2.3: a vote request within the minimum election timeout has no effect."""
    raft = make_member(check_quorum=True)
    receive(raft, T.HEARTBEAT, 2, term=1)
    take(raft)
    receive(raft, T.VOTE, 3, term=2, log_term=9, index=9)
    assert (raft.term, take(raft)) == (1, [])


def test_learners_do_not_vote() -> None:
    """4.2.1: learners receive entries, but do not count toward a majority."""
    raft = elect(make_member(voters=(1, 2, 3), learners=(4, 5)))
    raft.tracker.progress[4].flow_paused = False
    propose(raft, b"x")
    assert 4 in {m.to for m in take(raft, T.APP)}
    ack(raft, 4, 5, index=1)
    assert raft.log.committed == 0
    ack(raft, 2, index=1)
    assert raft.log.committed == 1


def test_one_change_at_a_time() -> None:
    """4.1: a second membership change is dropped while the first is unapplied."""
    raft = elect(make_member())
    ack(raft, 2, index=1)
    raft.log.accept_applying(1, 0, True)
    raft.log.applied_to(1, 0)
    for member in (4, 5):
        receive(raft, T.PROP, 1, entries=(change_entry(0, ADD, member),))
    entries = raft.log.unstable.next_entries()
    assert [e.type for e in entries] == [EntryType.CONF_CHANGE, EntryType.NORMAL]


def test_joint_consensus_requires_both_majorities() -> None:
    """4.3: during joint consensus, decisions need majorities of both configurations."""
    raft = elect(make_member(voters=(1, 2, 3)))
    ack(raft, 2, index=1)
    changes.apply(raft, make_change((ADD, 4), (ADD, 5), (REMOVE, 2), (REMOVE, 3)))
    propose(raft, b"x")
    persist(raft)
    ack(raft, 4, 5, index=2)
    assert raft.log.committed == 1
    ack(raft, 3, index=2)
    assert raft.log.committed == 2


def test_removed_leader_steps_down() -> None:
    """4.2.2: a leader that is not in the new configuration steps down."""
    raft = elect(make_member(step_down_on_removal=True))
    changes.apply(raft, make_change((REMOVE, 1)))
    assert raft.role is Role.FOLLOWER
    campaign(raft)
    assert raft.role is Role.FOLLOWER


def test_unapplied_change_prevents_a_campaign() -> None:
    """4.1, adapted: a member applies committed changes before it campaigns."""
    raft = make_member(term=1)
    entries = (change_entry(1, ADD, 4), Entry(1, 2))
    receive(raft, T.APP, 2, term=1, entries=entries, commit=1)
    campaign(raft)
    assert (raft.role, raft.term) == (Role.FOLLOWER, 1)
    raft.log.accept_applying(1, 0, True)
    raft.log.applied_to(1, 0)
    campaign(raft)
    assert raft.role is Role.CANDIDATE


# ---- Thesis 6.2, 9.6, 10.2.1 ----


@pytest.mark.parametrize("pre_vote", [True, False])
def test_candidate_that_discovers_a_change_steps_down(pre_vote: bool) -> None:
    """4.1: a rejection can reveal that a candidate's membership is stale (seed 782)."""
    raft = make_member(1, 1, 1, term=1, commit=1, pre_vote=pre_vote)
    stub_storage(raft).append([change_entry(2, REMOVE, 1), Entry(1, 3)])
    raft.log.applied_to(1, 0)
    campaign(raft)
    assert raft.role is (Role.PRE_CANDIDATE if pre_vote else Role.CANDIDATE)
    response_type = T.PRE_VOTE_RESP if pre_vote else T.VOTE_RESP
    receive(raft, response_type, 2, reject=True, context=struct.pack(">QQ", 2, 1))
    assert (raft.log.committed, raft.role) == (2, Role.FOLLOWER)
    for voter in (1, 3):
        receive(raft, response_type, voter, term=raft.term + pre_vote)
    campaign(raft)
    assert (raft.log.committed, raft.role) == (2, Role.FOLLOWER)


def test_leader_without_quorum_steps_down() -> None:
    """6.2: a leader steps down after an election timeout without a quorum."""
    raft = elect(make_member(check_quorum=True))
    tick(raft, 2 * ELECTION_TICKS)
    assert (raft.role, raft.leader) == (Role.FOLLOWER, 0)


def test_pre_vote_does_not_change_terms() -> None:
    """9.6: a pre-vote changes neither the candidate's term nor the voter's."""
    raft = make_member(term=3, pre_vote=True)
    campaign(raft)
    assert (raft.term, raft.vote, raft.role) == (3, 0, Role.PRE_CANDIDATE)
    (request, _) = take(raft, T.PRE_VOTE)
    assert request.term == 4
    voter = make_member(id=2, term=3, pre_vote=True)
    step.step(voter, request)
    assert (voter.term, voter.vote) == (3, 0)
    assert [(m.term, m.reject) for m in take(voter)] == [(4, False)]


def test_leader_replicates_before_its_own_write() -> None:
    """10.2.1: the leader replicates first, and counts its own copy once written."""
    raft = elect(make_member())
    ack(raft, 2, index=1)
    propose(raft, b"x")
    assert [e.data for m in raft.messages if m.to == 2 for e in m.entries] == [b"x"]
    progress = raft.tracker.progress[1]
    assert progress.match == 1
    persist(raft)
    assert progress.match == 2


def test_responses_wait_for_the_write() -> None:
    """Figure 2: state is updated on stable storage before responding to RPCs."""
    raft = make_member(term=1)
    receive(raft, T.APP, 2, term=1)
    receive(raft, T.VOTE, 3, term=2, log_term=9, index=9)
    assert [m.type for m in raft.messages] == []
    assert [m.type for m in raft.after_append] == [T.APP_RESP, T.VOTE_RESP]


def test_invalid_role_changes_raise() -> None:
    """Figure 4: there are no other transitions between roles."""
    raft = elect(make_member())
    assert (Role.LEADER, Role.CANDIDATE) not in roles.TRANSITIONS
    with pytest.raises(InvariantViolation, match="cannot become"):
        roles.become_candidate(raft)
    with pytest.raises(InvariantViolation, match="cannot become"):
        roles.become_pre_candidate(raft)
    roles.become_follower(raft, raft.term, 0)
    with pytest.raises(InvariantViolation, match="cannot become"):
        roles.become_leader(raft)
