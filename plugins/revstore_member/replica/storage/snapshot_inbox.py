"""Stores a received snapshot until it is installed in the backend.

Invariants:

1. A snapshot is received into a spool, which is discarded after a crash. ``commit``
   moves a complete and durable spool to the inbox atomically.
2. While the inbox contains a snapshot, the backend may be incomplete. The snapshot is
   removed only after it is durable in the backend, or when a newer one replaces it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, Protocol

from revstore.common.platform import sync_directory, sync_file
from revstore.errors import StorageError

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer

SYNC_BYTES = 32 << 20
"""Bytes written to a spool between syncs, to keep the final sync short."""


class Spool(Protocol):
    """An incoming snapshot. Not thread-safe; I/O errors raise StorageError."""

    def write(self, chunk: bytes, /) -> None:
        """Append data."""

    def finish(self) -> None:
        """Sync the data."""

    def open(self) -> BinaryIO:
        """Open the finished spool for reading. The caller must close it."""

    def commit(self) -> None:
        """Durably move the finished spool to the inbox (invariant 1)."""

    def discard(self) -> None:
        """Delete the spool unless it was committed. Never raises."""


class Inbox(Protocol):
    """Holds at most one snapshot and one spool. I/O errors raise StorageError."""

    def spool(self) -> Spool:
        """Create a spool, deleting the previous one."""

    def open(self) -> BinaryIO | None:
        """Open the snapshot, if there is one. The caller must close it."""

    def prepare_install(self) -> None:
        """Make room for the rows of the snapshot, which has been verified."""

    def clear(self) -> None:
        """Durably delete the snapshot and the spool."""


class FileSpool:
    """A ``Spool`` backed by a file, which ``commit`` renames to ``target``."""

    def __init__(self, path: Path, target: Path, layers: Layer | None = None) -> None:
        self.path = path
        self._target = target
        self._layers = layers
        self._encode: Callable[[bytes], bytes] | None = None
        if layers is not None:
            from revstore_member.layers.files import FrameWriter

            self._encode = FrameWriter(layers).encode
        self._unsynced = 0
        with _storage_errors("created", path):
            self._file = open(path, "wb", buffering=0)  # noqa: SIM115 - see finish

    def write(self, chunk: bytes) -> None:
        with _storage_errors("written", self.path):
            view = memoryview(self._encode(chunk) if self._encode else chunk)
            while view:
                view = view[self._file.write(view) :]
            self._unsynced += len(chunk)
            if self._unsynced >= SYNC_BYTES:
                self._unsynced = 0
                sync_file(self._file.fileno())

    def finish(self) -> None:
        with _storage_errors("synced", self.path):
            sync_file(self._file.fileno())
            self._file.close()

    def open(self) -> BinaryIO:
        with _storage_errors("read", self.path):
            return _open(self.path, self._layers)

    def commit(self) -> None:
        with _storage_errors("committed", self._target):
            self.path.rename(self._target)
            sync_directory(self._target.parent)

    def discard(self) -> None:
        with suppress(OSError):  # The next spool or restart will remove the file.
            self._file.close()
            self.path.unlink(missing_ok=True)


class FileInbox:
    """An ``Inbox`` that keeps the snapshot at ``path`` and spools next to it."""

    def __init__(
        self,
        path: Path,
        make_room: Callable[[bool], None] = lambda is_received: None,
        layers: Layer | None = None,
    ) -> None:
        """``make_room`` is called before a snapshot is received, and installed."""
        self._path = path
        self._make_room = make_room
        self._layers = layers
        self._spools = 0

    def spool(self) -> FileSpool:
        self._remove_spools()
        self._make_room(False)
        # Use a new name, in case a thread is still writing to the previous spool.
        self._spools += 1
        path = self._path.with_suffix(f".spool{self._spools}")
        return FileSpool(path, self._path, self._layers)

    def open(self) -> BinaryIO | None:
        with _storage_errors("read", self._path), suppress(FileNotFoundError):
            return _open(self._path, self._layers)
        return None

    def prepare_install(self) -> None:
        self._make_room(True)

    def clear(self) -> None:
        self._remove_spools()
        with _storage_errors("removed", self._path):
            if self._path.exists():
                self._path.unlink()
                sync_directory(self._path.parent)

    def _remove_spools(self) -> None:
        with _storage_errors("received", self._path):
            for path in self._path.parent.glob(f"{self._path.stem}.spool*"):
                path.unlink(missing_ok=True)


def _open(path: Path, layers: Layer | None) -> BinaryIO:
    if layers is None:
        return path.open("rb")
    from revstore_member.layers.files import open_file

    return open_file(path, layers)


@contextmanager
def _storage_errors(action: str, path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as exc:
        raise StorageError(f"the snapshot {path} could not be {action}: {exc}") from exc
