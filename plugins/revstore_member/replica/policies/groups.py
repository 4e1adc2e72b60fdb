"""Keeps writes that arrived together in one group, although each gets its own verdict.

A group is proposed, applied and answered as one, which saves most of a write's cost.

Invariants:

1. Writes are proposed in the order of their acceptance, which the forecast relies on.
2. An accepted write waits for the rest of its group for at most one iteration of the
   loop. Otherwise the group is split, as it is by a refusal.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from revstore.errors import ApiError
from revstore.types import ApplyResult
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.requests import GroupReplies, OnApplied


class GroupCalls(GroupReplies, Protocol):
    """Calls with small writes of one kind, which are numbered from 0."""

    def propose(self, number: int, done: OnApplied) -> None:
        """Propose one of the writes."""

    def maybe_propose_all(self, replies: GroupReplies) -> bool:
        """See ``Proposer.propose_group``."""

    def is_cancelled(self, number: int) -> bool:
        """See ``Call.cancelled``. Only call it after ``split``."""


class Group:
    """Answers a group's calls together, or separately once it is split."""

    def __init__(self, calls: GroupCalls, size: int) -> None:
        self.calls = calls
        self.size = size
        self._callbacks: list[OnApplied] = []
        """Empty unless the writes are proposed as one."""
        self._separate_replies: list[OnApplied] | None = None

    def maybe_propose(self, callbacks: list[OnApplied]) -> bool:
        """Propose all writes as one. Each callback must pass its outcome to ``reply``."""
        if self._separate_replies is None:
            self._callbacks = callbacks
            if self.calls.maybe_propose_all(self):
                return True
            self._callbacks = []
        return False

    def reply(self, number: int, outcome: ApplyResult | ApiError) -> None:
        """Answer one call, unless ``finish`` is about to answer all."""
        if not self._callbacks:
            self._separate()[number](outcome)

    def is_cancelled(self, number: int) -> bool:
        self._separate()
        return self.calls.is_cancelled(number)

    def finish(self, results: list[ApplyResult | ApiError]) -> None:
        """See ``GroupReplies``."""
        for callback, result in zip(self._callbacks, results, strict=True):
            callback(result)
        self._callbacks = []  # They refer to this group.
        self.calls.finish(results)

    def split(self) -> list[OnApplied]:
        """See ``GroupReplies``."""
        callbacks, self._callbacks = self._callbacks, []
        return callbacks

    def _separate(self) -> list[OnApplied]:
        if self._separate_replies is None:
            self._separate_replies = self.calls.split()
        return self._separate_replies


class AcceptedWrites:
    """Proposes the writes that all policies have accepted."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self._group: Group | None = None
        self._held: list[OnApplied] = []
        """The callbacks of the first writes of ``_group``, which wait for the others."""
        self._is_scheduled = False

    @property
    def is_holding(self) -> bool:
        return self._group is not None

    def propose(self, propose: Callable[[OnApplied], None], done: OnApplied) -> None:
        """Propose a write that has no group."""
        self.release()
        propose(done)

    def propose_in_group(self, group: Group, number: int, done: OnApplied) -> None:
        if group is not self._group or number != len(self._held):
            self.release()
            if number:
                group.calls.propose(number, done)
                return
            self._group = group
        self._held.append(done)
        if len(self._held) == group.size:
            self.release()
        elif not self._is_scheduled:
            self._is_scheduled = True
            self._shell.schedule(self._on_iteration)

    def release(self) -> None:
        """Propose the writes that are held, as a group if it is complete."""
        group, held = self._group, self._held
        if group is None:
            return
        self._group = None
        self._held = []
        if len(held) < group.size or not group.maybe_propose(held):
            for number, done in enumerate(held):
                group.calls.propose(number, done)

    def _on_iteration(self) -> None:
        self._is_scheduled = False
        self.release()
