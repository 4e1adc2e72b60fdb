"""Linearizable reads without a log entry (thesis, section 6.4).

Read index: the leader records its commit index, sends a round of heartbeats and waits
for a quorum to respond, which proves there was no newer leader when the read arrived.

With ``lease_reads``, a heartbeat response is also a promise not to vote for anyone, in
any term, for one election timeout (leadership transfers excepted). While a quorum's
promises hold, the leader has a lease and can skip the heartbeats. etcd instead relies
on check-quorum, which can take two election timeouts to depose a stale leader.
"""

from __future__ import annotations

from revstore.interfaces.consensus import Message, MessageType, ReadState
from revstore_raft import divergence, replication
from revstore_raft.config import REMOTE_READS_MAX
from revstore_raft.state import NONE, Raft


def handle_request(raft: Raft, message: Message) -> None:
    """Handle a read request from this member or a follower.

    As in etcd, the request and its response carry the read's context as the data of
    their only entry.
    """
    # The sender retries if it gets no response.
    if len(message.entries) != 1 or raft.reads.size() >= REMOTE_READS_MAX:
        return
    if committed_in_term(raft):
        _serve(raft, message)
    else:
        raft.reads.postponed.append(message)


def release_postponed(raft: Raft) -> None:
    """Serve the reads that waited for the first commit of the term."""
    queue = raft.reads
    if queue.postponed and committed_in_term(raft):
        released = queue.postponed
        queue.postponed = []
        for message in released:
            _serve(raft, message)


def index_now(raft: Raft) -> int | None:
    """Return the read index, or None if it must be confirmed first."""
    if raft.leader != raft.id or not committed_in_term(raft):
        return None
    if raft.tracker.is_sole_voter(raft.id) or has_lease(raft):
        return raft.log.committed
    return None


def handle_confirmation(raft: Raft, message: Message) -> None:
    """Handle a heartbeat response, which may confirm reads."""
    queue = raft.reads
    if not queue.acknowledge(message.sender, message.context):
        return
    while queue.waiting:
        round = queue.waiting[0].round
        # A successor needs the vote of someone in this quorum, and all of them were
        # still in our term after the read arrived. So no newer leader had committed
        # anything by then (thesis, section 6.4).
        if not raft.tracker.is_quorum([raft.id, *queue.responders(round)]):
            return
        for read in queue.take(round):
            _respond(raft, read.request, read.index)


def handle_response(raft: Raft, message: Message) -> None:
    """Handle the leader's response to a forwarded read."""
    if len(message.entries) == 1:
        divergence.check_read(raft, message)
        context = message.entries[0].data
        raft.read_states.append(ReadState(message.index, context))


def committed_in_term(raft: Raft) -> bool:
    # A new leader has all committed entries, but does not know how far they go until it
    # commits one itself. An earlier read could miss a write that its predecessor has
    # acknowledged (thesis, section 6.4).
    return raft.log.committed >= raft.term_first_index


def has_lease(raft: Raft) -> bool:
    """Return True while a quorum's promises still hold (thesis, section 6.4.1)."""
    if not raft.config.lease_reads or raft.lease_invalidated:
        return False
    election_ticks = raft.config.election_ticks
    # Subtract one tick for rounding, and a fifth of the timeout for clock drift.
    valid_ticks = election_ticks - 1 - max(1, election_ticks // 5)
    if valid_ticks < 1:
        return False
    # Count from when a round was sent, which is before any promise began. Counting from
    # a delayed response would let the lease outlast the promise.
    first_tick = max(raft.ticks - valid_ticks + 1, raft.lease_first_tick)
    responders = raft.reads.responders_since(first_tick)
    return raft.tracker.is_quorum([raft.id, *responders])


def has_promised_not_to_vote(raft: Raft) -> bool:
    return raft.config.lease_reads and raft.ticks < raft.no_vote_until


def promise_not_to_vote(raft: Raft) -> None:
    raft.no_vote_until = raft.ticks + raft.config.election_ticks


def _serve(raft: Raft, message: Message) -> None:
    """Respond with the current commit index, once our leadership is certain."""
    index = raft.log.committed
    if raft.tracker.is_sole_voter(raft.id) or has_lease(raft):
        _respond(raft, message, index)
        return
    # We may have been deposed without knowing it. Responses to earlier heartbeats
    # cannot rule that out, so the read is queued first and waits for a new round.
    raft.reads.add(index, message)
    replication.broadcast_heartbeat(raft)


def _respond(raft: Raft, request: Message, index: int) -> None:
    if request.sender in (NONE, raft.id):
        context = request.entries[0].data
        raft.read_states.append(ReadState(index, context))
    else:
        progress = raft.tracker.get(request.sender)
        raft.send(
            MessageType.READ_INDEX_RESP,
            request.sender,
            index=index,
            entries=request.entries,
            commit=request.commit,
            context=divergence.fingerprint_for(raft, progress, index),
        )
