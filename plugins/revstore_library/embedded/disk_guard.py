"""Refuses writes before a store has filled its disk, so that it can still be compacted.

A compaction needs room too: for its log entry, and for the pages that it rewrites.
Neither a full disk nor the quota raises an alarm here, since the program could not clear
it. Writes resume as soon as there is room.
"""

from __future__ import annotations

import errno
import os
from typing import TypeVar

from revstore.errors import CorruptionError, StorageError
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.volumes import free_bytes
from revstore_member.replica.startup.datadir import MEMBER

E = TypeVar("E", bound=BaseException)

FULL_BYTES = 1 << 20
"""With less free space than this, a disk counts as full."""


class DiskGuard:
    """Adds the disk's free space to a replica's check of the quota."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._merged_revision = 0
        replica.events.write_refused.add(self._merge_if_useful)

    def _merge_if_useful(self) -> None:
        """Free the compacted rows. Without writes, an engine would never merge them."""
        replica, store = self._replica, self._replica.store
        if not replica.backend.capabilities.defers_deletes:
            return
        if store.compact_revision <= self._merged_revision:
            return
        if not store.compaction_pending() and not replica.defragmentation.is_running:
            self._merged_revision = store.compact_revision
            replica.defragment(lambda _: None)


def is_full(settings: MemberSettings) -> bool:
    """Return whether the disk of the backend or of the log is full."""
    member = settings.data_dir / MEMBER
    places = member / settings.backend.name, settings.wal_dir or member / "wal"
    return min(map(free_bytes, places)) < FULL_BYTES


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
