"""Entry points for ticks and messages.

A message's term is checked first (paper, section 5.1); local messages and requests for
the leader have none. It is then dispatched by role using the tables at the end of this
file, or ignored if there is no handler.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from revstore.interfaces.consensus import Message, MessageType, ProposalDropped, Role
from revstore_raft import (
    changes,
    election,
    follower,
    reads,
    replication,
    responses,
    roles,
    storage_reports,
    transfer,
)
from revstore_raft.election import CAMPAIGN_TRANSFER, Campaign
from revstore_raft.state import NONE, Raft

Handler = Callable[[Raft, Message], None]

LOCAL_TYPES = frozenset(
    {
        MessageType.HUP,
        MessageType.BEAT,
        MessageType.UNREACHABLE,
        MessageType.SNAP_STATUS,
        MessageType.CHECK_QUORUM,
        MessageType.STORAGE_APPEND,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY,
        MessageType.STORAGE_APPLY_RESP,
    }
)
"""Message types that are not accepted from the network."""

RESPONSE_TYPES = frozenset(
    {
        MessageType.APP_RESP,
        MessageType.VOTE_RESP,
        MessageType.HEARTBEAT_RESP,
        MessageType.UNREACHABLE,
        MessageType.READ_INDEX_RESP,
        MessageType.PRE_VOTE_RESP,
        MessageType.STORAGE_APPEND_RESP,
        MessageType.STORAGE_APPLY_RESP,
    }
)
"""Message types that are accepted only from members of the cluster."""

_VOTE_REQUESTS = frozenset({MessageType.VOTE, MessageType.PRE_VOTE})
_FROM_LEADER = frozenset({MessageType.APP, MessageType.HEARTBEAT, MessageType.SNAP})


def tick(raft: Raft) -> None:
    """Advance the member's only clock by one tick."""
    raft.ticks += 1
    if raft.role is Role.LEADER:
        _tick_leader(raft)
    else:
        _tick_election(raft)


def _tick_election(raft: Raft) -> None:
    raft.election_elapsed += 1
    # Silence for this long means that the leader has probably failed, or that the last
    # election had no winner (paper, section 5.2).
    if raft.election_elapsed >= raft.randomized_election_ticks and raft.promotable():
        raft.election_elapsed = 0
        step(raft, Message(MessageType.HUP, sender=raft.id))


def _tick_leader(raft: Raft) -> None:
    raft.heartbeat_elapsed += 1
    raft.election_elapsed += 1
    if raft.election_elapsed >= raft.config.election_ticks:
        raft.election_elapsed = 0
        if raft.config.check_quorum:
            election.check_quorum(raft)
        # A transfer blocks proposals, so give up on a target that has not taken over by
        # now (thesis, section 3.10).
        raft.transfer_target = NONE
    # The quorum check may have made this member a follower.
    if raft.role is not Role.LEADER:
        return
    if raft.heartbeat_elapsed >= raft.config.heartbeat_ticks:
        raft.heartbeat_elapsed = 0
        replication.broadcast_heartbeat(raft)


def step(raft: Raft, message: Message) -> None:
    """Process a message. Raises: ProposalDropped."""
    kind = message.type
    if message.term != 0:
        # This comes first, because the request's term alone would depose the leader.
        if kind in _VOTE_REQUESTS and _ignores_candidate(raft, message):
            return
        if message.term > raft.term:
            _handle_higher_term(raft, message)
        elif message.term < raft.term:
            _handle_lower_term(raft, message)
            return
    handler = _ANY_ROLE.get(kind) or _BY_ROLE[raft.role].get(kind)
    if handler is not None:
        handler(raft, message)


def _ignores_candidate(raft: Raft, request: Message) -> bool:
    """Return True if a vote request must be dropped to protect the current leader."""
    # The leader has asked for this election, and has given up its lease.
    if request.context == CAMPAIGN_TRANSFER:
        return False
    # The leader serves reads on this promise. They would miss the writes of a successor
    # that is elected before it expires (thesis, section 6.4.1).
    if reads.has_promised_not_to_vote(raft):
        return True
    # A removed or partitioned member gets no heartbeats, and would depose a working
    # leader after each of its timeouts (thesis, section 4.2.3).
    return request.term > raft.term and election.in_lease(raft)


def _handle_higher_term(raft: Raft, message: Message) -> None:
    """Step down, because the newer term may have a leader (paper, section 5.1)."""
    kind = message.type
    # A pre-vote carries a future term, which must not change ours.
    if kind is MessageType.PRE_VOTE:
        return
    if kind is MessageType.PRE_VOTE_RESP and not message.reject:
        # This is our pre-vote's future term, which only starts if a quorum grants it.
        return
    # Only a leader sends appends, heartbeats and snapshots.
    leader = message.sender if kind in _FROM_LEADER else NONE
    roles.become_follower(raft, message.term, leader)


