"""The progress callback of long operations."""

from __future__ import annotations

from collections.abc import Callable

Progress = Callable[[str, int], None]
"""Called with the name of a phase, and the number of rows that it has handled."""


def no_progress(phase: str, rows: int) -> None:
    """A progress callback that does nothing."""
