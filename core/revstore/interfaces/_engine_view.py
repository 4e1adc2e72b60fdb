"""The reads that an engine under an ``EngineBackend`` provides."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence

from revstore.interfaces.backend import Pair

MANY_KEYS_MAX = 256
"""The most keys in one ``get_many``, which is below any engine's limit for a query."""


class EngineView(ABC):
    """An engine's snapshot or read transaction. It may return any bytes-like objects.

    The caller takes some items of an iterator on one thread, and then calls its
    ``close``, if it has one. It copies each item before it takes the next.
    """

    @abstractmethod
    def get(self, keyspace: str, key: bytes) -> bytes | None:
        """Return a key's value, or None if it is absent. Raises: anything."""

    @abstractmethod
    def iterate(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool
    ) -> Iterable[Pair]:
        """Yield the rows with lo <= key < hi, in order and lazily. Raises: anything.

        ``hi`` is above ``lo``, or None for no bound.
        """

    @abstractmethod
    def close(self) -> None:
        """Release the view; called once. Raises: anything, which is logged."""

    # The methods that a subclass may write, for speed. They may raise anything.

    def get_many(self, keyspace: str, keys: Sequence[bytes]) -> Iterable[bytes | None]:
        """Yield what ``get`` returns for each of 1 to 256 keys, which may repeat (B-36)."""
        return (self.get(keyspace, key) for key in keys)

    def iterate_limited(
        self, keyspace: str, lo: bytes, hi: bytes | None, reverse: bool, limit: int
    ) -> Iterable[Pair]:
        """Like ``iterate``, for a caller that takes at most ``limit`` rows (B-37).

        Fewer rows mean that the range has ended. The caller itself stops at that end,
        so the rows may run past it. It also stops early if the values are large, so
        yield them lazily if the engine can.
        """
        return self.iterate(keyspace, lo, hi, reverse)

    def iterate_keys(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> Iterable[bytes] | None:
        """Yield the first ``limit`` keys of a range, without reading values (B-38).

        They may run past the limit and the range's end. Return None to have the rows
        read instead.
        """
        return None

    def count_some(
        self, keyspace: str, lo: bytes, hi: bytes | None, limit: int
    ) -> tuple[int, bytes | None] | None:
        """Count the first keys of a range, as ``Snapshot.count_some`` does (B-38).

        Return the count and the key to resume from, which is None at the range's end.
        Return None to have the keys listed instead.
        """
        return None
