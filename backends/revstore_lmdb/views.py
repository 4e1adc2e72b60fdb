"""Keeps track of a backend's read views, and of the old files that some still read.

Invariants:

1. A file is unmapped only when each of its views has ended, or is locked by the thread
   that unmaps it.
2. No thread keeps ``lock`` while it waits for a reader. A reader can be suspended by a
   signal handler or a destructor, which may use the backend.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from operator import attrgetter
from weakref import WeakSet

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import native
from revstore_lmdb.environment import OldFile
from revstore_lmdb.snapshot import LmdbSnapshot

POLL_S = 0.0002
READ_WAIT_S = 0.25
"""How long ``paused`` waits for one read before it lets other threads proceed."""
DISPLACED = (
    "too many slow reads are open; read faster, or raise the lmdb.readers_max option"
)


class Views:
    """The read views of one backend. A view that is garbage collected has ended."""

    def __init__(self) -> None:
        self.lock = native.RLock()
        """Held to open a view, and to resize or replace the current file."""
        self._views: WeakSet[LmdbSnapshot] = WeakSet()
        self._old_files: list[OldFile] = []

    def add(self, view: LmdbSnapshot) -> None:
        """Register a new view. The caller holds ``lock``."""
        self._views.add(view)

    def all(self) -> list[LmdbSnapshot]:
        """Return the views that still have a transaction."""
        with self.lock:
            return [view for view in self._views if not view.has_ended]

    def current(self) -> list[LmdbSnapshot]:
        """Return those of ``all`` that read the current file."""
        return [view for view in self.all() if view.old_file is None]

    def make_room(self, views_max: int) -> None:
        """Allow one more view, if necessary by closing the oldest that allows it.

        Raises: StorageError.
        """
        if len(self._views) < views_max:
            return
        self.collect()
        views = [view for view in self.current() if not view.closed_reason]
        if len(views) < views_max:
            return
        willing = [view for view in views if view.may_be_cut_off]
        if not willing:
            raise StorageError(
                f"more than {views_max} snapshots are open; close some or raise the "
                "readers_max option"
            )
        min(willing, key=attrgetter("number")).end(DISPLACED)

    def retain(self, views: list[LmdbSnapshot], file: OldFile) -> None:
        """Keep a file until these views have ended. The caller holds ``lock``."""
        for view in views:
            view.old_file = file
        self._old_files.append(file)
        self.collect()

    def collect(self) -> None:
        """End the views that were closed during a read, and drop unused old files."""
        with self.lock:
            for view in list(self._views):
                if view.closed_reason and view.end(view.closed_reason):
                    self._views.discard(view)
            used = [view.old_file for view in self.all()]
            for file in [file for file in self._old_files if file not in used]:
                self._old_files.remove(file)
                file.close()

    @contextmanager
    def paused(self) -> Iterator[list[LmdbSnapshot]]:
        """Wait for reads of the current file, block new ones, and yield its views."""
        while True:
            with self.lock, ExitStack() as held:
                for view in self.current():
                    if not view.lock.acquire(timeout=READ_WAIT_S):
                        break
                    held.callback(view.lock.release)
                else:
                    self.collect()
                    yield self.current()
                    return
            native.sleep(POLL_S)

    def end_all(self, reason: str, timeout_s: float) -> bool:
        """Close every view; return False if a read is still running after this long."""
        deadline, pause_s = native.monotonic() + timeout_s, POLL_S
        while sum(not view.end(reason) for view in self.all()):
            if native.monotonic() >= deadline:
                return False
            native.sleep(pause_s)
            pause_s = min(2 * pause_s, READ_WAIT_S)
        self.collect()
        return True

    def disown(self, reason: str) -> None:
        """Reject further use in a forked child; the parent is unaffected."""
        self.lock = native.RLock()
        for view in self._views:
            view.disown(reason)
