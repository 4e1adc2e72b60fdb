"""Short names for Unix sockets, whose addresses hold only about 100 bytes.

Socket paths are kept absolute, so that ``os.chdir`` cannot redirect a connection or the
removal of the file. They are shortened only for ``bind`` and ``connect``.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

PATH_BYTES_MAX = 103
"""The limit on macOS; Linux allows 107."""

_DESCRIPTORS = "/proc/self/fd"


def short_path(path: str) -> str:
    """Return a long path relative to the working directory, if it starts there."""
    if not _fits(path):
        with suppress(OSError):  # The working directory was deleted.
            return path.removeprefix(os.path.join(os.getcwd(), ""))
    return path


@contextmanager
def socket_name(path: str) -> Iterator[str]:
    """Yield a name for the socket that is valid within the block. Raises: OSError."""
    if _fits(name := short_path(path)):
        yield name
        return
    directory, file = os.path.split(path)
    if not os.path.isdir(_DESCRIPTORS):
        with _short_link(directory) as link:
            yield os.path.join(link, file)
        return
    descriptor = os.open(directory, getattr(os, "O_PATH", os.O_RDONLY))
    try:
        yield min(f"{_DESCRIPTORS}/{descriptor}/{file}", name, key=len)
    finally:
        os.close(descriptor)


@contextmanager
def _short_link(directory: str) -> Iterator[str]:
    """Yield a symbolic link to a directory. It is in /tmp, because TMPDIR may be long."""
    from tempfile import TemporaryDirectory

    with TemporaryDirectory(dir="/tmp") as parent:
        link = os.path.join(parent, "link")
        os.symlink(directory, link)
        yield link


def _fits(path: str) -> bool:
    return len(os.fsencode(path)) <= PATH_BYTES_MAX
