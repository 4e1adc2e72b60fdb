"""The environment that a replica runs in.

There are three shells: the server's event loop, the embedded store's thread, and the
simulator. Shells contain no policy.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from revstore.interfaces.ports import Clock

T = TypeVar("T")


class Shell(Protocol):
    """An event loop, a clock and a worker thread."""

    @property
    def clock(self) -> Clock:
        """Monotonic time."""

    def request_pump(self) -> None:
        """Run ``Replica.pump`` soon. Must be called on the loop."""

    def wake(self) -> None:
        """Run ``Replica.pump`` soon. Thread-safe."""

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run ``work`` on the loop after at least ``delay_s`` seconds."""

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """Run blocking work on the worker thread, in FIFO order. ``done`` is called on
        the loop with the result or exception."""
