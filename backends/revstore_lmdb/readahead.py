"""Turns the kernel's readahead off while a data file is larger than the memory.

Readahead warms the cache quickly. But if the file does not fit, each miss evicts useful
pages for neighbors that are never read. Long reads then ask for their own pages.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING

from revstore.interfaces.plugin_tools import get_logger, native
from revstore_lmdb.memory import cache_bytes_max
from revstore_lmdb.page_map import PageMap
from revstore_lmdb.snapshot import LmdbSnapshot
from revstore_lmdb.views import Views

if TYPE_CHECKING:
    from revstore_lmdb.prefetch import Prefetcher

LOG = get_logger(__name__)

MEMORY_CHECK_S = 10.0
"""The least time between two looks at the memory, each of which takes a millisecond."""
RESUME_SHARE = 0.8
"""Readahead resumes only below this share of the memory, so that it does not flap."""


class Readahead:
    """The advice for one map. Callers hold ``Views.lock``, which keeps it mapped."""

    def __init__(self, pages: PageMap, path: Path, views: Views) -> None:
        self._pages = pages
        self._path = path
        self._views = views
        self._cache_bytes: int | None = None
        self._checked_at = -inf
        self.is_off = False
        self.prefetcher: Prefetcher | None = None
        """Stays open once readahead has been off, since a read may be using it."""
        self.view_type = LmdbSnapshot
        """The class for new read views."""

    def choose(self, file_bytes: int, is_needed: bool) -> None:
        """Advise the kernel; ``is_needed`` while LMDB reads the whole file itself."""
        if (now := native.monotonic()) - self._checked_at >= MEMORY_CHECK_S:
            self._checked_at = now
            self._cache_bytes = cache_bytes_max()
        if self._cache_bytes is None or not hasattr(os, "posix_fadvise"):
            return
        bytes_max = self._cache_bytes * (RESUME_SHARE if self.is_off else 1)
        should_be_off = file_bytes > bytes_max and not is_needed
        if should_be_off == self.is_off:
            return
        with suppress(OSError):  # The next call tries again.
            if should_be_off:
                self._turn_off()
            else:
                self._turn_on()
            message = "turned readahead off" if self.is_off else "turned readahead on"
            LOG.info(message, file_bytes=file_bytes, memory_bytes=self._cache_bytes)

    def _turn_off(self) -> None:
        from revstore_lmdb.prefetch import Prefetcher
        from revstore_lmdb.prefetching_snapshot import PrefetchingSnapshot

        self.prefetcher = self.prefetcher or Prefetcher(self._path, self._pages.layout)
        self._advise(mmap.MADV_RANDOM)
        self.is_off = True
        self.view_type = PrefetchingSnapshot
        # A backup may be under way. A flag in each view would do too, but then every
        # read of a store that fits would have to test it.
        for view in self._views.current():
            view.__class__ = PrefetchingSnapshot

    def _turn_on(self) -> None:
        self._advise(mmap.MADV_NORMAL)
        self.is_off = False
        self.view_type = LmdbSnapshot

    def _advise(self, advice: int) -> None:
        address = ctypes.c_void_p(self._pages.address())
        size = ctypes.c_size_t(len(self._pages.data))
        if ctypes.CDLL(None, use_errno=True).madvise(address, size, advice):
            raise OSError(ctypes.get_errno(), "madvise failed")

    def close(self) -> None:
        """Close the file. Idempotent."""
        if self.prefetcher is not None:
            self.prefetcher.close()
