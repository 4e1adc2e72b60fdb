"""Recognizes the failures that a full disk has caused, and names the way out."""

from __future__ import annotations

import errno
import os
from typing import TypeVar

from revstore.errors import CorruptionError, StorageError
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.space.budget import FULL_BYTES
from revstore_member.replica.space.volumes import free_bytes
from revstore_member.replica.startup.datadir import MEMBER

E = TypeVar("E", bound=BaseException)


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
