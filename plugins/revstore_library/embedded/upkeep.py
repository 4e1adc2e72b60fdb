"""The work that an embedded store does besides a member's, on the store's thread."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore_library.embedded.deadlines import Deadlines
from revstore_library.embedded.stale_alarms import clear_stale_alarms
from revstore_member.replica.startup.member import OpenMember
from revstore_member.state.requests import Tag

WIND_DOWN_S = 1.0
"""How long a closing store goes on deleting history. A short program would never do it."""


class Upkeep:
    """Expires keys, and keeps the store's growth in check."""

    def __init__(self, member: OpenMember, was_closed: bool) -> None:
        """``was_closed`` says that no earlier user of the store still has it open."""
        replica = member.replica
        self._replica = replica
        self._deadlines = Deadlines(replica, was_closed)
        self._was_closed = was_closed
        self._closes_at: float | None = None

    def start(self, on_ready: Callable[[], None]) -> None:
        """Call back once callers may use the store. The log must have been replayed."""

        def on_caught_up() -> None:
            if (
                self._was_closed
            ):  # Otherwise, other processes must resume their watches.
                self._replica.retention.catch_up()
            self._replica.space_warning.check_history()
            on_ready()

        self._switch_rules()
        self._deadlines.start(partial(clear_stale_alarms, self._replica, on_caught_up))

    def _switch_rules(self) -> None:
        """Leave the legacy rules by a logged entry, so that earlier ones replay as before.

        Nothing waits for the entry, because the callers' writes follow it in the log.
        """
        replica = self._replica
        member = replica.cluster.member(replica.member_id)
        if member is None or not replica.auth.is_legacy:
            return
        # The stored attributes stay, because the directory may be a server's.
        request = Announcement(
            member_ID=member.ID,
            member_attributes=member.member_attributes,
            rules=Announcement.ETCD_SORTED,
        )
        tag = Tag.CLUSTER_MEMBER_ATTR_SET
        replica.proposer.propose_internal(tag, request, lambda result: None)

    def tick(self) -> None:
        self._deadlines.tick()

    def on_worker_done(self) -> None:
        """A flush or a defragmentation may have changed the store's size."""
        if not self._replica.stopped:
            self._replica.space_warning.check_history()

    def wind_down(self) -> bool:
        """Return whether the store may close; call it until it does."""
        replica = self._replica
        if not replica.retention.is_enabled:
            return True
        if self._closes_at is None:
            self._closes_at = replica.clock.now() + WIND_DOWN_S
            replica.retention.catch_up()
        if replica.busy():
            return False
        is_late = replica.clock.now() >= self._closes_at
        return is_late or not replica.store.compaction_pending()
