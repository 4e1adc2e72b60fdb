"""What a member does with its data directory, apart from using its log and backend.

It is an interface, so that the simulator can run the same code without a disk.

- A *note* is a small file beside the log and the backend, such as the list of the peers'
  URLs. It stays readable when those two are damaged.
- A damaged member repairs itself in three steps. It checks that the disk has room, moves
  its files to the subdirectory ``damaged``, and starts with a new log to take a peer's
  data.
"""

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
        """Return whether the old log is moved, or partly moved, and no new one exists.

        A start that finds this must go on with the repair that a crash has interrupted.
        """

    def set_aside(self, *, keep_log: bool) -> None:
        """Move the backend and the log to the subdirectory ``damaged``.

        ``keep_log`` is for a member whose log is intact, and moves only the backend.
        """

    def drop_damaged(self) -> None:
        """Delete the subdirectory ``damaged``."""
