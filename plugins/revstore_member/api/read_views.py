"""Limits how many read views clients can hold open.

Some backends support only a fixed number of read views, and the member stops if none
is available for a flush.
"""

from __future__ import annotations

from collections import deque
from functools import partial

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.interfaces.transport import Call
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import OnSnapshot

READ_VIEWS_MAX = 32
WAITING_MAX = 10_000


class ReadViews:
    """A pool of read views shared by Hash and Snapshot calls."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._count = 0
        self._waiting: deque[tuple[Call, OnSnapshot]] = deque()

    def open(self, call: Call, done: OnSnapshot) -> None:
        """Like ``Replica.open_snapshot``; pass the view to ``close`` afterwards.

        ``done`` is not called if the call is canceled while it waits.
        """
        if len(self._waiting) >= WAITING_MAX:
            done(errors.TOO_MANY_REQUESTS)
            return
        self._waiting.append((call, done))
        self._open_next()

    def close(self, view: Snapshot) -> None:
        view.close()
        self._release()

    def _open_next(self) -> None:
        while self._waiting and self._count < READ_VIEWS_MAX:
            call, done = self._waiting.popleft()
            if not call.cancelled():
                self._count += 1
                self._replica.open_snapshot(partial(self._on_opened, done))

    def _on_opened(self, done: OnSnapshot, view: Snapshot | ApiError) -> None:
        if isinstance(view, ApiError):
            self._release()
        done(view)

    def _release(self) -> None:
        self._count -= 1
        if self._waiting:
            self._replica.schedule(self._open_next)
