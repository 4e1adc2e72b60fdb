"""The part of a ``PeerStatus`` that the identity checks need."""

from __future__ import annotations

import msgspec

from revstore.interfaces.consensus import LogReader


def log_end(log: LogReader) -> tuple[int, int]:
    """Return the last entry's term and index. Raises: StorageError.

    Results compare as logs do in an election: the log with the greater result has all
    committed entries of the other.
    """
    index = log.last_index()
    return log.term(index) or 0, index


class Forcing(msgspec.Struct, frozen=True):
    """A forced recovery, as recorded by the member that was forced: the survivor."""

    unix_time: float
    """The time of the recovery by the survivor's clock. It also serves as its ID."""
    removed: frozenset[int]
    log_end: tuple[int, int]
    """The survivor's ``log_end`` before the recovery."""


class Standing(msgspec.Struct, frozen=True):
    """A running member's report on itself. The field names are part of the protocol."""

    process: int
    """A random number, by which a process recognizes its own response."""
    may_be_copy: bool
    """True while the member calls no peer, because it may run on a copy."""
    linked: frozenset[int]
    """The members that this one has a connection to."""
    unix_time: float
    """The member's clock, from which a peer computes the age of each forcing."""
    forcings: tuple[Forcing, ...]
    """The recoveries in which this member was forced."""
    majority_s: float
    """The time for which this member has had a leader, apart from brief elections."""
    outlived: frozenset[float]
    """The IDs of the recoveries that this member disregards.

    A peer was forced while this member's majority was working. Once all members have
    restarted, ``majority_s`` no longer shows that, so they remember it here.
    """
    has_confirmed_forcings: bool = False
    """True if ``forcings`` was checked against the log, which 0.6.0 does not do."""
