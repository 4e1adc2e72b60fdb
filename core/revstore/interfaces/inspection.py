"""Optional read-only access to a stopped plugin's files, for ``revstore check``.

A backend or log offers it through the ``inspect`` field of its descriptor. Without it,
``check`` opens a copy of the plugin's directory, and stops at the first damage.

An inspection changes no file, and reports damage instead of raising it. It raises
StorageError only if it cannot run at all, and FormatError for a newer format.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator

import msgspec

from revstore.common.closing import Closing
from revstore.interfaces.backend import Pair
from revstore.interfaces.wal import WalRecovery
from revstore.types import Entry


class Gap(msgspec.Struct, frozen=True):
    """An unreadable part of a keyspace, between the rows before and after it."""

    reason: str


class BackendInspection(Closing):
    """The files of a backend that is not open."""

    @abstractmethod
    def problems(self) -> list[str]:
        """Return one line per fault in the engine's own structures.

        Raises:
            StorageError: the check itself could not run.
        """

    @abstractmethod
    def rows(self, keyspace: str, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        """Yield the readable rows in stored order, and a gap for each damaged part.

        Rows before ``lo`` may be skipped. No list is empty.

        Raises:
            StorageError: the check itself could not run.
        """


class LogInspection(Closing):
    """The files of a write-ahead log that is not open."""

    @abstractmethod
    def recovery(self) -> WalRecovery:
        """Return the state that opening the log would recover.

        Raises:
            CorruptionError: opening the log would raise it.
        """

    @abstractmethod
    def entries(self) -> Iterator[Entry]:
        """Yield every readable entry in the order written, skipping damaged ones.

        An entry replaces earlier ones with the same or a higher index (W-04).

        Raises:
            StorageError: the check itself could not run.
        """
