"""Orders a role's permissions as etcd does.

etcd appends a permission, and sorts the list by key with Go's ``sort.Sort``. That sort
is not stable, and a later grant updates only the first permission with its key. So the
order of equal keys decides who may write, and all members must get the same one.

Since Go 1.19 the algorithm is pattern-defeating quicksort (Peters, 2021). With only the
last item out of place, it amounts to an insertion in short and in long lists. This
module follows its swaps for the lengths in between.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from operator import attrgetter

from revstore.proto.auth_pb2 import Permission

LONG_MIN = 50
"""In a list of this length or more, the new item just follows those with its key."""

_SHORT_MAX = 12
_UINT64 = 1 << 64
_get_key = attrgetter("key")

Part = list[Permission]


def insert_sorted(permissions: Sequence[Permission], new: Permission) -> Part:
    """Return ``permissions``, which are sorted by key, together with a new one.

    The result must be shorter than ``LONG_MIN``.
    """
    items = [*permissions, new]
    return _sort(items, None, len(items).bit_length())


def _sort(
    part: Part,
    floor: bytes | None,
    attempts: int,
    *,
    is_lopsided: bool = False,
    was_moved: bool = False,
) -> Part:
    """Sort a part of the list.

    ``floor`` is the key before the part. ``attempts`` is the number of lopsided splits
    left before heapsort takes over. The flags describe the split that gave this part.
    """
    if len(part) <= _SHORT_MAX:
        return sorted(part, key=_get_key)
    if not attempts:
        return _heapsort(part)
    if is_lopsided:
        _scatter(part)
        attempts -= 1
    elif not was_moved and all(a.key <= b.key for a, b in pairwise(part)):
        return part

    quarter = len(part) // 4
    samples = sorted((quarter, 2 * quarter, 3 * quarter), key=lambda i: part[i].key)
    _swap(part, 0, samples[1])
    pivot = part[0].key
    if pivot == floor:
        # Nothing is below the pivot, so the items that equal it are done.
        count, _ = _gather_below(part, pivot + b"\0")
        rest = _sort(
            part[count:], pivot, attempts, is_lopsided=is_lopsided, was_moved=was_moved
        )
        return part[:count] + rest

    count, was_moved = _gather_below(part, pivot)
    middle = count - 1
    _swap(part, 0, middle)
    low, high = part[:middle], part[count:]
    is_lopsided = min(middle, len(part) - middle) < len(part) // 8
    # Only the longer side inherits the flags; the pivot counts toward the high side.
    flags = {"is_lopsided": is_lopsided, "was_moved": was_moved}
    low_flags, high_flags = ({}, flags) if len(low) <= len(high) else (flags, {})
    return [
        *_sort(low, floor, attempts, **low_flags),
        part[middle],
        *_sort(high, pivot, attempts, **high_flags),
    ]


def _gather_below(part: Part, bound: bytes) -> tuple[int, bool]:
    """Move the keys below ``bound`` to the front, behind the pivot at position 0.

    Returns the length of the front with the pivot, and whether anything has moved.
    """
    below = [i for i in range(1, len(part)) if part[i].key < bound]
    count = 1 + len(below)
    intruders = [i for i in range(1, count) if part[i].key >= bound]
    for intruder, stray in zip(intruders, reversed(below), strict=False):
        _swap(part, intruder, stray)
    return count, bool(intruders)


def _scatter(part: Part) -> None:
    """Swap the three middle items with others, chosen by xorshift from the length."""
    size = state = len(part)
    middle = size // 4 * 2
    for position in (middle - 1, middle, middle + 1):
        state ^= (state << 13) % _UINT64
        state ^= state >> 7
        state ^= (state << 17) % _UINT64
        _swap(part, position, state % (1 << size.bit_length()) % size)


def _heapsort(part: Part) -> Part:
    for parent in reversed(range(len(part))):
        _sift_down(part, parent, len(part))
    for end in reversed(range(len(part))):
        _swap(part, 0, end)
        _sift_down(part, 0, end)
    return part


def _sift_down(heap: Part, parent: int, end: int) -> None:
    family = [i for i in (parent, 2 * parent + 1, 2 * parent + 2) if i < end]
    # Among equal keys, ``max`` returns the first.
    largest = max(family, key=lambda i: heap[i].key, default=parent)
    if largest != parent:
        _swap(heap, parent, largest)
        _sift_down(heap, largest, end)


def _swap(part: Part, first: int, second: int) -> None:
    part[first], part[second] = part[second], part[first]
