"""Turns the kernel's readahead off while a data file is larger than the memory.

Readahead warms the cache quickly. But if the file does not fit, each miss evicts useful
pages for neighbors that are never read. Long reads then ask for their own pages.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Callable
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from revstore.interfaces.plugin_tools import get_logger, native
from revstore_lmdb.memory import cache_bytes_max

if TYPE_CHECKING:
    from revstore_lmdb.prefetch import Prefetcher

LOG = get_logger(__name__)

MEMORY_CHECK_S = 10.0
"""The least time between two looks at the memory, each of which takes a millisecond."""
RESUME_SHARE = 0.8
"""Readahead resumes only below this share of the memory, so that it does not flap."""


class Readahead:
    """The advice for one map. Callers hold ``Views.lock``, which keeps it mapped."""

    def __init__(
        self, path: Path, layout: dict[str, int], madvise: Callable[[int], None]
    ) -> None:
        self._path = path
        self._layout = layout
        self._madvise = madvise
        self._cache_bytes: int | None = None
        self._checked_at = -inf
        self._is_off = False
        self._prefetcher: Prefetcher | None = None
        """Stays open once readahead has been off, since a read may be using it."""

    def choose(self, file_bytes: int, is_needed: bool) -> Prefetcher | None:
        """Advise the kernel, and return the prefetcher if readahead is now off.

        Readahead ``is_needed`` while LMDB reads the whole file itself.
        """
        should_be_off = self._is_too_large(file_bytes) and not is_needed
        if should_be_off != self._is_off:
            with suppress(OSError):  # The next call tries again.
                self._switch(should_be_off, file_bytes)
        return self._prefetcher if self._is_off else None

    def _is_too_large(self, file_bytes: int) -> bool:
        if (now := native.monotonic()) - self._checked_at >= MEMORY_CHECK_S:
            self._checked_at = now
            self._cache_bytes = cache_bytes_max()
        if self._cache_bytes is None or not hasattr(os, "posix_fadvise"):
            return self._is_off
        return file_bytes > self._cache_bytes * (RESUME_SHARE if self._is_off else 1)

    def _switch(self, is_off: bool, file_bytes: int) -> None:
        if is_off and self._prefetcher is None:
            from revstore_lmdb.prefetch import Prefetcher

            self._prefetcher = Prefetcher(self._path, self._layout)
        self._madvise(mmap.MADV_RANDOM if is_off else mmap.MADV_NORMAL)
        self._is_off = is_off
        message = "turned readahead off" if is_off else "turned readahead on"
        LOG.info(message, file_bytes=file_bytes, memory_bytes=self._cache_bytes)

    def close(self) -> None:
        """Close the file. Idempotent."""
        if self._prefetcher is not None:
            self._prefetcher.close()
