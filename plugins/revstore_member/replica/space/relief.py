"""Frees the space that a member can do without, when it is short of room.

It purges the log early, and merges away the rows that were compacted. No revision is
lost by either.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.consensus import Consensus
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.alarm import SpaceAlarm
from revstore_member.replica.space.consent import Consent
from revstore_member.replica.space.defragmentation import Defragmentation
from revstore_member.replica.space.quota import Space
from revstore_member.replica.space.reserve import Reserve
from revstore_member.replica.space.volumes import Volumes
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.state.mvcc.store import Store

LOG = logs.get(__name__)

MARKER_BYTES = 1 << 20
"""While room is short, a flush and a snapshot marker follow this many logged bytes."""
SETTLE_BYTES = 8 << 20
SETTLE_INTERVAL_S = 1.0
MERGE_RETRY_S = 10.0


class Relief:
    """Makes room without an operator's command."""

    def __init__(
        self,
        *,
        shell: Shell,
        store: Store,
        consensus: Consensus,
        lifecycle: Lifecycle,
        volumes: Volumes | None,
        reserve: Reserve,
        space: Space,
        consent: Consent,
        alarm: SpaceAlarm,
        log_appender: LogAppender,
        flusher: Flusher,
        defragmentation: Defragmentation,
        is_reachable: Callable[[int], bool],
    ) -> None:
        self._shell = shell
        self._store = store
        self._consensus = consensus
        self._lifecycle = lifecycle
        self._volumes = volumes
        self._reserve = reserve
        self._space = space
        self._consent = consent
        self._alarm = alarm
        self._log_appender = log_appender
        self._flusher = flusher
        self._defragmentation = defragmentation
        self._is_reachable = is_reachable
        self._marked_bytes = -inf
        """``LogAppender.bytes`` when the last marker was requested."""
        self._is_settling = False
        self._settled_bytes = 0
        self._settle_at = 0.0
        self._merged_revision = 0
        self._merge_at = 0.0

    def tick(self, now: float) -> None:
        """Raises: StorageError."""
        if self._lifecycle.installing:
            return
        if self._reserve.is_short:
            self._shorten_log()
            self._settle(now)
        if self._alarm.is_raised or self._is_about_to_refuse():
            self.merge_compacted_rows()

    def _is_about_to_refuse(self) -> bool:
        """A write through this member would bring back an alarm that a peer has cleared."""
        # With everyone's consent, ``when_full`` merges by itself.
        return not self._space.has_ample_room(0) and not self._consent.is_unanimous()

    def end_growing_views(self) -> None:
        """Close the backups that would fill the disk. Call this after each flush.

        The budget counts free pages as room, but an engine cannot reuse those that were
        freed after a view was opened. A file that grows shows that no others are left.
        """
        views = self._flusher.slow_views
        budget = self._reserve.budget
        if views and budget.relies_on_free_pages():
            for view, size_bytes in list(views.items()):
                if size_bytes < budget.stats.size_bytes:
                    del views[view]
                    view.close()
                    LOG.warn("ended a backup or a snapshot that was filling the disk")

    def merge_compacted_rows(self) -> None:
        """Free the compacted rows. Without writes, an engine would never merge them."""
        store = self._store
        revision = store.compact_revision
        if not store.backend.capabilities.defers_deletes:
            return
        if revision <= self._merged_revision or store.compaction_pending():
            return
        if self._defragmentation.is_running or self._shell.clock.now() < self._merge_at:
            return

        def on_merged(error: ApiError | None) -> None:
            if error is None:
                self._merged_revision = revision
            elif not self._lifecycle.stopped:
                self._merge_at = self._shell.clock.now() + MERGE_RETRY_S
                LOG.warn("compacted rows still take up space", error=error.message)

        self._defragmentation.defragment(on_merged)

    def _shorten_log(self) -> None:
        if self._log_appender.bytes >= self._marked_bytes + MARKER_BYTES:
            self._marked_bytes = self._log_appender.bytes
            self._flusher.mark_soon()
        # A follower that keeps up must not need a snapshot, which takes far more room.
        status = self._consensus.status()
        held = [peer.match for peer in status.progress if self._is_reachable(peer.id)]
        self._flusher.purge_log(min([status.applied, *held]))

    def _settle(self, now: float) -> None:
        volumes = self._volumes
        if volumes is None or not volumes.frees_late or self._is_settling:
            return
        # Settling syncs other programs' files too, so it needs a reason.
        has_logged = self._log_appender.bytes >= self._settled_bytes + SETTLE_BYTES
        is_nearly_full = (
            self._reserve.room_bytes < SETTLE_BYTES or self._alarm.is_raised
        )
        if has_logged or (is_nearly_full and now >= self._settle_at):
            self._is_settling = True
            self._settled_bytes = self._log_appender.bytes
            self._shell.run_in_thread(volumes.settle, self._on_settled)

    def _on_settled(self, _: object) -> None:
        self._is_settling = False
        self._settle_at = self._shell.clock.now() + SETTLE_INTERVAL_S
