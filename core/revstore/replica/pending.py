"""Tracks a member's proposals until their entries are applied.

Invariants:

1. A proposal is identified by the index and term of its entry. If the entry at that
   index has a different term, the proposal was lost. A proposal that was forwarded to
   the leader is identified by its request ID.
2. Every proposal gets exactly one result or error.
3. A ``PutGroup`` either succeeds as a whole or is split into ordinary proposals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore.requests import OnApplied, PutReplies
from revstore.state.apply import entries
from revstore.state.apply.put_fast_path import read_entry_put
from revstore.state.apply.requests import PARSERS
from revstore.state.auth.info import AuthInfo
from revstore.state.mvcc.write import Put
from revstore.types import Entry, EntryType


class Proposal(msgspec.Struct, eq=False):
    """A request that has not been applied yet."""

    tag: int
    data: bytes
    """The entry payload."""
    request: Any
    """The parsed request, kept to avoid parsing the entry again at apply time."""
    done: OnApplied
    info: AuthInfo | None
    term: int = 0
    """The entry's term, or 0 if the proposal was forwarded to the leader."""
    deadline: float = 0.0
    """Set when the proposal is passed to consensus."""

    def split(self) -> list[Proposal]:
        """See ``PutGroup.split``."""
        return [self]


class PutGroup(msgspec.Struct, eq=False):
    """Plain puts that arrived together. Each has its own entry and revision.

    Tracking and answering them as one saves most of the objects that a put needs.
    """

    tag: int
    data: list[bytes]
    puts: list[Put]
    replies: PutReplies
    term: int = 0
    deadline: float = 0.0

    def split(self) -> list[Proposal]:
        """Return the ordinary proposals that replace this one."""
        parse, tag = PARSERS[self.tag], self.tag
        requests = [parse(entries.decode(data).request) for data in self.data]
        parts = zip(self.data, requests, self.replies.split(), strict=True)
        return [Proposal(tag, *part, None, self.term, self.deadline) for part in parts]


def split_all(batch: Iterable[Proposal | PutGroup]) -> list[Proposal]:
    """Return one proposal per entry."""
    return [proposal for item in batch for proposal in item.split()]


class Proposals:
    """Proposals whose entries have not been applied yet, by index or request ID."""

    def __init__(self) -> None:
        self._by_index: dict[int, Proposal] = {}
        self._groups: dict[int, PutGroup] = {}
        """Keyed by the index of the first entry."""
        self._grouped_puts = 0
        self._last_index = 0
        """The highest index that a proposal has ever had."""
        self._forwarded: dict[int, Proposal] = {}
        self.failed = 0
        """Number of proposals that timed out, were lost or were dropped."""

    def __len__(self) -> int:
        return len(self._by_index) + self._grouped_puts + len(self._forwarded)

    def add(
        self,
        term: int,
        index: int,
        batch: Iterable[Proposal | PutGroup],
        deadline: float,
    ) -> None:
        """Add a batch whose entries start at ``index``, in ``term``."""
        if index <= self._last_index:
            # Our log was truncated, so old and new groups may overlap in part.
            self.split_groups()
            batch = split_all(batch)
        for item in batch:
            item.term, item.deadline = term, deadline
            if isinstance(item, PutGroup):
                self._groups[index] = item
                self._grouped_puts += len(item.puts)
                index += len(item.puts)
                continue
            overwritten = self._by_index.get(index)
            self._by_index[index] = item
            index += 1
            # A new leader has overwritten the older entry at this index.
            if overwritten is not None:
                self.failed += 1
                overwritten.done(errors.LEADER_CHANGED)
        self._last_index = max(self._last_index, index - 1)

    def add_forwarded(self, batch: list[Proposal], deadline: float) -> None:
        """Add a batch that was forwarded to the leader, by request ID."""
        for proposal in batch:
            proposal.deadline = deadline
            self._forwarded[entries.decode(proposal.data).request_id] = proposal

    def pop_forwarded(self, request_id: int) -> Proposal | None:
        """Remove and return the forwarded proposal with this request ID."""
        return self._forwarded.pop(request_id, None)

    def pop(self, index: int, term: int) -> Proposal | None:
        """Remove and return an entry's proposal, or None if it is not ours."""
        if index in self._groups:
            self._split_group(index)
        proposal = self._by_index.pop(index, None)
        if proposal is not None and proposal.term != term:
            self.failed += 1
            proposal.done(errors.LEADER_CHANGED)
            return None
        return proposal

    def leading_puts(
        self, committed: Iterable[Entry], puts_max: int, bytes_max: int
    ) -> tuple[list[Put], list[int]]:
        """Return the plain puts at the start of ``committed``, until a limit is reached.

        Also returns the indexes of the groups among them, for ``pop_group``. The other
        puts were not proposed here.
        """
        puts: list[Put] = []
        group_indexes: list[int] = []
        remaining = iter(committed)
        for entry in remaining:
            group = self._groups.get(entry.index)
            if group is not None:
                own = [entry, *islice(remaining, len(group.puts) - 1)]
                # If the last entry is ours, so are all before it (Raft paper, 5.3).
                if len(own) < len(group.puts) or own[-1].term != group.term:
                    break
                puts += group.puts
                group_indexes.append(entry.index)
                bytes_max -= sum(map(len, group.data))
            elif put := self._foreign_put(entry):
                puts.append(put)
                bytes_max -= len(entry.data)
            else:
                break
            if len(puts) >= puts_max or bytes_max <= 0:
                break
        return puts, group_indexes

    def _foreign_put(self, entry: Entry) -> Put | None:
        # Any entry could be a proposal that this member forwarded.
        if self._forwarded or entry.index in self._by_index:
            return None
        return read_entry_put(entry.data) if entry.type is EntryType.NORMAL else None

    def pop_group(self, index: int) -> PutGroup:
        """Remove and return the group whose first entry has this index."""
        group = self._groups.pop(index)
        self._grouped_puts -= len(group.puts)
        return group

    def split_groups(self) -> None:
        """Replace all groups with ordinary proposals."""
        for index in tuple(self._groups):
            self._split_group(index)

    def _split_group(self, index: int) -> None:
        self._by_index.update(enumerate(self.pop_group(index).split(), index))

    def deadlines(self, before: float) -> list[tuple[float, int]]:
        """Return (deadline, tag) for each entry with a deadline earlier than this."""
        found = [
            (p.deadline, p.tag) for p in self._by_index.values() if p.deadline < before
        ]
        for group in self._groups.values():
            if group.deadline < before:
                found += [(group.deadline, group.tag)] * len(group.puts)
        return found

    def expire(self, now: float, make_error: Callable[[float], ApiError]) -> None:
        """Time out the proposals whose deadline has passed.

        Their entries may still be applied later. ``make_error`` builds the error from a
        proposal's deadline.
        """
        for index in [i for i, group in self._groups.items() if group.deadline <= now]:
            self._split_group(index)
        for table in (self._by_index, self._forwarded):
            expired = [key for key, p in table.items() if p.deadline <= now]
            self.failed += len(expired)
            for proposal in [table.pop(key) for key in expired]:
                proposal.done(make_error(proposal.deadline))

    def fail_all(self, error: ApiError) -> None:
        """Fail all proposals; their outcome is unknown."""
        self.split_groups()
        waiting = [*self._by_index.values(), *self._forwarded.values()]
        self._by_index, self._forwarded = {}, {}
        for proposal in waiting:
            proposal.done(error)
