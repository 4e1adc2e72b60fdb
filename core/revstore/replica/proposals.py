"""Tracks a member's proposals from request to result.

While the log syncs, new proposals are queued and become the next batch. Consensus drops
proposals when there are too many unapplied entries, and during a leadership transfer.
Both conditions are short-lived, so ``Backlog`` keeps these proposals and retries them.

Invariants:

1. A proposal is identified by the index and term of its entry. If the entry at that
   index has a different term, the proposal was lost. A proposal that was forwarded to
   the leader is identified by its request ID.
2. Every proposal gets exactly one result or error.
3. A proposal that never reached consensus fails with a retryable error.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
from google.protobuf.message import Message as ProtoMessage

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import Message, ProposalDropped, Role
from revstore.replica.log_appender import LogAppender
from revstore.replica.shared_state import ReplicaView
from revstore.requests import OnApplied, Tag
from revstore.state.apply import entries
from revstore.state.apply.put_fast_path import PlainPut, read_entry_put
from revstore.state.apply.size_limits import USER_KEY_BYTES_MAX, size_error
from revstore.state.auth.info import AuthInfo
from revstore.state.auth.permissions import ROOT
from revstore.types import Entry, EntryType

FULL_BATCH = 64
"""Once this many proposals are queued, propose them even if a sync is in progress."""
APPLY_LAG_MAX = 5_000
"""Requests are rejected when more than this many committed entries are unapplied."""
BACKLOG_BYTES_MAX = 256 << 20
"""Maximum total size of dropped proposals awaiting retry. Local and forwarded proposals
are counted separately."""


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


class Proposals:
    """Proposals whose entries have not been applied yet, by index or request ID."""

    def __init__(self) -> None:
        self._by_index: dict[int, Proposal] = {}
        self._forwarded: dict[int, Proposal] = {}
        self.failed = 0
        """Number of proposals that timed out, were lost or were dropped."""

    def __len__(self) -> int:
        return len(self._by_index) + len(self._forwarded)

    def add(
        self, term: int, first_index: int, batch: list[Proposal], deadline: float
    ) -> None:
        """Add a batch whose entries start at ``first_index``, in ``term``."""
        by_index = self._by_index
        for index, proposal in enumerate(batch, first_index):
            overwritten = by_index.get(index)
            proposal.term, proposal.deadline = term, deadline
            by_index[index] = proposal
            # A new leader has overwritten the older entry at this index.
            if overwritten is not None:
                self.failed += 1
                overwritten.done(errors.LEADER_CHANGED)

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
        proposal = self._by_index.pop(index, None)
        if proposal is not None and proposal.term != term:
            self.failed += 1
            proposal.done(errors.LEADER_CHANGED)
            return None
        return proposal

    def plain_puts(
        self, entries: Iterable[Entry], bytes_max: int
    ) -> tuple[list[PlainPut], list[Proposal | None]]:
        """Return the leading run of plain puts in ``entries``.

        The second list holds the proposal for each put, or None if it was not proposed
        here.
        """
        by_index = self._by_index
        puts: list[PlainPut] = []
        proposals: list[Proposal | None] = []
        for entry in entries:
            proposal = by_index.get(entry.index)
            if proposal is not None:
                put = proposal.request if proposal.term == entry.term else None
            elif self._forwarded or entry.type is not EntryType.NORMAL:
                # The entry may be a proposal that this member forwarded.
                break
            else:
                put = read_entry_put(entry.data)
            bytes_max -= len(entry.data)
            if type(put) is not PlainPut or bytes_max < 0:
                break
            puts.append(put)
            proposals.append(proposal)
        return puts, proposals

    def remove(self, first_index: int, count: int) -> None:
        """Remove completed proposals."""
        for index in range(first_index, first_index + count):
            self._by_index.pop(index, None)

    def by_deadline(self) -> Iterable[Proposal]:
        """Return the proposals that have log entries, oldest first."""
        return self._by_index.values()

    def expire(self, now: float, make_error: Callable[[float], ApiError]) -> None:
        """Time out the proposals whose deadline has passed.

        Their entries may still be applied later. ``make_error`` builds the error from a
        proposal's deadline.
        """
        for table in (self._by_index, self._forwarded):
            expired = []
            for key, proposal in table.items():
                if proposal.deadline > now:
                    break
                expired.append(key)
            self.failed += len(expired)
            for key in expired:
                proposal = table.pop(key)
                proposal.done(make_error(proposal.deadline))

    def fail_all(self, error: ApiError) -> None:
        """Fail all proposals; their outcome is unknown."""
        waiting = [*self._by_index.values(), *self._forwarded.values()]
        self._by_index, self._forwarded = {}, {}
        for proposal in waiting:
            proposal.done(error)


class Proposer:
    """Passes a member's requests to consensus, in batches."""

    def __init__(
        self, replica: ReplicaView, log_appender: LogAppender, seed: int
    ) -> None:
        """``seed`` makes request IDs unique across members and restarts."""
        self._replica = replica
        self._log_appender = log_appender
        self._encoder = entries.RequestEncoder(seed)
        self._timeout_s = replica.settings.request_timeout_s
        self._request_bytes_max = replica.settings.max_request_bytes
        self.queue: list[Proposal] = []
        """Proposals for the next batch."""
        self.backlog = Backlog()
        self.pending = Proposals()

    def propose(
        self,
        tag: int,
        payload: bytes,
        request: Any,
        done: OnApplied,
        info: AuthInfo | None = None,
    ) -> None:
        """Propose a request.

        ``done`` is called once, on the loop, with an error or, once the entry has been
        applied, with the result. ``tag`` is a ``Tag``. ``payload`` is the serialized
        request, usually the bytes that the client sent. ``request`` is the parsed
        request, or a ``PlainPut`` or ``PlainPuts``.
        """
        replica = self._replica
        if replica.stopped:
            done(replica.stop_error())
            return
        data = self._encoder.encode(tag, payload, info)
        size = len(data)
        # A small request cannot contain a key that is too long.
        if size > USER_KEY_BYTES_MAX or size > self._request_bytes_max:
            error = self._size_error(tag, request, size)
            if error is not None:
                done(error)
                return
        if self.backlog.since is not None and not self.backlog.maybe_add(size):
            done(errors.TOO_MANY_REQUESTS)
            return
        if not self.queue:
            if replica.commit - replica.applied > APPLY_LAG_MAX:
                done(errors.TOO_MANY_REQUESTS)
                return
            if self._is_due():
                replica.shell.request_pump()
        self.queue.append(Proposal(tag, data, request, done, info))

    def _size_error(self, tag: int, request: Any, size: int) -> ApiError | None:
        if size > self._request_bytes_max:
            return errors.REQUEST_TOO_LARGE
        return size_error(tag, request, size)

    def propose_internal(
        self, tag: Tag, request: ProtoMessage, done: OnApplied
    ) -> None:
        """Propose an internal request, as root if auth is enabled."""
        payload = request.SerializeToString()
        self.propose(tag, payload, request, done, self._root())

    def propose_as_leader(
        self, tag: Tag, request: ProtoMessage, done: OnApplied
    ) -> None:
        """Propose an internal request, failing unless this member is the leader.

        The request skips the queue, because leadership may change while it waits there.
        """
        replica = self._replica
        if replica.stopped:
            done(replica.stop_error())
            return
        info = self._root()
        data = self._encoder.encode(tag, request.SerializeToString(), info)
        try:
            if replica.consensus.status().role is not Role.LEADER:
                raise ProposalDropped("another member is the leader")
            position = replica.consensus.propose([data])
        except ProposalDropped:
            done(errors.PROPOSAL_DROPPED)
            return
        assert position is not None
        deadline = replica.clock.now() + self._timeout_s
        proposal = Proposal(tag, data, request, done, info)
        self.pending.add(position[0], position[1], [proposal], deadline)
        replica.shell.request_pump()

    def _root(self) -> AuthInfo | None:
        auth = self._replica.auth
        return AuthInfo(ROOT, auth.revision) if auth.enabled else None

    def _is_due(self) -> bool:
        """Return whether to submit the queued proposals now.

        During a sync it is better to wait: the log wakes the shell after the sync, and
        all proposals that were queued by then go into one batch, on both the leader and
        the followers.
        """
        log_appender = self._log_appender
        return (
            log_appender.idle
            or not log_appender.wakes_shell
            or len(self.queue) >= FULL_BATCH
        )

    def flush(self) -> None:
        """Submit the queued proposals if the batch is due."""
        if not self.queue or not self._is_due():
            return
        replica = self._replica
        batch, self.queue = self.queue, []
        now = replica.clock.now()
        try:
            position = replica.consensus.propose([proposal.data for proposal in batch])
        except ProposalDropped:
            error = self.backlog.handle_dropped(
                batch, replica.leader, now, self._timeout_s
            )
            if error is None:
                # The next ``pump`` retries the batch.
                self.queue = batch
                return
            self.pending.failed += len(batch)
            for proposal in batch:
                proposal.done(error)
            return
        self.backlog.since = None
        deadline = now + self._timeout_s
        if position is None:
            # Consensus has forwarded the batch to the leader.
            self.pending.add_forwarded(batch, deadline)
        else:
            self.pending.add(position[0], position[1], batch, deadline)

    def fail_queue(self, error: ApiError) -> None:
        """Fail the proposals that were not passed to consensus."""
        queue, self.queue = self.queue, []
        for proposal in queue:
            proposal.done(error)


