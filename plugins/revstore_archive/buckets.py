"""The archive's interface to an object store, and its implementation for a directory.

``cloud.py`` implements it for S3, Google Cloud Storage and Azure. A *folder* is a
common prefix of object names, up to a slash. The archive relies on one guarantee above
all: of two writers that create the same name, exactly one succeeds (``Bucket.put``).
"""

from __future__ import annotations

import os
import tempfile
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from revstore.errors import StorageError
from revstore.interfaces.plugin_tools import make_durable, sync_directory, sync_file

PAGE_NAMES = 1000
"""The number of names in one page of a listing, which is S3's limit."""
_PARTIAL = ".partial-"


class TransientError(StorageError):
    """A request has failed for a temporary reason, so a retry may succeed."""

    def __init__(self, text: str, cause: str, *, is_response: bool) -> None:
        super().__init__(text)
        self.cause = cause
        """A few words, for a progress bar."""
        self.is_response = is_response
        """True if the server has responded, which shows that its address is right.

        ``RetryingBucket`` gives up much sooner on a server that never has.
        """


class ConflictError(TransientError):
    """Another member has written to the archive first, so read it again."""

    def __init__(self, text: str) -> None:
        super().__init__(text, "a conflict", is_response=True)


class Stat(NamedTuple):
    size: int
    version: str
    """Changes when the object is rewritten."""


class Bucket(ABC):
    """Objects named by paths. Thread-safe. Every method can raise StorageError."""

    url: str
    """The location without credentials, for messages."""
    is_remote = False
    """True if requests are slow, and cost money."""

    @abstractmethod
    def get(self, name: str) -> bytes | None:
        """Return an object, or None if it does not exist."""

    @abstractmethod
    def put(self, name: str, data: bytes, *, replace: bool = False) -> bool:
        """Write an object atomically.

        Unless ``replace`` is set, an existing object stays, and the result is False.
        """

    @abstractmethod
    def folders(self, folder: str) -> list[str]:
        """Return the sorted names of a folder's subfolders."""

    @abstractmethod
    def objects(self, folder: str, after: str = "") -> list[str]:
        """Return the sorted names of a folder's objects that sort after ``after``.

        The folder must have no subfolders.
        """

    @abstractmethod
    def stat(self, folder: str, paths: Collection[str]) -> dict[str, Stat]:
        """Describe those of the objects below a folder that exist."""

    @abstractmethod
    def delete(self, folder: str, names: Sequence[str]) -> None:
        """Delete objects of one folder, if they exist."""

    def prepare(self) -> None:  # noqa: B027 - most buckets need nothing
        """Raise ConfigError if this process cannot make requests."""

    def verified_folders(self) -> list[str]:
        """Return the top folders, from a listing that is verified to work.

        A proxy's error page can pass for an empty listing. So a cloud bucket writes a
        probe object if it sees none, and checks that the listing has it. Use this where
        an empty result would be taken for an empty archive.
        """
        return self.folders("")

    def is_absent(self) -> bool:
        """Return whether the location is known not to exist.

        A missing directory lists as empty, like a new archive, but suggests a typo or a
        missing mount. A member that looks there for its data then refuses to start.
        """
        return False


def stat_by_pages(
    page_after: Callable[[str], dict[str, Stat]], paths: Collection[str]
) -> dict[str, Stat]:
    """Implement ``Bucket.stat`` with only those pages of a listing that it needs.

    ``page_after(name)`` returns the page of objects that sort after ``name``.
    """
    wanted = deque(sorted(paths))
    found = {}
    while wanted:
        # The page excludes the name that it starts after, so pass a slightly lower one.
        page = page_after(wanted[0][:-1])
        # A path up to ``settled`` is either in the page, or missing. Other names could
        # fill the page before the first path. That path then counts as missing too, or
        # the loop would request the same page forever.
        is_last_page = len(page) < PAGE_NAMES
        settled = wanted[-1] if is_last_page else max(wanted[0], *page)
        while wanted and wanted[0] <= settled:
            if (path := wanted.popleft()) in page:
                found[path] = page[path]
    return found


class DirectoryBucket(Bucket):
    """A directory, for ``file://`` URLs. Only the owner can read its files.

    Each file is synced under a temporary name first, so a crash leaves no torn object.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self.url = f"file://{root}"
        self._timelines: set[str] = set()
        """The top folders that this object has written to."""

    def get(self, name: str) -> bytes | None:
        with self._errors("read"), suppress(FileNotFoundError):
            return (self._root / name).read_bytes()
        return None

    def put(self, name: str, data: bytes, *, replace: bool = False) -> bool:
        path = self._root / name
        with self._errors("write to"):
            self._make_folders(name)
            handle, partial = tempfile.mkstemp(prefix=_PARTIAL, dir=path.parent)
            try:
                with open(handle, "wb") as file:
                    file.write(data)
                    file.flush()
                    sync_file(handle)
                # Unlike a rename, a link fails if the name is taken.
                (os.replace if replace else os.link)(partial, path)
            except FileExistsError:
                return False
            finally:
                Path(partial).unlink(missing_ok=True)
            sync_directory(path.parent)
        return True

    def _make_folders(self, name: str) -> None:
        """Create an object's folders, but the top one (its timeline) only once.

        A volume can be mounted over the directory at any moment, and hide the timeline
        that we are writing to. If we created its folder again, the volume's archive
        would get a fragment of that timeline, and a restore would take the fragment for
        the newest data. So the upload fails instead.
        """
        timeline, *subfolders = name.rpartition("/")[0].split("/")
        folder = self._root / timeline
        if timeline not in self._timelines:
            make_durable(folder)
            self._timelines.add(timeline)
        for subfolder in subfolders:
            folder /= subfolder
            if not folder.is_dir():
                folder.mkdir(mode=0o700, exist_ok=True)
                sync_directory(folder.parent)

    def is_absent(self) -> bool:
        return not self._root.exists()

    def folders(self, folder: str) -> list[str]:
        return self._list(folder, directories=True)

    def objects(self, folder: str, after: str = "") -> list[str]:
        names = self._list(folder, directories=False)
        return [name for name in names if name > after and name[0] != "."]

    def stat(self, folder: str, paths: Collection[str]) -> dict[str, Stat]:
        found = {}
        with self._errors("list"):
            for path in paths:
                with suppress(FileNotFoundError):
                    status = (self._root / folder / path).stat()
                    version = f"{status.st_size} {status.st_mtime_ns}"
                    found[path] = Stat(status.st_size, version)
        return found

    def _list(self, folder: str, *, directories: bool) -> list[str]:
        with (
            self._errors("list"),
            suppress(FileNotFoundError),
            os.scandir(self._root / folder) as items,
        ):
            return sorted(item.name for item in items if item.is_dir() == directories)
        return []

    def delete(self, folder: str, names: Sequence[str]) -> None:
        path = self._root / folder
        with self._errors("delete from"):
            for name in names:
                (path / name).unlink(missing_ok=True)
            # Temporary files from a crash would keep the folder from being removed.
            if not self.objects(folder):
                for partial in path.glob(f"{_PARTIAL}*"):
                    partial.unlink(missing_ok=True)
        with suppress(OSError):  # Stop at the first folder that is not empty.
            while path != self._root:
                path.rmdir()
                path = path.parent

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            raise StorageError(f"cannot {action} {self.url}: {exc}") from exc
