"""Builds a tree of the largest prefixes from keys that arrive in order (sans-I/O).

The keys under a prefix are adjacent, so its totals are exact once the next key lies
outside it. Only the open prefixes and their largest children stay in memory.
"""

from __future__ import annotations

from heapq import heappush, heapreplace

import msgspec

from revstore.errors import UsageError

DEPTH_MAX = 64


class Shape(msgspec.Struct, frozen=True):
    """The limits of a tree."""

    depth: int = 2
    """Number of levels below the root."""
    top: int = 10
    """Number of children listed for each prefix."""
    separator: bytes = b"/"

    def __post_init__(self) -> None:
        if not 0 <= self.depth <= DEPTH_MAX or self.top < 1:
            raise UsageError(f"depth must be from 0 to {DEPTH_MAX}, and top at least 1")
        if not self.separator:
            raise UsageError("the separator must not be empty")


class Node(msgspec.Struct):
    """The space used by a prefix or a single key. Sizes count keys and values."""

    prefix: bytes
    is_key: bool = False
    keys: int = 0
    live_bytes: int = 0
    history_versions: int = 0
    """Replaced versions and deletion markers, which a compaction would remove."""
    history_bytes: int = 0
    children: list[Node] = []
    """The largest children, largest first."""
    rest: Node | None = None
    """The sum of the other children."""
    entries: int = 0
    """In a ``rest`` node, the number of children that it stands for."""

    @property
    def total_bytes(self) -> int:
        return self.live_bytes + self.history_bytes

    def include(self, other: Node, sign: int = 1) -> None:
        """Add or subtract another node's totals."""
        self.keys += sign * other.keys
        self.live_bytes += sign * other.live_bytes
        self.history_versions += sign * other.history_versions
        self.history_bytes += sign * other.history_bytes


class Usage(msgspec.Struct):
    """The space used under a prefix at one revision."""

    root: Node
    revision: int
    oldest_revision: int
    """The compaction revision, or 1 if there was no compaction."""
    most_rewritten: list[Node]
    """The keys with the most versions in history, at any depth."""
    largest: list[Node]
    """The keys with the most bytes, at any depth."""
    notes: list[str]
    """Everything that could not be counted."""


class _Ranking:
    """The nodes with the highest positive scores; of equal ones, the earliest."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._heap: list[tuple[int, int, Node]] = []
        self._order = 0
        self.threshold = 0
        """The score that a node must exceed."""

    def offer(self, score: int, node: Node) -> None:
        if score > self.threshold:
            self._order -= 1
            push = heappush if len(self._heap) < self._size else heapreplace
            push(self._heap, (score, self._order, node))
            if len(self._heap) == self._size:
                self.threshold = self._heap[0][0]

    def nodes(self) -> list[Node]:
        return [node for _, _, node in sorted(self._heap, reverse=True)]


class _OpenPrefix:
    def __init__(self, prefix: bytes, top: int) -> None:
        self.node = Node(prefix)
        self.ranking = _Ranking(top)
        self.child_count = 0

    def close(self) -> Node:
        node = self.node
        node.children = self.ranking.nodes()
        if hidden := self.child_count - len(node.children):
            node.rest = Node(node.prefix, entries=hidden)
            node.rest.include(node)
            for child in node.children:
                node.rest.include(child, -1)
        return node


class TreeBuilder:
    """Takes each key under ``prefix`` once, in key order."""

    def __init__(self, prefix: bytes, shape: Shape) -> None:
        self._shape = shape
        self._path = [_OpenPrefix(prefix, shape.top)]
        self._most_rewritten = _Ranking(shape.top)
        self._largest = _Ranking(shape.top)

    def add(self, key: bytes, live_bytes: int, versions: int, old_bytes: int) -> None:
        """Count a key; ``live_bytes`` is 0 if it is deleted."""
        path, shape = self._path, self._shape
        while not key.startswith(path[-1].node.prefix):
            self._close_prefix()
        while len(path) <= shape.depth:
            # A name is never empty, so a leading separator does not use up a level.
            at = key.find(shape.separator, len(path[-1].node.prefix) + 1)
            if at < 0:
                break
            path.append(_OpenPrefix(key[: at + len(shape.separator)], shape.top))
        leaf = Node(key, True, int(live_bytes > 0), live_bytes, versions, old_bytes)
        parent, total = path[-1], live_bytes + old_bytes
        parent.node.include(leaf)
        if len(path) <= shape.depth:
            parent.child_count += 1
            parent.ranking.offer(total, leaf)
        self._largest.offer(total, leaf)
        if versions:
            self._most_rewritten.offer(versions, leaf)

    def finish(self, revision: int, oldest_revision: int, notes: list[str]) -> Usage:
        """Return the result. No more keys may be added."""
        while len(self._path) > 1:
            self._close_prefix()
        rankings = self._most_rewritten.nodes(), self._largest.nodes()
        return Usage(self._path[0].close(), revision, oldest_revision, *rankings, notes)

    def _close_prefix(self) -> None:
        node, parent = self._path.pop().close(), self._path[-1]
        parent.node.include(node)
        parent.child_count += 1
        parent.ranking.offer(node.total_bytes, node)
