"""Tests the linearizability checker against known histories and brute force."""

from __future__ import annotations

from itertools import permutations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore_sim.linearizability import (
    UNKNOWN_TIME,
    Action,
    Operation,
    Value,
    check,
    partitions,
)

KEY = b"x"
PUT_BOTH = Action("put", b"a", b"1"), Action("put", b"b", b"2")


def put(value: bytes, begin: float, end: float = UNKNOWN_TIME) -> Operation:
    return Operation("w", begin, end, then=(Action("put", KEY, value),))


def get(seen: Value, begin: float, end: float) -> Operation:
    return Operation("r", begin, end, then=(Action("get", KEY),), seen=(seen,))


@pytest.mark.parametrize(
    ("history", "linearizable"),
    [
        # A read after a write must see it.
        ([put(b"1", 0, 1), get(b"1", 2, 3)], True),
        ([put(b"1", 0, 1), get(None, 2, 3)], False),
        # A read during a write may see either value, but once the new one is seen,
        # later reads cannot return the old one.
        ([put(b"1", 0, 3), get(None, 1, 2)], True),
        ([put(b"1", 0, 3), get(b"1", 1, 2)], True),
        ([put(b"1", 0, 9), get(b"1", 1, 2), get(None, 3, 4)], False),
        # A write without a response may take effect late, or never.
        ([put(b"1", 0), get(None, 5, 6), get(b"1", 7, 8)], True),
        ([put(b"1", 0), get(None, 5, 6)], True),
        ([put(b"1", 0), get(b"1", 5, 6), get(None, 7, 8)], False),
    ],
)
def test_known_histories(history: list[Operation], linearizable: bool) -> None:
    """The verdict is correct, and a counterexample shows the stale read."""
    verdict = check(history)
    assert verdict.linearizable is linearizable
    assert linearizable or "get x->-" in verdict.text


def test_transactions_merge_key_groups() -> None:
    """Keys that never appear in the same transaction are in different groups."""
    both = Operation("t", 0, 1, then=PUT_BOTH)
    other = Operation("t", 2, 3, then=(Action("put", b"c", b"3"),))
    late = Operation("t", 4, 5, then=(Action("get", b"b"),), seen=(b"2",))
    groups = partitions([both, other, late])
    assert [len(group) for group in groups] == [2, 1]


def test_transaction_is_atomic() -> None:
    """A read must not see just one of a transaction's two writes."""
    both = Operation("t", 0, 9, then=PUT_BOTH)
    torn = Operation(
        "r", 1, 2, then=(Action("get", b"a"), Action("get", b"b")), seen=(b"1", None)
    )
    assert not check([both, torn]).linearizable


def _is_valid(order: tuple[Operation, ...]) -> bool:
    value: Value = None
    for position, operation in enumerate(order):
        if any(later.end < operation.begin for later in order[position + 1 :]):
            return False
        action = operation.then[0]
        if action.kind == "put":
            value = action.value
        elif operation.seen != (value,):
            return False
    return True


@st.composite
def histories(draw: st.DrawFn) -> list[Operation]:
    """Generate a few possibly overlapping puts and gets on one key."""
    history: list[Operation] = []
    values = [b"1", b"2", b"3"]
    for number in range(draw(st.integers(1, 5))):
        begin = draw(st.integers(0, 8)) + number / 100
        end = begin + draw(st.integers(1, 5)) + 0.5
        writes = draw(st.booleans())
        if values and writes:
            history.append(put(values.pop(), begin, end))
        else:
            seen = draw(st.sampled_from([None, b"1", b"2", b"3"]))
            history.append(get(seen, begin, end))
    return history


@pytest.mark.slow
@given(histories())
@settings(max_examples=150, deadline=None)
def test_search_agrees_with_brute_force(history: list[Operation]) -> None:
    """On small histories, the search agrees with a check of every ordering."""
    assert check(history).linearizable == any(map(_is_valid, permutations(history)))
