"""The contract between the command line and a command that a plugin adds."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from revstore.interfaces.listener import Replayer

TOOLS_KEY = "revstore.tools"
"""The key of the ``CommandTools`` in the click context's ``meta``."""


class CommandTools(ABC):
    """The parts of revstore's own commands that a plugin's command may use."""

    @abstractmethod
    def result(self, as_json: bool, document: object, lines: Iterable[str]) -> None:
        """Print ``document`` as JSON, or ``lines``. Raises: OSError."""

    @abstractmethod
    def table(
        self, header: Sequence[str], rows: Iterable[Sequence[object]]
    ) -> Iterable[str]:
        """Return the lines of a table with aligned columns. Raises: nothing."""

    @abstractmethod
    def warn(self, *warnings: str) -> None:
        """Print warnings, without secrets. Raises: OSError."""

    @abstractmethod
    def scratch_store(self) -> AbstractContextManager[tuple[Replayer, Path]]:
        """Return a temporary store, and a private directory that is deleted with it.

        Raises:
            StorageError: the directory cannot be created.
        """
