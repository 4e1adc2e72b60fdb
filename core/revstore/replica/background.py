"""Background work that runs on the loop in bounded steps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from revstore.replica.shared_state import ReplicaView


@dataclass
class BackgroundTask:
    """Calls ``step`` while it returns True, yielding to the loop in between."""

    replica: ReplicaView
    step: Callable[[], bool | None]
    pause_s: float = 0.0
    _scheduled: bool = False

    def schedule(self, delay_s: float = 0.0) -> None:
        """Schedule the next step, unless one is already scheduled."""
        if not self._scheduled:
            self._scheduled = True
            self.replica.shell.schedule(self._run, delay_s)

    def _run(self) -> None:
        self._scheduled = False
        if self.replica.stopped or self.replica.installing:
            return
        try:
            if self.step():
                self.schedule(self.pause_s)
        except Exception as exc:
            # Otherwise the task would end in silence, and its work would stay undone.
            self.replica.fail(exc)
