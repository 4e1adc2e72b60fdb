"""Checks whether a history of operations is linearizable.

This is Wing and Gong's algorithm with Lowe's memoization. Groups of keys that never
share a transaction are searched separately: a history is linearizable if and only if
each group's history is.

An operation compares keys with expected values, then executes one of two lists of
actions; a put has no comparisons. All written values are unique, so a put with an
unknown result can be ignored if its value was never read: it may not have taken effect,
and no other operation depends on it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise

import msgspec

UNKNOWN_TIME = math.inf

Value = bytes | None
State = tuple[Value, ...]


class Action(msgspec.Struct, frozen=True, gc=False):
    """A single ``get``, ``put`` or ``delete`` of a key."""

    kind: str
    key: bytes
    value: bytes = b""


class Operation(msgspec.Struct, frozen=True, gc=False):
    """A client operation, from call to return.

    ``seen`` holds the value that each executed get and delete returned, in order.
    """

    client: str
    begin: float
    end: float = UNKNOWN_TIME
    """``UNKNOWN_TIME`` if the operation may or may not have taken effect."""
    compares: tuple[tuple[bytes, Value], ...] = ()
    then: tuple[Action, ...] = ()
    otherwise: tuple[Action, ...] = ()
    succeeded: bool = True
    seen: tuple[Value, ...] = ()
    revision: int = 0
    """Revision in the response header; 0 if there was none."""
    member: str = ""

    def used_keys(self) -> list[bytes]:
        keys = [key for key, _ in self.compares]
        keys += [action.key for action in (*self.then, *self.otherwise)]
        return list(dict.fromkeys(keys))

    @property
    def known(self) -> bool:
        return self.end != UNKNOWN_TIME

    @property
    def executed(self) -> tuple[Action, ...]:
        return self.then if self.succeeded else self.otherwise

    def writes(self) -> bool:
        return any(a.kind != "get" for a in (*self.then, *self.otherwise))

    def text(self) -> str:
        """Format the operation on one line, for counterexamples."""
        span = f"{self.begin:9.4f} .. "
        span += f"{self.end:9.4f}" if self.known else "        ?"
        parts = [f"{key.decode()}=={_format(value)}?" for key, value in self.compares]
        seen = iter(self.seen)
        for action in self.executed:
            name = action.key.decode()
            if action.kind == "put":
                parts.append(f"put {name}={_format(action.value)}")
            else:
                value_text = _format(next(seen, None)) if self.known else "?"
                parts.append(f"{action.kind} {name}->{value_text}")
        if self.compares and self.known:
            parts.insert(len(self.compares), "yes:" if self.succeeded else "no:")
        member = f" at {self.member}" if self.member else ""
        return (
            f"{span} {self.client:<4} {' '.join(parts)} (rev {self.revision}){member}"
        )


def _format(value: Value) -> str:
    return "-" if value is None else value.decode()


class Verdict(msgspec.Struct, frozen=True):
    linearizable: bool
    decided: bool = True
    """False if the search hit its step limit."""
    text: str = ""
    """A counterexample, if the history is not linearizable."""


def partitions(operations: Sequence[Operation]) -> list[list[Operation]]:
    """Split operations into groups with disjoint keys, each sorted by start time."""
    parent: dict[bytes, bytes] = {}

    def find(key: bytes) -> bytes:
        while parent.setdefault(key, key) != key:
            key = parent[key]
        return key

    for operation in operations:
        keys = operation.used_keys()
        for key in keys[1:]:
            parent[find(key)] = find(keys[0])
    groups: dict[bytes, list[Operation]] = {}
    for operation in sorted(operations, key=lambda operation: operation.begin):
        groups.setdefault(find(operation.used_keys()[0]), []).append(operation)
    return list(groups.values())


def check(history: Sequence[Operation], steps_max: int = 400_000) -> Verdict:
    """Search for a valid order of one group's operations, starting with no keys."""
    operations = _relevant(history)
    keys = list(dict.fromkeys(key for op in operations for key in op.used_keys()))
    pending = _Timeline(operations)
    state: State = (None,) * len(keys)
    linearized, remaining = 0, sum(operation.known for operation in operations)
    visited: set[tuple[int, State]] = set()
    stack: list[tuple[int, State]] = []
    longest: list[int] = []
    longest_state = state
    event = pending.next[0]
    for _ in range(steps_max):
        if not remaining:
            break
        if event > 0:
            operation, mask = operations[event - 1], linearized | 1 << event
            after = _apply(operation, dict(zip(keys, state, strict=True)))
            if after is None or (mask, after) in visited:
                event = pending.next[event]
                continue
            visited.add((mask, after))
            stack.append((event, state))
            state, linearized = after, mask
            remaining -= operation.known
            pending.remove(event)
            if len(stack) > len(longest):
                longest, longest_state = [call - 1 for call, _ in stack], state
            event = pending.next[0]
        elif stack:
            # An operation returned before it could be linearized, so backtrack.
            call, state = stack.pop()
            linearized &= ~(1 << call)
            remaining += operations[call - 1].known
            pending.restore(call)
            event = pending.next[call]
        else:
            values = dict(zip(keys, longest_state, strict=True))
            return Verdict(False, text=_counterexample(operations, longest, values))
    return Verdict(True, decided=not remaining)


