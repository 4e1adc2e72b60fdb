"""The last valid content of files that can change, such as a CA file or a key pair.

Everything here blocks on the file system; ``watched_files`` calls it from a thread.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar
from weakref import WeakValueDictionary

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import get_logger, native, wait_for_files

_log = get_logger(__name__)

SETTLE_S = 2.0
"""The coarsest resolution of a file system's timestamps."""


class Loaded(Protocol):
    """The parsed content of TLS files."""

    @property
    def expires_at(self) -> float | None:
        """The time at which its first certificate expires, if it has any."""


T = TypeVar("T", bound=Loaded)

Parser = Callable[[tuple[bytes, ...], bool], T]
"""Takes the files' contents, and True if this is a reload. Raises: ConfigError."""

_shared: WeakValueDictionary[object, Source[Any]] = WeakValueDictionary()
_logged_errors: dict[tuple[str, ...], str] = {}
"""The last error by paths, so that listeners with the same files log it only once."""


class _File:
    """A file that is read again only if it may have changed."""

    def __init__(self, what: str, path: str) -> None:
        self._what = what
        self._path = path
        self._content = b""
        self._stamp: object = None
        self._stamped_at = 0.0
        self._is_settled = False

    def read(self) -> bytes:
        """Return the current content. Raises: ConfigError."""
        try:
            self._update()
        except OSError as error:
            reason = error.strerror or error
            message = f"cannot read the {self._what} {self._path!r}: {reason}"
            raise ConfigError(message) from error
        return self._content

    def _update(self) -> None:
        status = os.stat(self._path)
        is_pipe = stat.S_ISFIFO(status.st_mode)  # It can only be read once.
        stamp: tuple[int, ...] = status.st_dev, status.st_ino
        if not is_pipe:
            stamp += status.st_size, status.st_mtime_ns, status.st_ctime_ns
        now = native.monotonic()
        if stamp != self._stamp:
            self._stamp, self._stamped_at = stamp, now
            self._is_settled = False
        if not self._is_settled:
            self._content = Path(self._path).read_bytes()
            # Two writes within one tick of the file system's clock can leave the same
            # stamp, so it only vouches for content that was read after that tick.
            self._is_settled = is_pipe or now - self._stamped_at >= SETTLE_S


class Source(Generic[T]):
    """A value that is parsed from files, and kept while they are unusable."""

    def __init__(
        self, owner: object, what: str, files: Mapping[str, str], parse: Parser[T]
    ) -> None:
        """Load the files, with a timeout; see ``open_source``. Raises: ConfigError."""
        self._owner = owner  # Keeps its id from being reused.
        self.what = what
        self.paths = tuple(files.values())
        self._files = [_File(kind, path) for kind, path in files.items()]
        self._parse = parse
        self._lock = native.Lock()
        self.error = ""
        """The reason the current files are unusable; ``value`` is then outdated."""
        try:
            self._contents, self.value = wait_for_files(self._load_first)
        except OSError as error:
            names = " and ".join(map(repr, self.paths))
            reason = error.strerror or error
            raise ConfigError(f"cannot read the {what} {names}: {reason}") from error
        _logged_errors.pop(self.paths, None)

    def reload(self) -> None:
        """Update ``value`` and ``error`` from the files."""
        with self._lock:
            try:
                contents = self._read()
                if contents == self._contents and not self.error:
                    return
                if contents != self._contents:
                    self.value = self._parse(contents, True)
                    self._contents = contents
            except ConfigError as error:
                self.error = str(error)
                if _logged_errors.get(self.paths) != self.error:
                    _logged_errors[self.paths] = self.error
                    _log.error(f"cannot reload the {self.what}", error=self.error)
            else:
                self.error = ""
                _logged_errors.pop(self.paths, None)
                _log.info(f"reloaded the {self.what}", file=self.paths[0])

    def _load_first(self) -> tuple[tuple[bytes, ...], T]:
        contents = self._read()
        return contents, self._parse(contents, False)

    def _read(self) -> tuple[bytes, ...]:
        return tuple(file.read() for file in self._files)


def open_source(
    owner: object, what: str, files: Mapping[str, str], parse: Parser[T]
) -> Source[T]:
    """Return the source for ``files``, which maps descriptions to paths.

    ``owner`` is the settings object that names the files. Its users share one source,
    so a running member or client can open new channels while a file is unusable.

    Raises:
        ConfigError: the files are unusable, and the owner has not loaded them before.
    """
    # A forked child needs its own, because another thread may have held the lock.
    key = os.getpid(), id(owner), what, *files.values()
    source = _shared.get(key)
    if source is None:
        source = _shared[key] = Source(owner, what, files, parse)
    return source
