"""The interface to a data directory's notes and sizes; see ``notes``."""

from __future__ import annotations

from typing import NamedTuple, Protocol


class Sizes(NamedTuple):
    """Bytes by part of a data directory, which may be on different disks."""

    snapshot: int = 0
    backend: int = 0
    log: int = 0
    damaged: int = 0
    """The files that the last repair has set aside."""


class Files(Protocol):
    """A member's data directory. Changes are durable, or raise StorageError."""

    def read_note(self, name: str) -> bytes | None:
        """Return a note's content: None if it is missing, empty if it is unreadable."""

    def write_note(self, name: str, content: bytes | None) -> None:
        """Replace a note, or remove it with None."""

    def sizes(self) -> Sizes:
        """Return the space that each part takes now."""

    def missing_bytes(self, needs: Sizes, *, keep_damaged: bool) -> int:
        """Return how many more free bytes the parts need in order to grow by ``needs``.

        Without ``keep_damaged``, the space of ``damaged`` counts as free.
        """

    def lacks_member(self) -> bool:
        """Return whether the directory has no member's data. It may still have notes."""

    def is_set_aside(self) -> bool:
        """Return whether a repair has begun to move the log, but not replaced it."""

    def set_aside(self, *, keep_log: bool) -> None:
        """Move the backend, and optionally the log, to the subdirectory ``damaged``."""

    def drop_damaged(self) -> None:
        """Delete the subdirectory ``damaged``."""
