"""The progress callback of long operations."""

from __future__ import annotations

from typing import Protocol


class Progress(Protocol):
    """Called with a phase's name, the rows it has handled, and their total if known."""

    def __call__(self, phase: str, rows: int, total: int | None = None, /) -> None: ...


def no_progress(phase: str, rows: int, total: int | None = None, /) -> None:
    """A progress callback that does nothing."""
