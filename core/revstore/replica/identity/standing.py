"""What a member tells others about itself, as part of its ``PeerStatus``."""

from __future__ import annotations

import msgspec

from revstore.interfaces.consensus import LogReader


def log_end(log: LogReader) -> tuple[int, int]:
    """Return the last entry's term and index. Raises: StorageError.

    As in an election, a log has all committed entries of one with a smaller result.
    """
    index = log.last_index()
    return log.term(index) or 0, index


class Forcing(msgspec.Struct, frozen=True):
    """A forced recovery, as its survivor has recorded it."""

    unix_time: float
    """By the survivor's clock. It also identifies the recovery."""
    removed: frozenset[int]
    log_end: tuple[int, int]
    """The survivor's ``log_end`` before the recovery."""


class Standing(msgspec.Struct, frozen=True):
    """The facts that ``copies`` and ``forced_recovery`` decide on."""

    process: int
    """Random, so that a process can recognize its own response."""
    may_be_copy: bool
    linked: frozenset[int]
    """The members that this one has a connection to."""
    unix_time: float
    forcings: tuple[Forcing, ...]
    """The recoveries that this member was the survivor of."""
    majority_s: float
    """See ``Leadership.majority_s``."""
    outlived: frozenset[float]
    """The times of the recoveries that this member's majority has gone on despite."""
