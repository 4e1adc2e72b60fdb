"""Elections, pre-vote (thesis, section 9.6) and check-quorum (section 6.2).

A higher term deposes the leader, even if it comes from a member that was cut off and
cannot win. So a member first asks whether it would win, and only then raises its term:

    timeout --> PRE_VOTE --quorum--> VOTE --quorum--> leader
                                      ^
    TIMEOUT_NOW (``transfer.py``) ----+
"""

from __future__ import annotations

import struct
from enum import Enum

from revstore.interfaces.consensus import Message, MessageType, Role
from revstore_raft import replication, roles
from revstore_raft.state import NONE, Raft
from revstore_raft.tracker import VoteResult

CAMPAIGN_TRANSFER = b"CampaignTransfer"
"""Marks a vote request as part of a leadership transfer, overriding ``in_lease``."""

_LAST_COMMITTED = struct.Struct(">QQ")
"""Index and term of the voter's last committed entry, sent with its response."""


class Campaign(Enum):
    PRE_VOTE = "pre-vote"
    ELECTION = "election"
    TRANSFER = "transfer"


def start_campaign(raft: Raft, kind: Campaign) -> None:
    """Campaign, unless this member is the leader or is not eligible."""
    if raft.role is Role.LEADER or not raft.promotable():
        return
    # Apply committed changes first. Our membership could otherwise be two changes
    # behind, and its quorums need not overlap the current ones (thesis, section 4.1).
    if raft.log.has_unapplied_change(raft.config.committed_bytes_max):
        return
    campaign(raft, kind)


def campaign(raft: Raft, kind: Campaign) -> None:
    """Request votes from all voters."""
    if kind is Campaign.PRE_VOTE:
        roles.become_pre_candidate(raft)
        request = MessageType.PRE_VOTE
        response = MessageType.PRE_VOTE_RESP
        term = raft.term + 1
    else:
        roles.become_candidate(raft)
        request = MessageType.VOTE
        response = MessageType.VOTE_RESP
        term = raft.term
    context = CAMPAIGN_TRANSFER if kind is Campaign.TRANSFER else b""
    last_index = raft.log.last_index
    last_term = raft.log.last_term()
    # During joint consensus, these are the voters of both configurations.
    for member in raft.tracker.membership.voters():
        if member == raft.id:
            # Our own vote counts only once it is durable. Otherwise, we could vote for
            # another candidate in this term after a crash.
            raft.send(response, member, term=term)
            continue
        raft.send(
            request,
            member,
            term=term,
            log_term=last_term,
            index=last_index,
            context=context,
        )


def in_lease(raft: Raft) -> bool:
    """Return True if we heard from the leader within the last election timeout.

    Vote requests are ignored during that time (thesis, sections 4.2.3 and 6.4.1).
    """
    if not raft.config.check_quorum:
        return False
    return raft.leader != NONE and raft.election_elapsed < raft.config.election_ticks


def handle_vote_request(raft: Raft, message: Message) -> None:
    """Respond to a vote request for this term, or a pre-vote for a later one.

    Learners vote too: they may be voters in a newer membership that only the candidate
    knows about.
    """
    is_pre_vote = message.type is MessageType.PRE_VOTE
    response = MessageType.PRE_VOTE_RESP if is_pre_vote else MessageType.VOTE_RESP
    committed = _encode_last_committed(raft)
    if not _may_grant(raft, message):
        raft.send(
            response, message.sender, term=raft.term, reject=True, context=committed
        )
        return
    # Respond with the request's term. For a pre-vote, that is a future term, and the
    # candidate would ignore a response with our current one.
    raft.send(response, message.sender, term=message.term, context=committed)
    # A pre-vote is not a promise, so it leaves the vote and timer alone (thesis,
    # section 9.6).
    if is_pre_vote:
        return
    raft.vote = message.sender
    # Give the candidate time to win. A rejection does not, or a candidate that cannot
    # win could keep others from campaigning.
    raft.election_elapsed = 0


def _may_grant(raft: Raft, request: Message) -> bool:
    """Return True if the candidate may have our vote or pre-vote."""
    # Any two quorums share a voter, so one vote per term means at most one leader per
    # term (paper, section 5.2).
    is_vote_free = (
        # A duplicate request: our first response may have been lost.
        raft.vote == request.sender
        # If there is a leader, this term's election is over.
        or (raft.vote == NONE and raft.leader == NONE)
        # We cannot have voted in a term that we have not reached.
        or (request.type is MessageType.PRE_VOTE and request.term > raft.term)
    )
    # A leader overwrites the entries that it lacks. Each quorum has a voter that stores
    # a given committed entry, and this check makes that voter reject a candidate
    # without it (paper, section 5.4.1).
    return is_vote_free and raft.log.up_to_date(request.log_term, request.index)


def _encode_last_committed(raft: Raft) -> bytes:
    """Return the context of a vote response, for ``_adopt_commit_index``.

    A candidate that does not know of a committed membership change may wait for the
    votes of removed members forever, while those who know cannot win against its longer
    log, or are the removed ones. etcd has no field for this, but ignores ``context``.
    """
    log = raft.log
    return _LAST_COMMITTED.pack(log.committed, log.term(log.committed) or 0)


def _adopt_commit_index(raft: Raft, message: Message) -> bool:
    """Adopt the commit index carried by a response.

    If the log has the same entry at that index, all earlier entries match too (log
    matching) and are therefore committed. Returns True if there is now a committed
    membership change to apply.
    """
    if len(message.context) != _LAST_COMMITTED.size:
        return False
    index, term = _LAST_COMMITTED.unpack(message.context)
    if not raft.log.maybe_commit(term, index):
        return False
    return raft.log.has_unapplied_change(raft.config.committed_bytes_max)


def handle_vote_response(raft: Raft, message: Message) -> None:
    """Count a vote in the current campaign, ignoring stale responses."""
    is_pre_vote = raft.role is Role.PRE_CANDIDATE
    expected = MessageType.PRE_VOTE_RESP if is_pre_vote else MessageType.VOTE_RESP
    # A late pre-vote must not count as a vote: its sender may grant any number of them.
    if message.type is not expected:
        return
    # Our membership turns out to be stale, which ``start_campaign`` does not allow.
    if _adopt_commit_index(raft, message):
        roles.become_follower(raft, raft.term, NONE)
        return
    tracker = raft.tracker
    # Only a member's first response counts.
    tracker.votes.setdefault(message.sender, not message.reject)
    result = tracker.tally(tracker.votes)
    if result is VoteResult.WON:
        if is_pre_vote:
            campaign(raft, Campaign.ELECTION)
        else:
            roles.become_leader(raft)
            # Announce the result before another member times out and starts a new term.
            replication.broadcast_append(raft)
    elif result is VoteResult.LOST:
        roles.become_follower(raft, raft.term, NONE)


def check_quorum(raft: Raft) -> None:
    """Step down unless a quorum was active during the last election timeout."""
    # A partitioned leader would otherwise keep clients waiting (thesis, section 6.2).
    if not raft.tracker.quorum_active():
        roles.become_follower(raft, raft.term, NONE)
    for member, progress in raft.tracker.members:
        if member != raft.id:
            # Each member must respond again before the next check.
            progress.recent_active = False