def _relevant(operations: Sequence[Operation]) -> list[Operation]:
    """Drop puts with an unknown result whose values were never read."""
    seen = {value for op in operations for value in op.seen}
    seen |= {value for op in operations for _, value in op.compares}

    def matters(action: Action) -> bool:
        return action.value in seen if action.kind == "put" else action.kind == "delete"

    return [op for op in operations if op.known or any(map(matters, op.then))]


def _apply(operation: Operation, values: dict[bytes, Value]) -> State | None:
    """Return the next state, or None if it contradicts the operation's result."""
    matches = all(values[key] == value for key, value in operation.compares)
    if operation.known and matches != operation.succeeded:
        return None
    seen = iter(operation.seen)
    for action in operation.then if matches else operation.otherwise:
        if action.kind == "put":
            values[action.key] = action.value
        elif operation.known and next(seen) != values[action.key]:
            return None
        elif action.kind == "delete":
            values[action.key] = None
    return tuple(values.values())


class _Timeline:
    """A circular linked list of the calls and returns that are not linearized yet.

    The nth operation's call is event n and its return is -n; 0 is the list head.
    """

    def __init__(self, operations: Sequence[Operation]) -> None:
        # The sort is stable, so calls come before returns with the same timestamp.
        times = {n: op.begin for n, op in enumerate(operations, 1)}
        times |= {-n: op.end for n, op in enumerate(operations, 1)}
        self.next = dict(pairwise([0, *sorted(times, key=times.__getitem__), 0]))
        self._previous = {after: before for before, after in self.next.items()}

    def remove(self, call: int) -> None:
        for event in (call, -call):
            self.next[self._previous[event]] = self.next[event]
            self._previous[self.next[event]] = self._previous[event]

    def restore(self, call: int) -> None:
        for event in (-call, call):
            self.next[self._previous[event]] = event
            self._previous[self.next[event]] = event


def _counterexample(
    operations: list[Operation], order: list[int], values: dict[bytes, Value]
) -> str:
    unordered = [op for n, op in enumerate(operations) if n not in order]
    unordered.sort(key=lambda operation: operation.end)
    state = ", ".join(f"{key.decode()}={_format(values[key])}" for key in values)
    lines = ["the longest valid order ends with:"]
    lines += ["  " + operations[n].text() for n in order[-8:]]
    lines.append(f"the resulting state ({state}) contradicts all remaining operations:")
    return "\n".join(lines + ["  " + operation.text() for operation in unordered[:6]])
