"""Proposing and applying membership changes.

As in etcd, a change takes effect when it is applied, not when it is appended as in the
paper (section 6). This is safe because at most one change is pending at a time, and
a member with an unapplied committed change does not campaign (``election.py``).
"""

from __future__ import annotations

from collections.abc import Sequence

from revstore.errors import CorruptionError
from revstore.interfaces.consensus import (
    ConfChange,
    ProposalDropped,
    Role,
)
from revstore.types import ConfState, Entry, EntryType
from revstore_raft import reads, replication, roles
from revstore_raft.membership import (
    Changer,
    InvalidChangeError,
    decode_change,
    leaves_joint,
)
from revstore_raft.membership import restore as restore_membership
from revstore_raft.progress import Progress
from revstore_raft.state import NONE, Raft
from revstore_raft.tracker import Membership, Tracker


class ChangePendingError(ProposalDropped):
    """An earlier change may still be unapplied."""


def check(raft: Raft, change: ConfChange) -> None:
    """Check that a leader can append a change now.

    Raises:
        ChangePendingError: retry after the earlier change is applied.
        InvalidChangeError: the change is not valid for the current membership.
    """
    applied = raft.log.applied
    if raft.pending_change_index > applied:
        raise ChangePendingError(
            f"possible unapplied conf change at index {raft.pending_change_index} "
            f"(applied to {applied})"
        )
    joint = raft.tracker.membership.joint
    is_leave = leaves_joint(change)
    if joint and not is_leave:
        raise InvalidChangeError("must transition out of joint config first")
    if not joint and is_leave:
        raise InvalidChangeError("not in joint state; refusing empty conf change")
    # No other change is pending, so the change will be applied to this membership.
    _changer(raft).apply(change)


def replace_invalid_changes(raft: Raft, entries: Sequence[Entry]) -> Sequence[Entry]:
    """Replace invalid changes with empty entries.

    Rejecting them at apply time would be too late, because every member must reach
    the same result.
    """
    if all(entry.type is EntryType.NORMAL for entry in entries):
        return entries
    checked: list[Entry] = []
    for index, entry in enumerate(entries, raft.log.last_index + 1):
        if entry.type is EntryType.NORMAL:
            checked.append(entry)
        elif _is_invalid(raft, entry):
            checked.append(Entry(0, 0))
        else:
            # Block further changes until this one is applied.
            raft.pending_change_index = index
            checked.append(entry)
    return checked


def _is_invalid(raft: Raft, entry: Entry) -> bool:
    try:
        change = decode_change(entry.type, entry.data)
        if raft.config.validate_changes:
            check(raft, change)
    except (CorruptionError, ChangePendingError, InvalidChangeError):
        # The proposal may be from another member. If it cannot be decoded, no member
        # could apply it.
        return True
    return False


def apply(raft: Raft, change: ConfChange) -> ConfState:
    """Apply a committed change, or raise InvalidChangeError and change nothing."""
    return _set_membership(raft, *_changer(raft).apply(change))


def restore(raft: Raft, state: ConfState) -> None:
    """Adopt a snapshot's membership. Raises: InvalidChangeError."""
    result = restore_membership(state, raft.log.last_index, _window(raft))
    raft.tracker = Tracker()
    _set_membership(raft, *result)


def maybe_leave_joint(raft: Raft) -> None:
    """With ``auto_leave``, propose leaving joint consensus once it has been entered."""
    if (
        raft.tracker.membership.auto_leave
        and raft.role is Role.LEADER
        and raft.log.applied >= raft.pending_change_index
    ):
        # An empty entry cannot exceed a size limit. It is dropped during a leadership
        # transfer, in which case the next leader proposes it when it applies entries.
        maybe_propose(raft, (Entry(0, 0, b"", EntryType.CONF_CHANGE_V2),))


def maybe_propose(raft: Raft, entries: Sequence[Entry]) -> bool:
    """Append proposed entries; return False if they were dropped."""
    # A removed leader takes no new work. During a transfer, new entries would keep the
    # target from catching up (thesis, section 3.10).
    if raft.tracker.get(raft.id) is None or raft.transfer_target != NONE:
        return False
    pending = raft.pending_change_index
    if replication.propose(raft, replace_invalid_changes(raft, entries)):
        return True
    # The entries were not appended, so there is no new pending change.
    raft.pending_change_index = pending
    return False


def _window(raft: Raft) -> tuple[int, int]:
    return raft.config.inflight_messages_max, raft.config.inflight_bytes_max


def _changer(raft: Raft) -> Changer:
    tracker, last_index = raft.tracker, raft.log.last_index
    return Changer(tracker.membership, tracker.progress, last_index, _window(raft))


def _set_membership(
    raft: Raft, membership: Membership, progress: dict[int, Progress]
) -> ConfState:
    tracker = raft.tracker
    tracker.replace(membership, progress)
    self_progress = tracker.get(raft.id)
    state = membership.conf_state()
    if raft.role is not Role.LEADER:
        return state
    if self_progress is None or self_progress.learner:
        # Without this option, the member remains leader but has no vote.
        if raft.config.step_down_on_removal:
            roles.become_follower(raft, raft.term, NONE)
        return state
    if replication.maybe_commit(raft):
        # A smaller quorum may have committed more entries.
        reads.release_postponed(raft)
        replication.broadcast_append(raft)
    else:
        # Do not make new members wait for the next proposal or heartbeat.
        for member, member_progress in tracker.members:
            if member != raft.id:
                replication.maybe_send_append(
                    raft, member, member_progress, send_if_empty=False
                )
    if raft.transfer_target and raft.transfer_target not in membership.voters():
        raft.transfer_target = NONE
    return state
