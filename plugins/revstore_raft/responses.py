"""The leader's handlers for follower responses."""

from __future__ import annotations

from revstore.interfaces.consensus import Message
from revstore_raft import reads, transfer
from revstore_raft.progress import Progress, ProgressState
from revstore_raft.replication import (
    broadcast_append,
    maybe_commit,
    maybe_send_append,
)
from revstore_raft.state import Raft

_PROBE = ProgressState.PROBE
_REPLICATE = ProgressState.REPLICATE
_SNAPSHOT = ProgressState.SNAPSHOT


def handle_append_response(raft: Raft, message: Message) -> None:
    """Handle an append response from a follower or from the leader's own disk."""
    member = message.sender
    progress = raft.tracker.get(member)
    if progress is None:
        return
    _mark_active(raft, progress)
    if message.reject:
        _handle_rejection(raft, message, progress)
        return
    # The follower has committed entries that we lack; see ``divergence.py``.
    if message.index > raft.log.last_index and raft.config.detect_divergence:
        return
    if not _advance(raft, progress, message.index):
        return
    is_follower = member != raft.id
    if maybe_commit(raft):
        # Reads have to wait for the first commit of the term.
        if raft.reads.postponed:
            reads.release_postponed(raft)
        # Followers cannot apply the entries until they hear of the commit.
        broadcast_append(raft)
    elif is_follower and progress.can_bump_commit(raft.log.committed):
        # This follower missed a commit, and would otherwise wait for a heartbeat.
        maybe_send_append(raft, member, progress, send_if_empty=True)
    if is_follower:
        # There may be room for several messages in the window.
        while maybe_send_append(raft, member, progress, send_if_empty=False):
            pass
    # The transfer was waiting for its target to catch up (thesis, section 3.10).
    if member == raft.transfer_target and progress.match == raft.log.last_index:
        transfer.send_timeout_now(raft, member)


def _advance(raft: Raft, progress: Progress, index: int) -> bool:
    """Record an acknowledged index; return True if the progress changed."""
    if not progress.maybe_update(index):
        # A response to an empty append acknowledges no new entry. It must still end a
        # probe, or an idle leader would probe this follower forever.
        ends_probe = progress.match == index and progress.state is _PROBE
        if not ends_probe:
            return False
    if progress.state is _PROBE:
        # The logs match, so further appends can be sent without waiting for responses.
        progress.become_replicate()
    elif progress.state is _REPLICATE:
        progress.inflights.free_up_to(index)
    elif progress.match + 1 >= raft.log.first_index():
        # The follower may have installed a different snapshot than ours. Continue if
        # our log has the entries after it.
        progress.become_probe()
        progress.become_replicate()
    return True


def _handle_rejection(raft: Raft, message: Message, progress: Progress) -> None:
    hint = message.reject_hint
    if message.log_term > 0:
        # The hint is the follower's last entry whose term is at most that of the
        # rejected append. Searching our log the same way skips whole terms rather than
        # single entries (paper, end of section 5.3).
        hint, _ = raft.log.conflict_by_term(hint, message.log_term)
    if progress.maybe_decrease(message.index, hint):
        if progress.state is _REPLICATE:
            progress.become_probe()
        maybe_send_append(raft, message.sender, progress, send_if_empty=True)


def handle_heartbeat_response(raft: Raft, message: Message) -> None:
    """Resume replication to a follower that is behind, and confirm reads."""
    progress = raft.tracker.get(message.sender)
    if progress is None:
        return
    _mark_active(raft, progress)
    # Allow one more append, so lost messages cannot stall the follower forever.
    progress.flow_paused = False
    if progress.match < raft.log.last_index or progress.state is _PROBE:
        # Appends have no timer: a lost one shows when the follower rejects the next, so
        # send one even if it is empty. Once per tick is enough, although reads cause
        # many more heartbeats.
        is_repeat = progress.state is _REPLICATE and progress.checked_at == raft.ticks
        send_if_empty = not (is_repeat and raft.config.skip_repeats)
        progress.checked_at = raft.ticks
        maybe_send_append(raft, message.sender, progress, send_if_empty=send_if_empty)
    reads.handle_confirmation(raft, message)


def handle_snapshot_status(raft: Raft, message: Message) -> None:
    """Handle the result of sending a snapshot; ``reject`` means it failed."""
    progress = raft.tracker.get(message.sender)
    if progress is None or progress.state is not _SNAPSHOT:
        return
    if message.reject:
        # Continue after the acknowledged index, not after the snapshot that was lost.
        progress.pending_snapshot = 0
    progress.become_probe()
    # Appends resume when the follower responds or, if the snapshot failed, after the
    # next heartbeat.
    progress.flow_paused = True


def handle_unreachable(raft: Raft, message: Message) -> None:
    """Handle a failed send: an append was probably lost, so probe again."""
    progress = raft.tracker.get(message.sender)
    if progress is not None and progress.state is _REPLICATE:
        progress.become_probe()


def forget_progress(raft: Raft, member: int) -> None:
    """Forget a follower's acknowledgements, because it has a new, empty log."""
    progress = raft.tracker.get(member)
    if progress is not None and member != raft.id:
        progress.reset(raft.log.last_index + 1)


def _mark_active(raft: Raft, progress: Progress) -> None:
    progress.recent_active = True
    progress.active_until = raft.ticks + raft.config.election_ticks
