"""Creates the listener under test, each time with a destination of the suite's choice."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from revstore.errors import UsageError
from revstore.interfaces.changes import ChangeListener
from revstore.interfaces.listener import BackupStream, Feed, Listener, LogPosition
from revstore.types import Entry
from revstore_conformance.failures import Unsupported
from revstore_conformance.harness import PluginUnderTest


class ListenerHarness(PluginUnderTest):
    """A destination is named by a directory, even if it lies in some service."""

    hang_clause = "F-08"

    def plugin_options(self) -> dict[str, Any]:
        """Return the flags that the user has set. Raises: UsageError."""
        if unknown := self.subject.options.keys() - self.plugin.flags.keys():
            known = ", ".join(self.plugin.flags)
            raise UsageError(
                f"the listener has no flag {min(unknown)!r}; it has {known}"
            )
        return dict(self.subject.options)

    def values(self, directory: Path) -> dict[str, Any]:
        """Return the flags. By default, the one that enables it names a new path."""
        name, path = self.plugin.name, directory / "destination"
        is_url = "URL" in self.plugin.flags[name].metavar
        values = {name: path.as_uri() if is_url else str(path), **self.plugin_options()}
        return self.locate(values, directory)

    def create(self, directory: Path) -> Listener:
        listener: Listener = self.plugin.factory(self.values(directory))
        return listener

    def require_changes(self, directory: Path) -> ChangeListener:
        """Create the listener, or skip the check if it only follows entries."""
        listener = self.create(directory)
        if not isinstance(listener, ChangeListener):
            raise Unsupported(f"{self.plugin.name} does not ask for changes")
        return listener

    @contextmanager
    def started(self, directory: Path) -> Iterator[ChangeListener]:
        """Yield a listener that is ready for ``resume``, and then close it."""
        listener = self.require_changes(directory)
        listener.start(_IdleFeed(directory))
        with closing(listener):
            yield listener


class _IdleFeed(Feed):
    """A member without entries, for checks that call the listener themselves."""

    start = LogPosition(0, 0, 1)
    has_local_log = True

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def is_leader(self) -> bool:
        return True

    def is_damaged(self) -> bool:
        return False

    def store_ids(self) -> frozenset[int]:
        return frozenset({1})

    def recent(self, bytes_max: int) -> list[Entry]:
        return []

    def open_backup(self) -> BackupStream:
        raise Unsupported("the listener opens a backup, which needs a real member")

    def catch_up(self) -> None:
        """There is nothing to wait for."""
