"""Runs a restore's downloads in parallel, and caches them for a second attempt."""

from __future__ import annotations

import hashlib
import os
import shutil
import stat
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from revstore.interfaces.plugin_tools import run_detached

K = TypeVar("K")
T = TypeVar("T")

DOWNLOADS = 6
"""The number that run at once, which also bounds the objects in memory."""
PREFIX = ".revstore-download-"


def prefetch(fetch: Callable[[K], T], keys: Iterable[K]) -> Iterator[T]:
    """Like ``map``, in order, but with the next few calls running on other threads."""
    running: deque[Future[T]] = deque()
    for key in keys:
        # An executor's threads would delay the exit until a slow download has ended.
        running.append(run_detached(partial(fetch, key), "download"))
        if len(running) == DOWNLOADS:
            yield running.popleft().result()
    while running:
        yield running.popleft().result()


class Downloads:
    """A cache of downloaded objects, in a directory that outlasts a failed restore.

    The directory's name depends only on the user ID and the archive's URL, so the next
    attempt finds it. A cache must not fail the restore, so nothing here raises. Nor is
    anything synced: the caller verifies each object's checksum, and downloads a torn
    one again.
    """

    def __init__(self, directory: Path, url: str) -> None:
        self.path = directory / f"{PREFIX}{_digest(f'{os.getuid()} {url}')[:12]}"
        self._is_usable = False
        with suppress(OSError):
            self.path.mkdir(0o700, exist_ok=True)
            status = self.path.lstat()
            # The name is predictable, so another user may have created it first.
            is_private = stat.S_ISDIR(status.st_mode) and not status.st_mode & 0o077
            self._is_usable = is_private and status.st_uid == os.getuid()

    def get(self, name: str) -> bytes | None:
        if self._is_usable:
            with suppress(OSError):
                return (self.path / _digest(name)).read_bytes()
        return None

    def put(self, name: str, data: bytes) -> None:
        try:
            if self._is_usable:
                (self.path / _digest(name)).write_bytes(data)
        except OSError:
            # The disk may be full. Give up the cache, to leave room for the restore.
            self.remove()

    def remove(self) -> None:
        if self._is_usable:
            self._is_usable = False
            shutil.rmtree(self.path, ignore_errors=True)

    def is_kept(self) -> bool:
        """Remove the directory if it is empty. Return whether a cache remains."""
        with suppress(OSError):
            self.path.rmdir()
        return self._is_usable and self.path.exists()


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()
