"""Role transitions. docs/design/raft-core.md mirrors the ``TRANSITIONS`` table."""

from __future__ import annotations

from typing import Final

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import Role
from revstore.types import Entry
from revstore_raft import replication
from revstore_raft.read_queue import ReadQueue
from revstore_raft.state import NONE, Raft

_F, _P, _C, _L = Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER

TRANSITIONS: Final[dict[tuple[Role, Role], str]] = {
    (_F, _F): "it discovered a higher term or the current term's leader",
    (_F, _P): "the election timeout expired; pre-vote is enabled",
    (_F, _C): (
        "the election timeout expired or leadership is being transferred to it; "
        "pre-vote is disabled or skipped"
    ),
    (_P, _P): "the pre-vote timed out",
    (_P, _C): "a quorum would vote for it",
    (_P, _F): (
        "it lost the pre-vote, or discovered a leader, a higher term or a committed "
        "membership change"
    ),
    (_C, _P): "the election timed out; pre-vote is enabled",
    (_C, _C): "the election timed out; pre-vote is disabled",
    (_C, _L): "a quorum voted for it",
    (_C, _F): (
        "it lost the election, or discovered a leader, a higher term or a committed "
        "membership change"
    ),
    (_L, _F): "it discovered a higher term, lost its quorum, or was removed",
}


def become_follower(raft: Raft, term: int, leader: int) -> None:
    """Become a follower of ``leader`` (0 if unknown) in ``term``."""
    _enter(raft, Role.FOLLOWER)
    _reset(raft, term)
    raft.leader = leader


def become_pre_candidate(raft: Raft) -> None:
    """Start a pre-vote without changing the term or vote."""
    _enter(raft, Role.PRE_CANDIDATE)
    raft.tracker.votes.clear()
    raft.leader = NONE


def become_candidate(raft: Raft) -> None:
    """Start a new term and vote for ourselves."""
    _enter(raft, Role.CANDIDATE)
    _reset(raft, raft.term + 1)
    raft.vote = raft.id


def become_leader(raft: Raft) -> None:
    """Lead the current term and append its first entry, which the caller sends."""
    _enter(raft, Role.LEADER)
    _reset(raft, raft.term)
    raft.leader = raft.id
    self_progress = raft.tracker.get(raft.id)
    if self_progress is None:
        raise InvariantViolation("a non-member was elected leader")
    # The leader tracks its own progress the same way as a follower's.
    self_progress.become_replicate()
    # The leader is part of the quorum that ``election.check_quorum`` looks for.
    self_progress.recent_active = True
    # The log may contain an unapplied membership change. It is cheaper to block new
    # changes until the existing entries are applied than to search for it.
    raft.pending_change_index = raft.log.last_index
    raft.term_first_index = raft.log.last_index + 1
    # Older entries can only be committed along with one from this term. Without this
    # entry, they and all reads would wait for the next write (paper, sections 5.4.2 and
    # 8).
    empty_entry = Entry(raft.term, raft.term_first_index)
    if not replication.append_as_leader(raft, (empty_entry,)):
        raise InvariantViolation("a new leader's empty entry was rejected")


def _enter(raft: Raft, role: Role) -> None:
    if (raft.role, role) not in TRANSITIONS:
        raise InvariantViolation(f"a {raft.role} cannot become {role}")
    raft.role = role


def _reset(raft: Raft, term: int) -> None:
    """Move to ``term``, and forget what belonged to the previous role."""
    _set_term(raft, term)
    raft.leader = NONE
    raft.tracker.votes.clear()
    raft.election_elapsed = 0
    randomize_election_timeout(raft)
    _reset_leader_state(raft)
    _reset_progress(raft)


def _set_term(raft: Raft, term: int) -> None:
    if term < raft.term:
        raise InvariantViolation(f"term went backwards from {raft.term} to {term}")
    # The vote outlives a role change within its term. A candidate that has given up
    # could otherwise vote a second time (paper, section 5.2).
    if term != raft.term:
        raft.term = term
        raft.vote = NONE


def _reset_leader_state(raft: Raft) -> None:
    raft.heartbeat_elapsed = 0
    raft.transfer_target = NONE
    raft.lease_invalidated = False
    raft.pending_change_index = 0
    # Existing entries are not counted, which ``release_uncommitted`` allows for.
    raft.uncommitted_bytes = 0
    # Responses to an earlier term's heartbeats do not show who leads this one.
    raft.reads = ReadQueue()


def _reset_progress(raft: Raft) -> None:
    # Another leader may replace what the followers have acknowledged, so each term
    # probes their logs anew, backwards from the end of ours (paper, section 5.3).
    next_index = raft.log.last_index + 1
    for member, progress in raft.tracker.members:
        progress.reset(next_index)
        if member == raft.id:
            # The last entries may not be durable yet. This is safe, because only
            # entries from the new term are committed by counting replicas.
            progress.match = raft.log.last_index


def randomize_election_timeout(raft: Raft) -> None:
    """Choose a random election timeout (paper, section 5.2).

    With a fixed timeout, members would often campaign at the same time and split the
    vote.
    """
    base = raft.config.election_ticks
    raft.randomized_election_ticks = base + raft.random.randrange(base)
