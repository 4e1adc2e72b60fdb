"""Calls for a listener, and what its destination must hold after them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import zip_longest
from reprlib import repr as short_repr
from typing import NamedTuple

from revstore.interfaces.changes import (
    Change,
    ChangeBatch,
    ChangeListener,
    Reason,
    State,
)
from revstore_conformance.failures import ClauseError, NotRun

Row = tuple[int, bytes, bytes | None]
"""A change's revision, key and value."""


class Step(NamedTuple):
    """A batch, or with a reason, a state."""

    revision: int
    rows: Sequence[Row]
    reason: Reason | None = None

    @property
    def clause(self) -> str:
        return "F-04" if self.reason is None else "F-05"


ORDINARY = (
    Step(3, [(2, b"a", b"a2"), (3, b"b", b"b3")], Reason.NEW),
    Step(5, [(4, b"c", b"c4"), (5, b"a", None), (5, b"c", b"c5")]),
    # A restore has taken the store back, so revisions 4 and 5 come again.
    Step(3, [(2, b"a", b"a2")], Reason.DIVERGED),
    Step(5, [(4, b"c", b"other"), (5, b"d", b"d5")]),
)


def cursor_after(script: Sequence[Step], count: int) -> str | None:
    """Return the cursor after a script's first steps."""
    return f"{script[count - 1].revision}-{count:016x}-0000abcd" if count else None


def perform(
    listener: ChangeListener,
    script: Sequence[Step],
    number: int,
    through: Callable[[Iterable[Change]], Iterable[Change]] = iter,
) -> None:
    """Make one step's call. The changes pass ``through`` a function."""
    revision, rows, reason = script[number]
    changes = [
        Change(at, key, None) if value is None else Change(at, key, value, at, 1)
        for at, key, value in rows
    ]
    cursors = cursor_after(script, number + 1) or "", cursor_after(script, number)
    if reason is None:
        listener.on_changes(ChangeBatch(through(changes), revision, *cursors))
    else:
        listener.start_over(State(through(changes), revision, *cursors, reason))


def expect_cursor(
    listener: ChangeListener, script: Sequence[Step], counts: Iterable[int], clause: str
) -> int:
    """Resume, and return which of these numbers of steps has taken effect."""
    allowed = {cursor_after(script, count): count for count in counts}
    cursor = listener.resume()
    if cursor not in allowed:
        expected = " or ".join(map(repr, allowed))
        raise ClauseError(f"resume() returned {cursor!r}", expected, clause)
    return allowed[cursor]


def expect_contents(
    listener: ChangeListener, done: Sequence[Step], clause: str
) -> None:
    """Compare the destination with the result of some steps."""
    pairs = listener.stored_pairs()
    if pairs is not None:
        expected = sorted(_final_pairs(done).items())
        _expect_equal("stored_pairs", sorted(map(tuple, pairs)), expected, clause)
    changes = listener.stored_changes()
    if changes is not None:
        _expect_changes(list(map(tuple, changes)), done, clause)
    if pairs is None and changes is None:
        raise NotRun(
            "the suite cannot see what the listener has stored; "
            "override stored_pairs or stored_changes"
        )


def _final_pairs(done: Sequence[Step]) -> dict[bytes, bytes]:
    pairs: dict[bytes, bytes | None] = {}
    for step in done:
        if step.reason is not None:
            pairs.clear()
        pairs.update((key, value) for _, key, value in step.rows)
    return {key: value for key, value in pairs.items() if value is not None}


def _expect_changes(stored: list[object], done: Sequence[Step], clause: str) -> None:
    """A listener may record a state's pairs as changes, or drop the changes before it."""
    delivered: list[Row] = []
    of_states: set[Row] = set()
    since_start = 0
    for step in done:
        if step.reason is None:
            delivered += step.rows
            since_start += len(step.rows)
        else:
            of_states.update(step.rows)
            since_start = 0
    of_states.difference_update(delivered)
    stored = [row for row in stored if row not in of_states]
    dropped = max(len(delivered) - max(len(stored), since_start), 0)
    _expect_equal("stored_changes", stored, delivered[dropped:], clause)


def _expect_equal(
    method: str, found: Sequence[object], expected: Sequence[object], clause: str
) -> None:
    for number, (ours, theirs) in enumerate(zip_longest(found, expected), 1):
        if ours != theirs:
            text = f"item {number} of {method}() is {short_repr(ours)}"
            raise ClauseError(text, short_repr(theirs), clause)
