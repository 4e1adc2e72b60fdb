"""The environment that a replica runs in.

There are three shells: the server's event loop, the embedded store's thread, and the
simulator. Shells contain no policy.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, TypeVar

from revstore.errors import StorageError
from revstore.interfaces.ports import Clock

T = TypeVar("T")


class Shell(Protocol):
    """An event loop, a clock and worker threads."""

    @property
    def clock(self) -> Clock:
        """Monotonic time."""

    def request_pump(self) -> None:
        """Run ``Replica.pump`` soon. Must be called on the loop."""

    def wake(self) -> None:
        """Run ``Replica.pump`` soon. Thread-safe."""

    def call_from_thread(self, work: Callable[[], None]) -> None:
        """Run ``work`` on the loop soon, unless the loop has ended. Thread-safe."""

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """Run ``work`` on the loop after at least ``delay_s`` seconds."""

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """Run blocking work on the worker thread, in FIFO order. ``done`` is called on
        the loop with the result or exception."""

    def run_in_reader(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """Like ``run_in_thread``, for work that only reads. It may run beside a flush."""


class GuardedShell:
    """A shell as the replica's parts see it.

    Any callback may touch the storage. Its StorageError goes to ``fail``, instead of
    ending up in a loop that can only print it.
    """

    def __init__(self, shell: Shell, fail: Callable[[Exception], None]) -> None:
        self._shell, self._fail = shell, fail
        self.clock = shell.clock
        # Bound directly, because every request calls it.
        self.request_pump = shell.request_pump

    def wake(self) -> None:
        """See ``Shell``."""
        self._shell.wake()

    def call_from_thread(self, work: Callable[[], None]) -> None:
        """See ``Shell``."""
        self._shell.call_from_thread(partial(self._call, work))

    def schedule(self, work: Callable[[], None], delay_s: float = 0.0) -> None:
        """See ``Shell``."""
        self._shell.schedule(partial(self._call, work), delay_s)

    def run_in_thread(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """See ``Shell``."""
        self._shell.run_in_thread(work, partial(self._call, done))

    def run_in_reader(
        self, work: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> None:
        """See ``Shell``."""
        self._shell.run_in_reader(work, partial(self._call, done))

    def _call(self, callback: Callable[..., None], *args: Any) -> None:
        try:
            callback(*args)
        except StorageError as exc:
            self._fail(exc)
