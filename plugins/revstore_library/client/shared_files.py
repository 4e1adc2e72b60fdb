"""The files through which processes share a data directory; see docs/design/sharing.md."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote, unquote_to_bytes

from revstore.common.fork import no_fork
from revstore.common.paths import AnyPath
from revstore.common.platform import try_lock

SHARED_SCHEME = "shared://"
SOCKET_NAME = "revstore.socket"
STAMPS_SOCKET_NAME = "stamps.socket"
TRANSPORT = "tcp"
"""The plugin whose protocol the Unix socket speaks."""


def is_locked(path: Path) -> bool:
    """Return whether a process holds an exclusive lock on a file. Raises: OSError."""
    try:
        # A child that is forked meanwhile would keep this probe's lock.
        with no_fork, path.open("rb", buffering=0) as file:
            return not try_lock(file.fileno(), shared=True)
    except FileNotFoundError:
        return False


class SharedFiles:
    """Names the files of one data directory. None of them holds data."""

    def __init__(self, directory: AnyPath) -> None:
        self.directory = Path(os.fsdecode(os.path.realpath(directory)))
        self.folder = self.directory / "shared"
        self.settings = self.folder / "settings"
        """Every process that has the store open holds a shared lock on it."""
        self.owner = self.folder / "owner"
        """The owner holds an exclusive lock on it, and writes its pid there."""
        self.beacon = self.folder / "beacon"
        """The owner locks it too. Testing ``owner`` itself could keep a new owner out."""
        self.process = self.folder / "process"
        """An owner process holds an exclusive lock on it, from before its start."""
        self.clients = self.folder / "clients"
        """A folder with a locked file for each client of ``shared="process"``."""
        self.log = self.folder / "owner.log"
        """The owner process's warnings and errors."""
        self.leases = self.folder / "leases"
        self.stamps = self.folder / STAMPS_SOCKET_NAME
        """Hands out the memory in which the owner shows which keys have changed."""
        self.reopened = self.folder / "reopened"
        """Exists from the first process's arrival until an owner serves the store."""
        self.socket = self.folder / SOCKET_NAME
        self.socket_url = f"unix://{self.socket}"
        self.endpoint = SHARED_SCHEME + quote(os.fsencode(self.directory))
        """The URL with which a client reaches whichever process is the owner."""

    @classmethod
    def from_endpoint(cls, url: str) -> SharedFiles:
        path = unquote_to_bytes(os.fsencode(url.removeprefix(SHARED_SCHEME)))
        return cls(os.fsdecode(path))

    def is_in_use(self) -> bool:
        """Return whether a process has the directory open as a shared store."""
        try:
            with self.settings.open("r+b") as file:
                return not try_lock(file.fileno())
        except OSError:
            return False

    def report_progress(self) -> None:
        """Show the waiting processes that the owner is starting or closing, and not stuck."""
        with suppress(OSError):
            os.utime(self.settings)

    def read_progress(self) -> int:
        """Return a number that grows with each ``report_progress``."""
        try:
            return self.settings.stat().st_mtime_ns
        except OSError:
            return 0

    def describe_silence(self) -> str:
        """Return who should have answered a call that has timed out."""
        try:
            pid = int(self.owner.read_bytes())
        except (OSError, ValueError):
            return f"no process serves the shared store {self.directory}"
        return (
            f"the owner of the shared store {self.directory} (pid {pid}) does not "
            "respond; if that process is suspended or stuck, resume or end it"
        )