class Backlog:
    """Dropped proposals, local or forwarded, awaiting retry."""

    def __init__(self) -> None:
        self.since: float | None = None
        """Time of the first drop, or None while consensus accepts proposals."""
        self._bytes = 0
        self._forwarded: deque[Message] = deque()
        self._forwarded_bytes = 0

    def handle_dropped(
        self, batch: Iterable[Proposal], leader: int, now: float, timeout_s: float
    ) -> ApiError | None:
        """Return the error for a dropped batch, or None to retry it later."""
        if self.since is None:
            self.since = now
            self._bytes = sum([len(proposal.data) for proposal in batch])
        if leader and now - self.since <= timeout_s:
            return None
        self.since = None
        return errors.TOO_MANY_REQUESTS if leader else errors.NO_LEADER

    def maybe_add(self, size: int) -> bool:
        """Account for another proposal; return False if the backlog is full."""
        self._bytes += size
        return self._bytes <= BACKLOG_BYTES_MAX

    def maybe_postpone(self, message: Message) -> bool:
        """Buffer forwarded proposals; return False if the backlog is full."""
        size = _size(message)
        if self._forwarded_bytes + size > BACKLOG_BYTES_MAX:
            return False
        self._forwarded.append(message)
        self._forwarded_bytes += size
        return True

    def retry(self, step: Callable[[Message], None]) -> None:
        """Pass the buffered proposals to consensus until it drops one."""
        while self._forwarded:
            try:
                step(self._forwarded[0])
            except ProposalDropped:
                return
            self._forwarded_bytes -= _size(self._forwarded.popleft())


def _size(message: Message) -> int:
    return sum([len(entry.data) for entry in message.entries])
