"""Reads waiting for heartbeat responses.

Each heartbeat broadcast is a numbered round, and a read waits for the first round that
starts after it arrives. A response echoes the round's number and start tick, proving
that the follower still recognized this leader at that time. It also confirms all
earlier rounds.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterator

import msgspec

from revstore.interfaces.consensus import Message

_CONTEXT = struct.Struct(">QQ")
"""A round's number, and the leader's tick at its start."""


class WaitingRead(msgspec.Struct, frozen=True):
    """A read and the commit index at the time it arrived."""

    round: int
    index: int
    request: Message


class ReadQueue:
    """A leader's reads and heartbeat rounds. Replaced on every role change."""

    __slots__ = ("_acked_round", "_acked_tick", "_round", "postponed", "waiting")

    def __init__(self) -> None:
        self._round = 0
        self._acked_round: dict[int, int] = {}
        self._acked_tick: dict[int, int] = {}
        self.waiting: deque[WaitingRead] = deque()
        self.postponed: list[Message] = []
        """Reads that arrived before an entry from this term was committed."""

    def size(self) -> int:
        return len(self.waiting) + len(self.postponed)

    def next_round(self, tick: int) -> bytes:
        """Start a round; return the context for its heartbeats."""
        self._round += 1
        return _CONTEXT.pack(self._round, tick)

    def add(self, index: int, request: Message) -> None:
        """Queue a read for the next round, which the caller starts."""
        self.waiting.append(WaitingRead(self._round + 1, index, request))

    def acknowledge(self, member: int, context: bytes) -> bool:
        """Record a heartbeat response; return False if it names no round of ours."""
        if len(context) != _CONTEXT.size:
            return False
        round, tick = _CONTEXT.unpack(context)
        if round > self._round:
            return False
        if round > self._acked_round.get(member, 0):
            self._acked_round[member] = round
            self._acked_tick[member] = tick
        return True

    def responders(self, round: int) -> list[int]:
        """Return the followers that responded to this round or a later one."""
        return [member for member, last in self._acked_round.items() if last >= round]

    def responders_since(self, tick: int) -> list[int]:
        """Return the followers that responded to a round started since ``tick``."""
        return [member for member, last in self._acked_tick.items() if last >= tick]

    def take(self, round: int) -> Iterator[WaitingRead]:
        """Remove and yield the reads waiting for this round or an earlier one."""
        while self.waiting and self.waiting[0].round <= round:
            yield self.waiting.popleft()
