"""Refuses writes before a store has filled its disk, so that it can still be compacted.

A compaction needs room too: for its log entry, and for the pages that it rewrites.
Neither a full disk nor the quota raises an alarm here, since the program could not clear
it. Writes resume as soon as there is room.
"""

from __future__ import annotations

import errno
import os
from math import inf
from pathlib import Path
from typing import TypeVar

from revstore import errors
from revstore.errors import ApiError, CorruptionError, StorageError
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.datadir import MEMBER

E = TypeVar("E", bound=BaseException)

RESERVE_BYTES_MAX = 32 << 20
"""The log's next segment comes out of the reserve too. That is never larger than the
data, so a small store works on a small disk."""
MERGE_RESERVE_BYTES_MAX = 1 << 30
"""An engine that defers deletes frees nothing until it has copied some of its files."""
MERGE_GROWTH = 3
"""Its reserve has room for the copy, for the writes beside it, and for the log."""
REUSABLE_SHARE = 0.75
"""Not all free pages can be used: a large value needs adjacent ones."""
FLUSH_GROWTH = 2
"""A row takes up to this many times its size in half-empty pages."""
FULL_BYTES = 1 << 20
"""With less free space than this, a disk counts as full."""


class DiskGuard:
    """Adds the disk's free space to a replica's check of the quota."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._room_bytes: float | None = None
        self._merged_revision = 0
        replica.events.write_refused.add(self._merge_if_useful)
        if replica.backend.capabilities.persistent:
            replica.space.add_limit(self._check_room)

    def forget_room(self) -> None:
        """Let the next write measure the disk again."""
        self._room_bytes = None

    def _check_room(self, size: int) -> ApiError | None:
        if self._room_bytes is None:
            self._room_bytes = self._measure_room()
        growth = FLUSH_GROWTH * (self._replica.store.flushes.unflushed_bytes() + size)
        return None if growth <= self._room_bytes else errors.DISK_FULL

    def _merge_if_useful(self) -> None:
        """Free the compacted rows. Without writes, an engine would never merge them."""
        replica, store = self._replica, self._replica.store
        if not replica.backend.capabilities.defers_deletes:
            return
        if store.compact_revision <= self._merged_revision:
            return
        if not store.compaction_pending() and not replica.defragmentation.is_running:
            self._merged_revision = store.compact_revision
            replica.defragment(lambda _: self.forget_room())

    def _measure_room(self) -> float:
        backend, settings = self._replica.backend, self._replica.settings
        stats = backend.stats()
        room = _free_bytes(settings.data_dir / MEMBER / settings.backend.name)
        if backend.capabilities.defers_deletes:
            room -= min(MERGE_GROWTH * stats.size_bytes, MERGE_RESERVE_BYTES_MAX)
            return room / (1 + MERGE_GROWTH)  # Each write also adds to the reserve.
        if backend.capabilities.reuses_space:
            room += REUSABLE_SHARE * (stats.size_bytes - stats.size_in_use_bytes)
        return room - min(stats.size_in_use_bytes, RESERVE_BYTES_MAX)


def is_full(settings: MemberSettings) -> bool:
    """Return whether the disk of the backend or of the log is full."""
    member = settings.data_dir / MEMBER
    places = member / settings.backend.name, settings.wal_dir or member / "wal"
    return min(map(_free_bytes, places)) < FULL_BYTES


def explains(failure: BaseException, settings: MemberSettings) -> bool:
    """Return whether a store has failed for lack of disk space."""
    if isinstance(failure, CorruptionError):
        return False
    # Engines pass on only the system's text, or report a short write as an I/O error.
    texts = [os.strerror(code) for code in (errno.ENOSPC, errno.EDQUOT)]
    if any(text in f"{failure}" for text in texts):
        return True
    return isinstance(failure, StorageError | OSError) and is_full(settings)


def with_advice(failure: E, settings: MemberSettings) -> E | StorageError:
    """Return the failure, with the remedy if the disk is full."""
    if not explains(failure, settings):
        return failure
    error = StorageError(
        f"{failure}; free up at least 50 MB on that disk, but none of the store's "
        "files, then open the store and call compact()"
    )
    error.__cause__ = failure
    return error


def _free_bytes(path: Path) -> float:
    """Return infinity if the file system does not tell."""
    try:
        status = os.statvfs(path)
    except OSError:
        return inf
    # Not ``f_bfree`` for root: in a container, it may not use the reserved blocks.
    return status.f_bavail * status.f_frsize if status.f_blocks else inf
