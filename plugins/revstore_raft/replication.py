"""The leader's side of replication (paper, section 5.3).

A leader never overwrites or deletes its own entries. This is a hot path: avoid any
per-entry work beyond slicing.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import Message, MessageType
from revstore.types import Entry
from revstore_raft import divergence
from revstore_raft.progress import Progress, ProgressState
from revstore_raft.sizes import payload_size
from revstore_raft.state import Raft

_APP = MessageType.APP
_APP_RESP = MessageType.APP_RESP
_REPLICATE = ProgressState.REPLICATE
_SNAPSHOT = ProgressState.SNAPSHOT


def append_as_leader(raft: Raft, entries: tuple[Entry, ...]) -> bool:
    """Append to the leader's log; return False if there are too many uncommitted bytes.

    The entries must be from the current term and directly follow the last entry.
    """
    size = payload_size(entries)
    uncommitted = raft.uncommitted_bytes
    # If nothing is uncommitted, accept a proposal of any size. Otherwise, a large one
    # could never be appended.
    if uncommitted and size and uncommitted + size > raft.config.uncommitted_bytes_max:
        return False
    raft.uncommitted_bytes = uncommitted + size
    raft.log.append(entries)
    last_index = entries[-1].index
    # The leader acknowledges its own entries as a follower would, once they are
    # durable. Counting them now could commit an entry that a crash leaves on less than
    # a quorum (thesis, section 10.2.1).
    response = Message(_APP_RESP, raft.id, raft.id, raft.term, index=last_index)
    raft.after_append.append(response)
    return True


def broadcast_append(raft: Raft) -> None:
    """Send appends to all followers, even if there are no new entries."""
    for member, progress in raft.tracker.members:
        if member != raft.id:
            maybe_send_append(raft, member, progress, send_if_empty=True)


def maybe_send_append(
    raft: Raft, to: int, progress: Progress, *, send_if_empty: bool
) -> bool:
    """Send missing entries or a snapshot; return True if something was sent."""
    if progress.flow_paused or progress.state is _SNAPSHOT:
        return False
    log = raft.log
    # The follower rejects the append unless it has this preceding entry. By induction,
    # accepting it shows that the logs match from their start (paper, section 5.3).
    previous = progress.next - 1
    previous_term = log.term(previous)
    if previous_term is None:
        return _maybe_send_snapshot(raft, to, progress)
    entries: tuple[Entry, ...] = ()
    if progress.state is not _REPLICATE or not progress.inflights.full():
        # If the window is full, only an empty append may be sent. The response to it
        # frees the window even if every in-flight message was lost.
        available = log.entries(progress.next, raft.config.message_bytes_max)
        if available is None:
            return _maybe_send_snapshot(raft, to, progress)
        entries = tuple(available)
    if not entries and not send_if_empty:
        return False
    committed = log.committed
    message = Message(
        _APP, to, raft.id, raft.term, previous_term, previous, entries, committed
    )
    if progress.state is not _REPLICATE:
        context = divergence.fingerprint_for(raft, progress, previous)
        message = replace(message, context=context)
    if raft.messages and raft.config.skip_repeats:
        _drop_empty_append(raft.messages, to)
    raft.messages.append(message)
    progress.sent_entries(len(entries), payload_size(entries))
    progress.sent_commit = committed
    return True


def _drop_empty_append(unsent: list[Message], to: int) -> None:
    """Drop a follower's last unsent append if it is empty; the next one replaces it."""
    for position in reversed(range(len(unsent))):
        message = unsent[position]
        if message.to == to and message.type is _APP:
            if not message.entries:
                del unsent[position]
            return


def _maybe_send_snapshot(raft: Raft, to: int, progress: Progress) -> bool:
    # A snapshot is expensive, so do not send it to a follower that is probably down.
    if not progress.recent_active:
        return False
    snapshot = raft.snapshot_source()
    if snapshot is None:
        return False
    if snapshot.meta.index == 0:
        raise InvariantViolation("the log is compacted but there is no snapshot")
    # Until the follower has the snapshot, it would reject appends.
    progress.become_snapshot(snapshot.meta.index)
    raft.send(MessageType.SNAP, to, snapshot=snapshot)
    return True


def maybe_commit(raft: Raft) -> bool:
    """Commit entries that are durable on a quorum; return True if there were any."""
    return raft.log.maybe_commit(raft.term, raft.tracker.committed())


def broadcast_heartbeat(raft: Raft) -> None:
    """Send a round of heartbeats to all followers."""
    context = raft.reads.next_round(raft.ticks)
    committed = raft.log.committed
    for member, progress in raft.tracker.members:
        if member == raft.id:
            continue
        # A heartbeat names no preceding entry to check. After ``match``, the follower
        # may still have a former leader's entries, and must not commit those.
        commit = min(progress.match, committed)
        log_term = (raft.log.term(commit) or 0) if raft.config.detect_divergence else 0
        raft.send(
            MessageType.HEARTBEAT,
            member,
            log_term=log_term,
            commit=commit,
            context=context,
        )
        progress.sent_commit = commit


def propose(raft: Raft, proposals: Sequence[Entry]) -> bool:
    """Append and broadcast proposals; return False if they exceed the size limit."""
    term = raft.term
    first = raft.log.last_index + 1
    entries = tuple(
        [
            Entry(term, index, entry.data, entry.type)
            for index, entry in enumerate(proposals, first)
        ]
    )
    if not append_as_leader(raft, entries):
        return False
    broadcast_append(raft)
    return True
