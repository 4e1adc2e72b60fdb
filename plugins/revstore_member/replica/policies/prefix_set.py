"""Finds the prefixes that a key has, among many."""

from __future__ import annotations

from collections.abc import Iterable

from revstore.common.prefixes import prefix_end
from revstore.interfaces.policy import DeleteOperation


class PrefixSet:
    """An immutable set of prefixes, which may be nested."""

    def __init__(self, prefixes: Iterable[bytes] = ()) -> None:
        self.prefixes = frozenset(prefixes)
        self._lengths = sorted(set(map(len, self.prefixes)))

    def of(self, key: bytes) -> list[bytes]:
        """Return the key's prefixes, shortest first."""
        prefixes = self.prefixes
        size = len(key)
        return [key[:n] for n in self._lengths if n <= size and key[:n] in prefixes]

    def of_all(self, keys: Iterable[bytes]) -> frozenset[bytes]:
        """Return the prefixes that any of the keys has."""
        starts = [key[:length] for key in keys for length in self._lengths]
        return self.prefixes.intersection(starts)

    def covers(self, key: bytes) -> bool:
        """Return whether the key has one of the prefixes."""
        for length in self._lengths:  # noqa: SIM110 - a generator takes twice as long
            if key[:length] in self.prefixes:
                return True
        return False

    def is_touched_by(self, delete: DeleteOperation) -> bool:
        if not delete.end:
            return self.covers(delete.key)
        return any(map(delete.touches, self.prefixes))


def end_of(prefix: bytes) -> bytes | None:
    """Return the first key after those with a prefix, or None if there is none."""
    end = prefix_end(prefix)
    return None if end == b"\0" else end