def _handle_lower_term(raft: Raft, message: Message) -> None:
    """Tell a stale sender our term, if it might not learn it otherwise.

    Its request is never followed, or a deposed leader could overwrite its successor's
    entries (paper, section 5.1).
    """
    kind = message.type
    config = raft.config
    if kind in (MessageType.HEARTBEAT, MessageType.APP):
        if config.check_quorum or config.pre_vote:
            # With check-quorum, the others ignore our vote requests, so our term can be
            # higher than the leader's. After this response the leader steps down, and
            # the next election has a higher term (thesis, sections 4.2.3 and 9.6).
            raft.send(MessageType.APP_RESP, message.sender)
    elif kind is MessageType.PRE_VOTE:
        # Without a response, a candidate with an older term would never learn ours.
        raft.send(
            MessageType.PRE_VOTE_RESP, message.sender, term=raft.term, reject=True
        )
    elif kind is MessageType.VOTE:
        # This deviates from etcd's library; see ``RaftConfig``.
        if config.respond_to_stale_candidates:
            raft.send(
                MessageType.VOTE_RESP, message.sender, term=raft.term, reject=True
            )
    elif kind is MessageType.STORAGE_APPEND_RESP:
        storage_reports.handle_stale_append_done(raft, message)


def _hup(raft: Raft, message: Message) -> None:
    """Handle HUP, which is etcd's name for a member's own request to campaign."""
    kind = Campaign.PRE_VOTE if raft.config.pre_vote else Campaign.ELECTION
    election.start_campaign(raft, kind)


def _leader_proposal(raft: Raft, message: Message) -> None:
    if not changes.maybe_propose(raft, message.entries):
        raise ProposalDropped("raft proposal dropped")


def _follower_proposal(raft: Raft, message: Message) -> None:
    if raft.leader == NONE or not raft.config.forward_proposals:
        raise ProposalDropped("raft proposal dropped")
    _forward(raft, message)


def _drop_proposal(raft: Raft, message: Message) -> None:
    raise ProposalDropped("raft proposal dropped")


def _from_leader(handler: Handler) -> Handler:
    """Wrap a follower's handler to reset the election timer and record the leader."""

    def handle(raft: Raft, message: Message) -> None:
        raft.election_elapsed = 0
        raft.leader = message.sender
        handler(raft, message)

    return handle


def _follow_sender(handler: Handler) -> Handler:
    """Wrap a candidate's handler to step down and follow the sender first."""

    def handle(raft: Raft, message: Message) -> None:
        # The sender has won this term, so we no longer can (paper, section 5.2).
        roles.become_follower(raft, message.term, message.sender)
        handler(raft, message)

    return handle


def _forward(raft: Raft, message: Message) -> None:
    if raft.leader != NONE:
        raft.send(
            message.type,
            raft.leader,
            sender=message.sender,
            entries=message.entries,
            commit=message.commit,
        )


def _forget_leader(raft: Raft, message: Message) -> None:
    # With lease reads, forgetting the leader could make the member break its promise
    # not to vote.
    if not raft.config.lease_reads:
        raft.leader = NONE


def _timeout_now(raft: Raft, message: Message) -> None:
    # Skip the pre-vote. It protects a working leader, and this one wants to be
    # replaced.
    election.start_campaign(raft, Campaign.TRANSFER)


_ANY_ROLE: Final[dict[MessageType, Handler]] = {
    MessageType.HUP: _hup,
    MessageType.VOTE: election.handle_vote_request,
    MessageType.PRE_VOTE: election.handle_vote_request,
    MessageType.STORAGE_APPEND_RESP: storage_reports.handle_append_done,
    MessageType.STORAGE_APPLY_RESP: storage_reports.handle_apply_done,
}

_LEADER: Final[dict[MessageType, Handler]] = {
    MessageType.BEAT: lambda raft, message: replication.broadcast_heartbeat(raft),
    MessageType.CHECK_QUORUM: lambda raft, message: election.check_quorum(raft),
    MessageType.PROP: _leader_proposal,
    MessageType.READ_INDEX: reads.handle_request,
    MessageType.APP_RESP: responses.handle_append_response,
    MessageType.HEARTBEAT_RESP: responses.handle_heartbeat_response,
    MessageType.SNAP_STATUS: responses.handle_snapshot_status,
    MessageType.UNREACHABLE: responses.handle_unreachable,
    MessageType.TRANSFER_LEADER: transfer.handle_transfer,
}

_FOLLOWER: Final[dict[MessageType, Handler]] = {
    MessageType.PROP: _follower_proposal,
    MessageType.APP: _from_leader(follower.handle_append),
    MessageType.HEARTBEAT: _from_leader(follower.handle_heartbeat),
    MessageType.SNAP: _from_leader(follower.handle_snapshot),
    MessageType.TRANSFER_LEADER: _forward,
    MessageType.READ_INDEX: _forward,
    MessageType.READ_INDEX_RESP: reads.handle_response,
    MessageType.FORGET_LEADER: _forget_leader,
    MessageType.TIMEOUT_NOW: _timeout_now,
}

_CANDIDATE: Final[dict[MessageType, Handler]] = {
    MessageType.PROP: _drop_proposal,
    MessageType.APP: _follow_sender(follower.handle_append),
    MessageType.HEARTBEAT: _follow_sender(follower.handle_heartbeat),
    MessageType.SNAP: _follow_sender(follower.handle_snapshot),
    MessageType.VOTE_RESP: election.handle_vote_response,
    MessageType.PRE_VOTE_RESP: election.handle_vote_response,
}

_BY_ROLE: Final[dict[Role, dict[MessageType, Handler]]] = {
    Role.LEADER: _LEADER,
    Role.FOLLOWER: _FOLLOWER,
    Role.PRE_CANDIDATE: _CANDIDATE,
    Role.CANDIDATE: _CANDIDATE,
}
