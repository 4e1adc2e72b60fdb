"""Tracks a member's proposals until their entries are applied.

Invariants:

1. A proposal is identified by the index and term of its entry. If the entry at that
   index has a different term, the proposal was lost. A proposal that was forwarded to
   the leader is identified by its request ID.
2. Every proposal gets exactly one result or error.
3. A ``ProposalGroup`` is either applied as a whole or split into ordinary proposals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore.types import Entry
from revstore_member.state.apply import entries
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.requests import GroupReplies, OnApplied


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
        """See ``ProposalGroup.split``."""
        return [self]


class ProposalGroup(msgspec.Struct, eq=False):
    """Requests of one kind that arrived together. Each has its own entry.

    Tracking and answering them as one saves most of the objects that a write needs.
    They must be small, because the group is applied in one step.
    """

    tag: int
    data: list[bytes]
    requests: Sequence[Any]
    replies: GroupReplies
    info: AuthInfo | None = None
    term: int = 0
    deadline: float = 0.0

    def split(self) -> list[Proposal]:
        """Return the ordinary proposals that replace this one."""
        parts = zip(self.data, self.requests, self.replies.split(), strict=True)
        return [
            Proposal(self.tag, data, request, done, self.info, self.term, self.deadline)
            for data, request, done in parts
        ]


def split_all(batch: Iterable[Proposal | ProposalGroup]) -> list[Proposal]:
    """Return one proposal per entry."""
    return [proposal for item in batch for proposal in item.split()]


class Proposals:
    """Proposals whose entries have not been applied yet, by index or request ID."""

    def __init__(self) -> None:
        self._by_index: dict[int, Proposal] = {}
        self._groups: dict[int, ProposalGroup] = {}
        """Keyed by the index of the first entry."""
        self._grouped = 0
        self._last_index = 0
        """The highest index that a proposal has ever had."""
        self._forwarded: dict[int, Proposal] = {}
        self.failed = 0
        """Number of proposals that timed out, were lost or were dropped."""

    def __len__(self) -> int:
        return len(self._by_index) + self._grouped + len(self._forwarded)

    @property
    def has_indexed(self) -> bool:
        """True if some proposals are known by their index, as a leader's are."""
        return bool(self._by_index or self._groups)

    def add(
        self,
        term: int,
        index: int,
        batch: Iterable[Proposal | ProposalGroup],
        deadline: float,
    ) -> None:
        """Add a batch whose entries start at ``index``, in ``term``."""
        if index <= self._last_index:
            # Our log was truncated, so old and new groups may overlap in part.
            self.split_groups()
            batch = split_all(batch)
        for item in batch:
            item.term = term
            item.deadline = deadline
            if isinstance(item, ProposalGroup):
                self._groups[index] = item
                self._grouped += len(item.data)
                index += len(item.data)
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

    def count_dropped(self, count: int) -> None:
        """Count proposals that consensus has dropped, and that were never added."""
        self.failed += count

    def pop_forwarded(self, request_id: int) -> Proposal | None:
        """Remove and return the forwarded proposal with this request ID."""
        return self._forwarded.pop(request_id, None)

    def pop(self, index: int, term: int) -> Proposal | None:
        """Remove and return an entry's proposal, or None if it is not ours."""
        if index in self._groups:
            self._split_group(index)
        proposal = self._by_index.pop(index, None)
        if proposal is not None and proposal.term != term:
            # Another leader's entry was committed at this index, so ours never will be.
            self.failed += 1
            proposal.done(errors.LEADER_CHANGED)
            return None
        return proposal

    def peek(self, index: int) -> Sequence[Any]:
        """Return the requests of the proposal or group that starts at this index."""
        if (group := self._groups.get(index)) is not None:
            return group.requests
        proposal = self._by_index.get(index)
        return () if proposal is None else (proposal.request,)

    def find(self, entry: Entry) -> Proposal | None:
        """Return an entry's proposal, unless it is in a group or was forwarded."""
        proposal = self._by_index.get(entry.index)
        return proposal if proposal and proposal.term == entry.term else None

    def pop_group(self, committed: Sequence[Entry]) -> ProposalGroup | None:
        """Remove and return a group if ``committed`` starts with all its entries."""
        group = self._groups.get(committed[0].index)
        if group is None or len(committed) < len(group.data):
            return None
        # If the last entry is ours, so are all before it (Raft paper, 5.3).
        if committed[len(group.data) - 1].term != group.term:
            return None
        return self._remove_group(committed[0].index)

    def _remove_group(self, index: int) -> ProposalGroup:
        group = self._groups.pop(index)
        self._grouped -= len(group.data)
        return group

    def split_groups(self) -> None:
        """Replace all groups with ordinary proposals."""
        for index in tuple(self._groups):
            self._split_group(index)

    def _split_group(self, index: int) -> None:
        self._by_index.update(enumerate(self._remove_group(index).split(), index))

    def deadlines(self, before: float) -> list[tuple[float, int]]:
        """Return (deadline, tag) for each entry with a deadline earlier than this."""
        found = [
            (p.deadline, p.tag) for p in self._by_index.values() if p.deadline < before
        ]
        for group in self._groups.values():
            if group.deadline < before:
                found += [(group.deadline, group.tag)] * len(group.data)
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
        self._by_index = {}
        self._forwarded = {}
        for proposal in waiting:
            proposal.done(error)
