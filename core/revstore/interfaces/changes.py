"""For a listener that wants the applied changes of keys; ``listener`` has its clauses.

The member promises the following to a ``ChangeListener``:

- It gets every put and deletion after its cursor once, in order and in whole revisions.
  That includes the keys that a revoked or expired lease takes along. Only acknowledged
  writes are delivered. Revisions need not be consecutive, because a restore jumps.
- If that is impossible, ``start_over`` says why, and gives it the store's state.
- It may be slow, hang or raise. That holds up no compaction and no snapshot, and writes
  wait for it no longer than for a watcher. After an exception, ``resume`` is called again.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterable
from enum import StrEnum

import msgspec

from revstore.interfaces.listener import CommittedBatch, Listener


class Change(msgspec.Struct, frozen=True, gc=False):
    """A put or a deletion of one key."""

    revision: int
    key: bytes
    value: bytes | None
    """None for a deletion, whose other fields are 0."""
    create_revision: int = 0
    version: int = 0
    lease: int = 0


class ChangeBatch(msgspec.Struct, frozen=True):
    """One or more whole revisions."""

    changes: Iterable[Change]
    """Decoded as you iterate, because one revision can have millions."""
    revision: int
    """The last of the revisions."""
    cursor: str
    """The position after them, for ``resume``: short, opaque and in ASCII."""
    previous: str | None
    """The cursor that the listener should have now (F-07)."""


class Reason(StrEnum):
    """The causes of ``start_over``."""

    NEW = "new"
    """The listener has no cursor."""
    COMPACTED = "compacted"
    """Changes after the cursor were compacted, here or in a snapshot from a peer."""
    DIVERGED = "diverged"
    """The listener may have changes that this store lacks, as after a restore.

    The state's revision can then be lower than those that the listener has seen.
    """


class State(msgspec.Struct, frozen=True):
    """All keys at one revision."""

    pairs: Iterable[Change]
    """Each key's last put, in key order. They are read as you iterate, which raises
    Unavailable if the member stops or compacts the revision; let that propagate."""
    revision: int
    cursor: str
    previous: str | None
    """See ``ChangeBatch``."""
    reason: Reason


class ChangeListener(Listener):
    """A listener that also follows the changes of keys.

    Its three methods and ``close`` run one at a time on a thread of its own, and may
    block. Those that it inherits run on the member's thread, as for any listener.
    """

    only_on_leader = False
    """True if all members' listeners share a destination, which the leader's fills."""

    @abstractmethod
    def resume(self) -> str | None:
        """Connect to the destination, and return the stored cursor, if any (F-03).

        Called first, again after each exception, and on becoming the leader.
        Raises: anything; it is logged, and the call is retried with a backoff.
        """

    @abstractmethod
    def on_changes(self, batch: ChangeBatch) -> None:
        """Store the changes together with their cursor (F-04). Raises: as ``resume``."""

    @abstractmethod
    def start_over(self, state: State) -> None:
        """Replace all keys, together with the cursor (F-05). Raises: as ``resume``."""

    def on_committed(self, batch: CommittedBatch) -> None:
        """Ignore the entries. Override this to get them too. Raises: nothing."""

    def stored_pairs(self) -> Iterable[tuple[bytes, bytes]] | None:
        """Return the destination's keys and values, or None if it has no copy of them.

        Only the conformance suite calls this, after ``resume``.
        """
        return None

    def stored_changes(self) -> Iterable[tuple[int, bytes, bytes | None]] | None:
        """Return each stored change's revision, key and value, oldest first, or None.

        Like ``stored_pairs``, for a destination that keeps the changes themselves.
        """
        return None
