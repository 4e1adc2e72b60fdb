"""A union of key ranges, which Python and the kernels can both search."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from operator import itemgetter

from revstore_member.state.mvcc.bulk.batches import Column

KeyRange = tuple[bytes, bytes | None]
"""The keys in [low, high). None means no upper bound."""


class KeyRanges:
    """The keys that are in any of some ranges."""

    __slots__ = ("_bounds", "bounds")

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self._bounds = _merge(ranges)
        self.bounds = Column.of(self._bounds)
        """The low and high end of each disjoint range in turn, ascending. The last
        range may have no high end."""

    @property
    def has_all_keys(self) -> bool:
        return self._bounds == [b""]

    def few_keys(self, count_max: int) -> list[bytes] | None:
        """Return the keys if there are at most ``count_max``, each in its own range."""
        if len(self._bounds) > 2 * count_max:
            return None
        keys = self._bounds[::2]
        return keys if self._bounds[1::2] == [key + b"\0" for key in keys] else None

    def __contains__(self, key: bytes) -> bool:
        """Return whether an odd number of bounds are at or below the key.

        Kernel: ``history_kernel.is_in_ranges``
        (tests/system/kernels/compare_history.py).
        """
        return bisect_right(self._bounds, key) % 2 == 1


def _merge(ranges: Iterable[KeyRange]) -> list[bytes]:
    """Return the bounds of the ranges' union."""
    bounds: list[bytes] = []
    for low, high in sorted(ranges, key=itemgetter(0)):
        if high is not None and high <= low:
            continue
        if bounds and low <= bounds[-1]:
            # It continues the previous range.
            previous_high = bounds.pop()
            if high is not None:
                high = max(high, previous_high)
        else:
            bounds.append(low)
        if high is None:
            break
        bounds.append(high)
    return bounds


ALL_KEYS = KeyRanges([(b"", None)])
