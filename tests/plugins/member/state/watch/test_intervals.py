"""Compares the interval index with a linear search."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from revstore_member.state.watch.intervals import IntervalIndex

KEYS = st.binary(max_size=2) | st.sampled_from([b"a", b"b", b"c", b"a\0", b"\xff\xff"])


class IndexMachine(RuleBasedStateMachine):
    """Adds and removes random intervals; both implementations must agree."""

    def __init__(self) -> None:
        super().__init__()
        self.index: IntervalIndex[int] = IntervalIndex(Random(1))
        self.model: set[tuple[bytes, bytes | None, int]] = set()

    @rule(low=KEYS, high=st.none() | KEYS, item=st.integers(0, 3))
    def add(self, low: bytes, high: bytes | None, item: int) -> None:
        self.index.add(low, high, item)
        self.model.add((low, high, item))

    @rule(data=st.data())
    def remove(self, data: st.DataObject) -> None:
        if self.model:
            chosen = data.draw(st.sampled_from(sorted(self.model, key=repr)))
            self.index.remove(*chosen)
            self.model.remove(chosen)

    @rule(key=KEYS)
    def find(self, key: bytes) -> None:
        expected = sorted(
            item
            for low, high, item in self.model
            if low <= key and (high is None or key < high)
        )
        assert sorted(self.index.find(key)) == expected

    @invariant()
    def same_size(self) -> None:
        ranges = {(low, high) for low, high, _ in self.model}
        assert len(self.index) == len(ranges)
        assert bool(self.index) == bool(ranges)


TestIndex = IndexMachine.TestCase


def depth(node: Any) -> int:
    return 0 if node is None else 1 + max(depth(node.left), depth(node.right))


@pytest.mark.parametrize("order", ["ascending", "descending", "nested", "random"])
def test_tree_stays_balanced(order: str) -> None:
    """The depth is logarithmic for any insertion order."""
    count = 2000
    ranges = [(b"%06d" % number, b"%06d" % (number + 3)) for number in range(count)]
    if order == "descending":
        ranges.reverse()
    elif order == "nested":
        ranges = [(b"%06d" % n, b"%06d" % (2 * count - n)) for n in range(count)]
    elif order == "random":
        Random(2).shuffle(ranges)
    index: IntervalIndex[int] = IntervalIndex(Random(3))
    for number, (low, high) in enumerate(ranges):
        index.add(low, high, number)
    assert depth(index._root) < 45
    for number, (low, high) in enumerate(ranges[: count // 2]):
        index.remove(low, high, number)
    assert depth(index._root) < 45
    assert len(index) == count // 2
    for number, (low, high) in enumerate(ranges[count // 2 :]):
        index.remove(low, high, number + count // 2)
    assert not index


def test_removing_missing_interval_is_an_error() -> None:
    """Removing an item that was never added raises KeyError."""
    index: IntervalIndex[int] = IntervalIndex(Random(1))
    index.add(b"a", b"b", 1)
    for absent in ((b"a", b"c", 1), (b"a", b"b", 2), (b"a", None, 1)):
        with pytest.raises(KeyError):
            index.remove(*absent)
