# Generated from revstore_library/store/aio/lag_meter.py by tests.tools.make_sync; do not edit.
"""Measures how far a mirror is behind, which a quiet watch does not reveal.

It reads the store's revision linearizably. Once the mirror has reached that, it has every
write that was acknowledged before the read was sent.
"""

from __future__ import annotations

from typing import Any

from revstore.common import native
from revstore.errors import RevstoreError
from revstore_library.store import calls
from revstore_library.store.signals import Signal
from revstore_library.store.sync.connection import Connection
from revstore_library.store.sync.follower import Follower

RETRY_S = 0.2


class LagMeter:
    def __init__(
        self,
        connection: Connection,
        key: bytes,
        follower: Follower[Any],
        interval_s: float,
    ) -> None:
        """``key`` is any that the user may read."""
        self._connection = connection
        self._key = key
        self._follower = follower
        self._interval_s = interval_s
        self._checked_at = 0.0
        self._is_asked = False
        self._asked = Signal()

    @property
    def current_at(self) -> float:
        """The mirror has all writes that were acknowledged before this time."""
        return max(self._checked_at, self._follower.listed_at)

    def ask(self) -> None:
        """Start the next check now."""
        self._is_asked = True
        self._asked.notify()

    def run(self) -> None:
        """Check at each interval, and on request, until the follower ends."""
        pause_s = 0.0  # A long listing leaves the mirror behind at its start.
        while True:
            self._asked.wait(lambda: self._is_asked, pause_s)
            if self._follower.has_ended:
                return
            self._is_asked = False
            pause_s = self._interval_s if self._check() else RETRY_S

    def _check(self) -> bool:
        follower = self._follower
        listed_at = follower.listed_at
        known = follower.snapshot.revision
        sent_at = native.monotonic()
        try:
            revision = self.read_revision()
        except RevstoreError:
            return False
        # A lower revision is a restored store's, and the follower is about to list it.
        if revision < known:
            return False
        if not follower.reach(revision, None, listed_at=listed_at):
            return False
        self._checked_at = sent_at
        follower.changed.notify()
        return True

    def read_revision(self) -> int:
        return self._connection.call(calls.latest_revision((self._key, b"")))
