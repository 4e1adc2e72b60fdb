"""Checks, on a follower, that the leader's changes reach the archive.

Only the leader uploads. If it lacks ``--archive``, has another URL or is an etcd
server, this member's archive gets no changes, and the leader does not report that. So a
follower reads the archive itself:

    pause --> pick a recent change --> grace period --> look for it in the archive
      ^                                     ^              |             |
      |                                     +--- missing: warn           |
      +------------------------------ found: double the pause -----------+
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from revstore.interfaces.listener import Feed
from revstore.interfaces.plugin_tools import get_logger, native
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.options import Options
from revstore_archive.times import now_us
from revstore_archive.worker import WARNING_INTERVAL_S

LOG = get_logger(__name__)

GRACE_S = 20.0
"""The grace period is this plus two upload intervals. It allows for a new leader, which
must find its place in the archive before it uploads.
"""


class _Change(NamedTuple):
    """A change that the archive should get."""

    request_index: int
    """The log index of the last client request, or 0 if that is unknown."""
    revision: int
    time_us: int
    """The time at which it was picked."""


class FollowerCheck:
    """Picks a recent change, gives the leader time, and then looks for it."""

    def __init__(self, options: Options, feed: Feed, backlog: Backlog) -> None:
        self._options = options
        self._feed = feed
        self._backlog = backlog
        self._grace_s = GRACE_S + 2 * options.interval_s
        self._change: _Change | None = None
        """The change to look for, or None during a pause."""
        self._picked_index = 0
        """The index of the member's last entry when a change was last picked."""
        self._term = 0
        """The term of the member's last entry, to notice a new leader."""
        self._pause_s = self._grace_s
        self._pick_at = -inf
        """The monotonic time at which the pause ends."""
        self._look_at = -inf
        """The monotonic time at which the grace period ends."""
        self._warned_at = -inf
        self.misses = 0
        """The number of times that a change was missing, for the metric of failures."""
        self.missing_since_us: int | None = None
        """The time of an overdue change that the archive lacks, for the lag metric."""

    def step(self, is_draining: bool) -> bool:
        """Pick or look for a change, if that is due. Raises: StorageError."""
        now = native.monotonic()
        # A new leader may have other flags, so start again without a pause.
        if self._backlog.end.term != self._term:
            self._term = self._backlog.end.term
            self._pause_s = self._grace_s
            self._pick_at = now
        if self._feed.is_leader():
            self._change = self.missing_since_us = None
        elif self._change is None:
            if now >= self._pick_at:
                self._change = self._pick()
                self._look_at = now + self._grace_s
        elif now >= self._look_at:
            self._look_at = now + self._grace_s
            self._look_for(self._change, now)
        return False

    def _pick(self) -> _Change | None:
        """Return the newest change, or None if there is none since the last pick."""
        end = self._backlog.end
        if end.index == self._picked_index:
            return None
        self._picked_index = end.index
        # Look for the last client request, not the last entry. A leader may hold back
        # an election's empty entry until a request follows.
        request_index, _ = self._backlog.last_request(end.index) or (0, 0)
        return _Change(request_index, end.revision, now_us())

    def _look_for(self, change: _Change, now: float) -> None:
        if self._is_archived(change):
            self._change = self.missing_since_us = None
            # Reading a bucket costs money, so look less and less often. But never stop.
            # This change may have been uploaded by the previous leader, so finding it
            # does not prove that the current leader uploads.
            self._pick_at = now + self._pause_s
            self._pause_s = min(2 * self._pause_s, self._options.check_interval_s)
            return
        self.misses += 1
        self.missing_since_us = change.time_us
        if now - self._warned_at >= WARNING_INTERVAL_S:
            self._warned_at = now
            LOG.warn(
                "the leader does not archive to this member's URL, so recent changes "
                "have no backup; give every member the same --archive, or move the "
                "leadership here. If the leader has the flag, see its log",
                url=self._options.archive.url,
                revision=change.revision,
            )

    def _is_archived(self, change: _Change) -> bool:
        """Return whether this store's uploads have reached a change."""
        # Several stores may write to one archive, and ``tails`` has each one's last
        # upload. Ours has one of the random IDs of our members' logs.
        ids = self._feed.store_ids()
        return any(
            tail.header.store_ids & ids
            and tail.header.end.index >= change.request_index
            and tail.header.end.revision >= change.revision
            for tail in catalog.tails(self._options.archive)
        )
