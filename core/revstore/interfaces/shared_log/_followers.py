"""The members that follow a leader, and the proof that they use the same store.

A copy of the store has the same IDs, member list and term as the original. Only what
was written after the copy was made tells them apart. So a follower must have
seen this leader write to its own log since it started. It says so by putting the term
into the ``log_term`` of its messages; all other messages are dropped.
"""

from __future__ import annotations

from collections.abc import Iterable

from revstore.interfaces.consensus import MemberProgress, Message, MessageType


class Followers:
    """The followers in one term. A member that falls silent must prove itself again."""

    def __init__(self, term: int, timeout_ticks: int) -> None:
        self._term = term
        self._timeout_ticks = timeout_ticks
        self._ticks = 0
        self._heard_at: dict[int, int] = {}
        self._commits: dict[int, int] = {}

    def __contains__(self, member: int) -> bool:
        return member in self._heard_at

    def proved(self) -> list[int]:
        """Return the members that get new batches."""
        return list(self._heard_at)

    def tick(self) -> None:
        """Advance the clock, and forget silent members."""
        self._ticks += 1
        oldest = self._ticks - self._timeout_ticks
        self._heard_at = {m: at for m, at in self._heard_at.items() if at >= oldest}

    def add_predecessor(self, member: int) -> None:
        """Add the leader that has handed over, whose writes this member has seen."""
        self._heard_at[member] = self._ticks

    def maybe_admit(self, message: Message) -> bool:
        """Return whether a message has the proof, and count its sender if so."""
        if not message.log_term or message.log_term != self._term:
            return False
        self._heard_at[message.sender] = self._ticks
        if message.type is MessageType.HEARTBEAT_RESP:
            self._commits[message.sender] = message.index
        return True

    def progress(self, members: Iterable[int]) -> tuple[MemberProgress, ...]:
        """Return the progress of ``members``, and of followers that are not listed."""
        commits = {
            member: self._commits.get(member, 0)
            for member in {*members, *self.proved()}
        }
        return tuple(
            MemberProgress(
                member, commit, commit + 1, "replicate", False, member in self
            )
            for member, commit in sorted(commits.items())
        )
