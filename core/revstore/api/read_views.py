"""Limits the read views of the backend that clients keep open.

An engine may support only a fixed number of them, and the member stops if none is left
for a flush.
"""

from __future__ import annotations

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.replica.replica import Replica
from revstore.requests import OnSnapshot

READ_VIEWS_MAX = 32


class ReadViews:
    """The read views of all Hash and Snapshot calls."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._count = 0

    def open(self, done: OnSnapshot) -> None:
        """Like ``Replica.open_snapshot``; pass the view to ``close`` afterwards."""

        def on_opened(view: Snapshot | ApiError) -> None:
            if isinstance(view, ApiError):
                self._count -= 1
            done(view)

        if self._count >= READ_VIEWS_MAX:
            done(errors.TOO_MANY_REQUESTS)
            return
        self._count += 1
        self._replica.open_snapshot(on_opened)

    def close(self, view: Snapshot) -> None:
        """Close a view."""
        self._count -= 1
        view.close()
