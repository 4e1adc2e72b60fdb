"""An interval index for finding the watched ranges that contain a key.

Bounded ranges form a treap ordered by (low, high) and augmented with each subtree's
highest endpoint (Cormen et al., "Introduction to Algorithms", on interval trees; Seidel
and Aragon, "Randomized Search Trees", 1996). Unbounded ranges are in a sorted list.

Updates take O(log n), and a search takes O(log n) per match. Priorities are random, so
clients cannot pick ranges that unbalance the tree.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable
from random import Random
from typing import Generic, TypeVar

import msgspec

Item = TypeVar("Item", bound=Hashable)


class _Node(msgspec.Struct, Generic[Item], eq=False):
    low: bytes
    high: bytes
    top: bytes
    """The maximum ``high`` in this subtree."""
    priority: float
    """Never lower than a child's priority."""
    items: dict[Item, None] = msgspec.field(default_factory=dict)
    left: _Node[Item] | None = None
    right: _Node[Item] | None = None

    def refresh(self) -> None:
        """Recompute ``top`` after a child has changed."""
        top = self.high
        left, right = self.left, self.right
        if left is not None and left.top > top:
            top = left.top
        if right is not None and right.top > top:
            top = right.top
        self.top = top


class IntervalIndex(Generic[Item]):
    """Maps half-open key ranges to items, and finds all items for a key.

    An item may be added under several ranges, but only once under each.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self._root: _Node[Item] | None = None
        self._nodes: dict[tuple[bytes, bytes], _Node[Item]] = {}
        self._open_lows: list[bytes] = []
        self._open_items: dict[bytes, dict[Item, None]] = {}

    def __bool__(self) -> bool:
        return self._root is not None or bool(self._open_lows)

    def __len__(self) -> int:
        """Return the number of distinct ranges."""
        return len(self._nodes) + len(self._open_lows)

    def add(self, low: bytes, high: bytes | None, item: Item) -> None:
        """Add an item under [low, high), which may be empty. None means unbounded."""
        if high is None:
            items = self._open_items.get(low)
            if items is None:
                items = self._open_items[low] = {}
                self._open_lows.insert(bisect_left(self._open_lows, low), low)
            items[item] = None
            return
        node = self._nodes.get((low, high))
        if node is None:
            node = _Node(low, high, top=high, priority=self._random.random())
            self._nodes[low, high] = node
            self._root = _insert(self._root, node)
        node.items[item] = None

    def remove(self, low: bytes, high: bytes | None, item: Item) -> None:
        """Remove an item from a range, or raise KeyError if it is absent."""
        if high is None:
            items = self._open_items[low]
            del items[item]
            if not items:
                del self._open_items[low]
                del self._open_lows[bisect_left(self._open_lows, low)]
            return
        node = self._nodes[low, high]
        del node.items[item]
        if not node.items:
            del self._nodes[low, high]
            self._root = _remove(self._root, low, high)

    def find(self, key: bytes, enough: int = 1 << 30) -> list[Item]:
        """Return the items whose range contains the key, in no particular order.

        The search may end once it has found more than ``enough``.
        """
        matches: list[Item] = []
        lows = self._open_lows
        if lows:
            for low in lows[: min(bisect_right(lows, key), enough + 1)]:
                matches += self._open_items[low]
        node = self._root
        stack: list[_Node[Item]] = []
        while True:
            if node is None or node.top <= key:
                if not stack:
                    return matches
                node = stack.pop()
                continue
            if node.low <= key:
                if key < node.high:
                    matches += node.items
                    if len(matches) > enough:
                        return matches
                if node.right is not None:
                    stack.append(node.right)
            node = node.left


def _insert(root: _Node[Item] | None, new: _Node[Item]) -> _Node[Item]:
    if root is None:
        return new
    if (new.low, new.high) < (root.low, root.high):
        root.left = left = _insert(root.left, new)
        if left.priority > root.priority:
            root.left, left.right = left.right, root
            root.refresh()
            root = left
    else:
        root.right = right = _insert(root.right, new)
        if right.priority > root.priority:
            root.right, right.left = right.left, root
            root.refresh()
            root = right
    root.refresh()
    return root


def _remove(root: _Node[Item] | None, low: bytes, high: bytes) -> _Node[Item] | None:
    if root is None:
        raise KeyError((low, high))
    if (low, high) == (root.low, root.high):
        return _join(root.left, root.right)
    if (low, high) < (root.low, root.high):
        root.left = _remove(root.left, low, high)
    else:
        root.right = _remove(root.right, low, high)
    root.refresh()
    return root


def _join(left: _Node[Item] | None, right: _Node[Item] | None) -> _Node[Item] | None:
    """Join two trees. Every range in ``left`` must sort before those in ``right``."""
    if left is None:
        return right
    if right is None:
        return left
    if left.priority > right.priority:
        left.right = _join(left.right, right)
        left.refresh()
        return left
    right.left = _join(left, right.left)
    right.refresh()
    return right
