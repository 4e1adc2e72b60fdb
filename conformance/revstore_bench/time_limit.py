"""Enforces a run's time limit, and shows its progress."""

from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf

import click

from revstore_bench.processes import repeating

BAR_WIDTH = 20
LINE_WIDTH = 78
TICK_S = 0.5


class OutOfTime(KeyboardInterrupt):
    """Ends a run at its limit. Like Ctrl-C, it keeps the results so far."""


class TimeLimit:
    """The clock of one run. By default it has no limit and shows nothing."""

    def __init__(self, planned_s: float = inf, limit_s: float = inf) -> None:
        self._start = time.monotonic()
        self.planned_s = planned_s
        self.end = self._start + limit_s
        self._is_interruptible = False
        self._activity = ""
        self._lock = threading.Lock()

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._start

    @contextmanager
    def enforce(self, has_results: Callable[[], bool]) -> Iterator[None]:
        """Raise OutOfTime in the main thread after the limit, once there are results."""

        def on_signal(*_: object) -> None:
            if self._is_interruptible and has_results():
                self._is_interruptible = False
                raise OutOfTime

        def tick() -> None:
            self._draw()
            if time.monotonic() > self.end:
                signal.pthread_kill(main_thread, signal.SIGUSR1)

        main_thread = threading.get_ident()
        previous = signal.signal(signal.SIGUSR1, on_signal)
        try:
            with repeating(tick, TICK_S):
                yield
        finally:
            signal.signal(signal.SIGUSR1, previous)

    @contextmanager
    def may_interrupt(self) -> Iterator[None]:
        """Mark a step that cleans up after an exception."""
        self._is_interruptible = True
        try:
            yield
        finally:
            self._is_interruptible = False

    def show(self, activity: str) -> None:
        """Show what the run is doing; an empty text clears the line."""
        self._activity = activity
        self._draw(clear=True)

    def announce(self, name: str) -> None:
        """Print one line of progress if there is no terminal to redraw."""
        if not sys.stderr.isatty():
            click.echo(f"{self._bar()} {name}", err=True)

    def _draw(self, clear: bool = False) -> None:
        with self._lock:
            line = self._activity and f"{self._bar()} {self._activity}"[:LINE_WIDTH]
            if (line or clear) and sys.stderr.isatty():
                with suppress(OSError):  # The terminal has just gone away.
                    click.echo(f"\r\033[K{line}", err=True, nl=False)

    def _bar(self) -> str:
        done = min(1.0, self.elapsed_s / self.planned_s)
        return f"[{'#' * int(done * BAR_WIDTH):-<{BAR_WIDTH}}] {done:4.0%}"
