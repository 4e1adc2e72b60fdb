"""The work that an embedded store does besides a member's, on the store's thread."""

from __future__ import annotations

from collections.abc import Callable

from revstore.embedded.deadlines import Deadlines
from revstore.embedded.disk_guard import DiskGuard
from revstore.embedded.history_warning import HistoryWarning
from revstore.embedded.retention import Retention
from revstore.replica.startup.bootstrap import OpenMember


class Upkeep:
    """Expires keys, and keeps the store's growth in check."""

    def __init__(self, member: OpenMember, was_closed: bool) -> None:
        """``was_closed`` says that no earlier user of the store still has it open."""
        replica = member.replica
        self._deadlines = Deadlines(replica, was_closed)
        self._retention = Retention(replica, member.directory.path, was_closed)
        self._disk_guard = DiskGuard(replica)
        self._history_warning = HistoryWarning(replica)

    def start(self, on_ready: Callable[[], None]) -> None:
        """Call back once callers may use the store. The log must have been replayed."""

        def on_caught_up() -> None:
            self._retention.start()
            self._history_warning.check()
            on_ready()

        self._deadlines.start(on_caught_up)

    def tick(self) -> None:
        self._deadlines.tick()
        self._retention.save()
        self._disk_guard.forget_room()

    def on_worker_done(self) -> None:
        """A flush or a defragmentation may have changed the store's size."""
        self._disk_guard.forget_room()
        self._history_warning.check()

    def wind_down(self) -> bool:
        """Return whether the store may close; call it until it does."""
        return self._retention.wind_down()
