"""Elections, pre-vote (thesis, section 9.6) and check-quorum (section 6.2)."""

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
    # Apply committed changes first, or we would count votes against a stale membership.
    if raft.log.has_unapplied_change(raft.config.committed_bytes_max):
        return
    campaign(raft, kind)


def campaign(raft: Raft, kind: Campaign) -> None:
    """Request votes from all voters."""
    if kind is Campaign.PRE_VOTE:
        roles.become_pre_candidate(raft)
        request, response = MessageType.PRE_VOTE, MessageType.PRE_VOTE_RESP
        term = raft.term + 1
    else:
        roles.become_candidate(raft)
        request, response, term = MessageType.VOTE, MessageType.VOTE_RESP, raft.term
    context = CAMPAIGN_TRANSFER if kind is Campaign.TRANSFER else b""
    last_index, last_term = raft.log.last_index, raft.log.last_term()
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

    A member votes at most once per term (paper, section 5.2). Learners vote too: they
    may be voters in a newer membership that only the candidate knows about.
    """
    is_pre_vote = message.type is MessageType.PRE_VOTE
    response = MessageType.PRE_VOTE_RESP if is_pre_vote else MessageType.VOTE_RESP
    may_vote = (
        # A duplicate request: our first response may have been lost.
        raft.vote == message.sender
        # If there is a leader, this term's election is over.
        or (raft.vote == NONE and raft.leader == NONE)
        or (is_pre_vote and message.term > raft.term)
    )
    # Include our last committed entry. A candidate that does not know of a committed
    # membership change may wait for the votes of removed members forever, while those
    # who know cannot win against its longer log, or are the removed ones. etcd has no
    # field for this, so we use ``context``, which it ignores here.
    log = raft.log
    committed = _LAST_COMMITTED.pack(log.committed, log.term(log.committed) or 0)
    # If the candidate's log is less up to date than ours, it may lack committed entries
    # (paper, section 5.4.1).
    if may_vote and log.up_to_date(message.log_term, message.index):
        # Respond with the request's term. For a pre-vote, that is a future term, and
        # the candidate would ignore a response with our current one.
        raft.send(response, message.sender, term=message.term, context=committed)
        # A pre-vote is not a promise, so it leaves the vote and timer alone
        # (thesis, section 9.6).
        if not is_pre_vote:
            # Only a granted vote resets the timeout. Otherwise, a candidate that cannot
            # win could prevent others from campaigning.
            raft.election_elapsed = 0
            raft.vote = message.sender
    else:
        raft.send(
            response, message.sender, term=raft.term, reject=True, context=committed
        )


def _adopt_commit_index(raft: Raft, message: Message) -> bool:
    """Adopt the commit index carried by a response.

    If the log has the same entry at that index, all earlier entries match too (log
    matching) and are therefore committed. Returns True if there is now a committed
    membership change to apply.
    """
    if len(message.context) != _LAST_COMMITTED.size:
        return False
    index, term = _LAST_COMMITTED.unpack(message.context)
    return raft.log.maybe_commit(term, index) and raft.log.has_unapplied_change(
        raft.config.committed_bytes_max
    )


def handle_vote_response(raft: Raft, message: Message) -> None:
    """Count a vote in the current campaign, ignoring stale responses."""
    is_pre_vote = raft.role is Role.PRE_CANDIDATE
    expected = MessageType.PRE_VOTE_RESP if is_pre_vote else MessageType.VOTE_RESP
    if message.type is not expected:
        return
    # Stop campaigning if our membership turns out to be stale.
    if _adopt_commit_index(raft, message):
        roles.become_follower(raft, raft.term, NONE)
        return
    tracker = raft.tracker
    # Only a member's first response counts.
    tracker.votes.setdefault(message.sender, not message.reject)
    result = tracker.tally(tracker.votes)
    if result is VoteResult.WON:
        if is_pre_vote:
            # We can win, so hold the real election.
            campaign(raft, Campaign.ELECTION)
        else:
            roles.become_leader(raft)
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
