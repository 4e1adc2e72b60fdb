"""Decides, as etcd does, whether a user may name a range that ends before it starts.

Such a range has no keys, but a refusal also undoes the other operations of its
transaction. etcd looks for a permission that contains the start key, in a red-black
interval tree. For these ranges its search skips subtrees that it should enter, so the
answer depends on the tree's shape. This module therefore builds a tree of that shape
(Cormen et al., "Introduction to Algorithms", 13.3).
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

Bound = tuple[bool, bytes]
"""A key in etcd's order for intervals, where the empty key is the greatest."""

_LEFT, _RIGHT = 0, 1


class _Node(msgspec.Struct):
    start: Bound
    end: Bound
    is_red: bool = True
    children: list[_Node | None] = msgspec.field(default_factory=lambda: [None, None])


class PermissionTree:
    """A user's read or write permissions."""

    def __init__(self, ranges: Iterable[tuple[bytes, bytes | None]]) -> None:
        """``ranges`` are in the order of the user's roles, and of their permissions."""
        self._root: _Node | None = None
        for start, end in ranges:
            self._root = _insert(self._root, _Node(_bound(start), _bound(end)))
            self._root.is_red = False

    def allows(self, key: bytes, range_end: bytes) -> bool:
        """Return whether the user may name a range whose end is not after its key."""
        return _finds(self._root, _bound(key), _bound(range_end))


def _bound(key: bytes | None) -> Bound:
    return not key, key or b""


def _finds(node: _Node | None, key: Bound, range_end: Bound) -> bool:
    if node is None:
        return False
    if key < node.start:
        return _finds(node.children[_LEFT], key, range_end)
    if key < node.end:
        return True
    if range_end <= node.start:
        return False  # This is where etcd gives up too early.
    return any(_finds(child, key, range_end) for child in node.children)


def _insert(node: _Node | None, new: _Node) -> _Node:
    """Add a node to a subtree; return the subtree's new root."""
    if node is None:
        return new
    side = _LEFT if (new.start, new.end) < (node.start, node.end) else _RIGHT
    child = node.children[side] = _insert(node.children[side], new)
    if not child.is_red or not any(map(_is_red, child.children)):
        return node
    # Two red nodes follow each other.
    node.is_red = True
    sibling = node.children[1 - side]
    if sibling is not None and sibling.is_red:
        child.is_red = sibling.is_red = False
        return node
    if _is_red(child.children[1 - side]):
        node.children[side] = _lift(child, 1 - side)
    root = _lift(node, side)
    root.is_red = False
    return root


def _is_red(node: _Node | None) -> bool:
    return node is not None and node.is_red


def _lift(parent: _Node, side: int) -> _Node:
    """Rotate a child into its parent's place, and return it."""
    child = parent.children[side]
    assert child is not None
    parent.children[side] = child.children[1 - side]
    child.children[1 - side] = parent
    return child
