"""Handlers for reports that entries are durable or applied."""

from __future__ import annotations

from revstore.interfaces.consensus import Message
from revstore_raft import changes
from revstore_raft.sizes import entries_size, payload_size
from revstore_raft.state import Raft


def handle_append_done(raft: Raft, message: Message) -> None:
    """Handle a report from the current term."""
    if message.index:
        raft.log.stable_to(message.log_term, message.index)
    if message.snapshot is not None:
        handle_stale_append_done(raft, message)


def handle_stale_append_done(raft: Raft, message: Message) -> None:
    """Handle a report from an older term, ignoring everything but its snapshot.

    The reported entry may since have been replaced and appended again with the same
    term and index, and that copy may not be written yet (the ABA problem). A later
    report will cover it. A snapshot holds only committed state, so it is valid in any
    term.
    """
    if message.snapshot is not None:
        index = message.snapshot.meta.index
        raft.log.unstable.stable_snapshot_to(index)
        applied_to(raft, max(index, raft.log.applied), 0)


def handle_apply_done(raft: Raft, message: Message) -> None:
    entries = message.entries
    if entries:
        applied_to(raft, entries[-1].index, entries_size(entries))
        release_uncommitted(raft, payload_size(entries))


def applied_to(raft: Raft, index: int, size: int) -> None:
    """Mark entries up to ``index`` as applied; their total size is ``size``."""
    log = raft.log
    log.applied_to(index if index > log.applied else log.applied, size)
    if raft.tracker.membership.auto_leave:
        changes.maybe_leave_joint(raft)


def release_uncommitted(raft: Raft, size: int) -> None:
    # The counter may be too low, because a new leader does not count existing entries.
    raft.uncommitted_bytes = max(raft.uncommitted_bytes - size, 0)
