"""The policy contract.

A policy sees a write before it is proposed, and may refuse it. Only the member that the
client has called asks its policies, so members never differ in what they apply.

The member promises this:

- It asks about every put and deletion that is valid and permitted, whichever way it came
  in, and about both branches of a transaction at every depth.
- It never asks about expiries, revocations, lease grants, compactions, alarms, or changes
  of users or members. Nor does it ask about a release: a write that only deletes single
  keys that have a lease, which is how locks and leaderships end.
- It calls ``check`` on a thread of the policy's own, for one write at a time. The one
  exception is a call that has taken longer than ``TIMEOUT_S``, which is abandoned.
- It refuses the write if ``check`` fails or is abandoned, and goes on serving.

A policy promises this:

O-01  ``check`` returns None or raises ``Refusal``, whatever bytes the keys and values
      have, and also for a write without a user, without puts or without deletions.
O-02  A refusal has a reason, for the person whose write it was.
O-03  ``check`` returns within ``TIMEOUT_S``, even for the largest write.
O-04  The verdict does not depend on earlier calls. A write may be checked twice, an
      accepted one may still fail, and each member sees only its own clients' writes.
O-05  A write is refused if one of its puts alone would be, wherever in the write that is.
O-06  ``prefixes`` is a sequence of bytes. ``close`` returns promptly and raises nothing,
      also if no write was checked.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

import msgspec

TIMEOUT_S = 2.0


class Refusal(Exception):  # noqa: N818 - it is a verdict, and no error of the policy
    """Raise ``Refusal(reason)`` to refuse a write. The client gets the reason."""


class PutOperation(msgspec.Struct, frozen=True, gc=False):
    """A put. With ``ignore_value`` or ``ignore_lease``, it has what the key has now."""

    key: bytes
    value: bytes
    lease: int = 0


class DeleteOperation(msgspec.Struct, frozen=True, gc=False):
    """The deletion of a key, or of the range from ``key`` up to ``end``."""

    key: bytes
    end: bytes = b""
    """Empty for a single key, and a zero byte for all keys from ``key`` on."""

    def touches(self, prefix: bytes) -> bool:
        """Return whether it can delete a key that has this prefix."""
        if not self.end:
            return self.key.startswith(prefix)
        first = max(self.key, prefix)
        return first.startswith(prefix) and (self.end == b"\0" or first < self.end)


class WriteRequest(msgspec.Struct, frozen=True):
    """The operations of one write that touch the policy's ``prefixes``."""

    user: str = ""
    """Empty while authentication is disabled."""
    puts: Sequence[PutOperation] = ()
    deletes: Sequence[DeleteOperation] = ()


class PrefixSize(msgspec.Struct, frozen=True, gc=False):
    """A number of keys, and the bytes of those keys and their current values."""

    keys: int = 0
    bytes: int = 0


class StoreReader(ABC):
    """The store, as one call of ``check`` may read it. Let its exceptions pass.

    It has every write that was acknowledged before this one arrived. Others may be
    applied before this one, so a rule that reads the store can miss a concurrent write.
    """

    @abstractmethod
    def get(self, key: bytes) -> bytes | None:
        """Return a key's value, or None if it does not exist.

        Raises: ApiError, if the member cannot read now.
        """

    @abstractmethod
    def items(
        self, prefix: bytes, limit: int, start: bytes = b""
    ) -> list[tuple[bytes, bytes]]:
        """Return the first keys with a prefix from ``start`` on, with their values.

        Raises: ApiError, if the member cannot read now.
        """

    @abstractmethod
    def added(self) -> Mapping[bytes, PrefixSize]:
        """Return the most that the write adds to each of ``prefixes`` that it puts into.

        What it deletes or shrinks is not subtracted.

        Raises: TypeError, without ``Policy.measures``.
        """

    @abstractmethod
    def size_after(self, prefix: bytes) -> PrefixSize:
        """Return the most that one of ``prefixes`` holds once the write is applied.

        That includes the writes that this member has in flight. While the member is
        still counting the prefix, it checks the write again later.

        Raises: TypeError, without ``Policy.measures``; ValueError for another prefix.
        """


class Policy(ABC):
    """Decides about writes. The member reads both attributes once, when it starts."""

    prefixes: Sequence[bytes] = (b"",)
    """The keys that the policy is asked about. Other writes do not wait for it."""
    measures: bool = False
    """True makes the member keep count of what each of ``prefixes`` holds."""

    @abstractmethod
    def check(self, write: WriteRequest, store: StoreReader) -> None:
        """Return to accept the write. Raises: Refusal."""

    def close(self) -> None:  # noqa: B027 - most policies hold nothing
        """Release what the policy holds. Called once, when the member closes."""
