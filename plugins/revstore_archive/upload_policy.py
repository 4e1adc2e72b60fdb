"""Decides what the segment uploader (``segments.py``) does next. There is no I/O here.

The leader uploads committed entries in numbered objects, *segments*, to a folder, its
*span*. After an election, it must first *take over*: read the archive to find the span
to continue, or start a new one.

A bucket bills each upload, so the rules let an idle store upload nothing.
"""

from __future__ import annotations

from enum import Enum, auto

from revstore_archive import catalog

IDLE_INTERVALS = 10
"""A store counts as idle after this many ``--archive-interval``s without an upload."""


class Writer(Enum):
    """What this member knows about the span that it uploads to."""

    NONE = auto()
    """It has no span."""
    ACTIVE = auto()
    """It knows its span's last segment, and can add the next one."""
    CONFLICT = auto()
    """The span does not end with the last segment that this member knows of. The cause
    may be another writer, a lost mount, or an upload of ours whose response was lost.
    """
    OVERTAKEN = auto()
    """Another member has certainly continued the span."""


class Action(Enum):
    UPLOAD = auto()
    """Upload whatever is due."""
    UPLOAD_LAST = auto()
    """Upload once more, and give up the span."""
    TAKE_OVER = auto()
    """Read the archive to find out where to write."""
    RESET = auto()
    """Give up the span, and decide again at once."""
    STAND_BY = auto()
    """Give up the span, if any, and wait."""


_ACTIONS = {
    # The action of a leader, and that of a follower.
    Writer.NONE: (Action.TAKE_OVER, Action.STAND_BY),
    # A deposed leader uploads once more. If the whole cluster is shutting down, its
    # successor may never get to it.
    Writer.ACTIVE: (Action.UPLOAD, Action.UPLOAD_LAST),
    # A leader keeps its span during this takeover. If only a response was lost, it then
    # continues the same span.
    Writer.CONFLICT: (Action.TAKE_OVER, Action.STAND_BY),
    # The other writer may have added or deleted base backups, so our state is stale.
    Writer.OVERTAKEN: (Action.RESET, Action.RESET),
}


def next_action(writer: Writer, *, is_leader: bool) -> Action:
    """Return the next action of a member whose data is intact."""
    as_leader, as_follower = _ACTIONS[writer]
    return as_leader if is_leader else as_follower


def is_segment_due(
    *,
    has_requests: bool,
    is_header_stale: bool,
    is_full: bool,
    is_last_chance: bool,
    has_local_log: bool,
    intervals: float,
) -> bool:
    """Return whether to upload the waiting entries now, by the first matching row.

    ===================================================  ======
    we are stopping or deposed, and have no local log    upload
    no requests wait, and the header is up to date       wait
    we are stopping or deposed, or the segment is full   upload
    an interval has passed                               upload
    otherwise                                            wait
    ===================================================  ======

    Args:
        has_requests: some waiting entry is a request, rather than the empty entry of an
            election or a membership change.
        is_header_stale: the last segment's header would mislead a restore. For example,
            it shows a single member, but a second one has joined.
        is_full: enough entries wait to fill a segment.
        is_last_chance: the member is shutting down, or has lost the leadership.
        has_local_log: the member can read its recent entries again after a restart.
        intervals: the time since the last upload, in ``--archive-interval``s.
    """
    # A member without a local log (PostgreSQL) cannot read its entries again after a
    # restart. Any that it has not uploaded, even an election's, would leave a gap.
    if is_last_chance and not has_local_log:
        return True
    # Elections change no data, so their entries can wait for the next request.
    if not has_requests and not is_header_stale:
        return False
    return is_last_chance or is_full or intervals >= 1


def is_head_due(
    *, segments_behind: int, has_uploaded: bool, is_last_chance: bool, intervals: float
) -> bool:
    """Return whether to update the head, which trails by ``segments_behind``.

    The *head* is an object with the number of a recent segment. If it says 100, and the
    last segment to be found is 98, a reader knows that two are lost. But an update
    after each segment would double the cost. So the head trails while uploads continue,
    and catches up once they pause. The first matching row says when it is updated:

    =================================  ====================================
    a segment has just been uploaded   after ``SEGMENTS_PER_HEAD`` segments
    we are stopping, deposed, or idle  if it is behind at all
    otherwise                          after ``SEGMENTS_PER_HEAD`` segments
    =================================  ====================================
    """
    has_paused = is_last_chance or intervals >= IDLE_INTERVALS
    if has_paused and not has_uploaded:
        return segments_behind > 0
    return segments_behind >= catalog.SEGMENTS_PER_HEAD
