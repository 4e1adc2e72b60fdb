"""Queues a member's requests and passes them to consensus; see also ``pending``.

While the log syncs, new proposals are usually queued, and become the next batch.
Consensus drops proposals when there are too many unapplied entries, and while the leader
changes. Both conditions are short-lived, so ``Backlog`` keeps these proposals and retries
them.

Invariant: a proposal that never reached consensus fails with a retryable error.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from google.protobuf.message import Message as ProtoMessage

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import Consensus, Message, ProposalDropped, Role
from revstore_member.replica.member_state import (
    ApplyProgress,
    ConsensusView,
    Lifecycle,
    MemberSummary,
)
from revstore_member.replica.mode import Mode
from revstore_member.replica.serving.pending import (
    Proposal,
    ProposalGroup,
    Proposals,
    split_all,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.log_appender import LogAppender
from revstore_member.state.apply import entries
from revstore_member.state.apply.size_limits import USER_KEY_BYTES_MAX, size_error
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.permissions import ROOT
from revstore_member.state.auth.store import AuthStore
from revstore_member.state.requests import GroupReplies, OnApplied, Tag

FULL_BATCH = 64
"""Once this many proposals are queued, propose them even if a sync is in progress."""
LIGHT_ARRIVALS = 2
"""The load is light after this many lone proposals. One is not enough: the first of many
clients that wait for their responses is alone too."""
GROUP_BYTES_MAX = 1 << 20
"""Size limit for a ``ProposalGroup``, which is applied in one step."""
APPLY_LAG_MAX = 5_000
"""Requests are rejected when more than this many committed entries are unapplied."""
BACKLOG_BYTES_MAX = 256 << 20
"""Maximum total size of dropped proposals awaiting retry. Local and forwarded proposals
are counted separately."""


class Proposer:
    """Passes a member's requests to consensus, in batches."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        shell: Shell,
        consensus: Consensus,
        auth: AuthStore,
        log_appender: LogAppender,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        members: MemberSummary,
        is_changing_leader: Callable[[], bool],
        seed: int,
    ) -> None:
        """``seed`` makes request IDs unique across members and restarts."""
        self._mode = mode
        self._shell = shell
        self._clock = shell.clock
        self._consensus = consensus
        self._auth = auth
        self._log_appender = log_appender
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._members = members
        self._is_changing_leader = is_changing_leader
        self._encoder = entries.RequestEncoder(seed)
        self._timeout_s = settings.request_timeout_s
        self._request_bytes_max = settings.max_request_bytes
        self.queue: list[Proposal | ProposalGroup] = []
        """Proposals for the next batch."""
        self.queued_data: list[bytes] = []
        """Their entry payloads."""
        self._lone_arrivals = 0
        """How many proposals in a row have arrived while no other was pending."""
        self._synced_before_light: int | None = None
        """``LogAppender.synced`` when the last batch of a light load was proposed."""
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
        request, in the canonical encoding (``wire``). ``request`` is what
        ``PARSERS[tag]`` returns for it.
        """
        if self._lifecycle.stopped:
            done(self._lifecycle.stop_error())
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
        if self._is_behind():
            done(errors.TOO_MANY_REQUESTS)
            return
        self._enqueue(Proposal(tag, data, request, done, info), (data,))

    def propose_group(
        self,
        tag: int,
        payloads: Sequence[bytes],
        requests: Sequence[Any],
        replies: GroupReplies,
        info: AuthInfo | None,
    ) -> bool:
        """Like ``propose``, for several small requests.

        Returns False without proposing anything if a request might be rejected, or the
        group is large. The caller must then ``propose`` each request.
        """
        if self._lifecycle.stopped or self._is_behind():
            return False
        data = self._encoder.encode_all(tag, payloads, info)
        size_max = min(self._request_bytes_max, GROUP_BYTES_MAX)
        if self.backlog.since is not None or sum(map(len, data)) > size_max:
            return False
        self._enqueue(ProposalGroup(tag, data, requests, replies, info), data)
        return True

    def _is_behind(self) -> bool:
        """Return whether too many entries are unapplied to start another batch."""
        if self.queue:
            return False
        return self._view.commit - self._progress.applied > APPLY_LAG_MAX

    def _enqueue(
        self, proposal: Proposal | ProposalGroup, data: Sequence[bytes]
    ) -> None:
        is_lone = not self.queue and len(data) == 1 and not self.pending
        self._lone_arrivals = self._lone_arrivals + 1 if is_lone else 0
        if not self.queue and self._is_due():
            self._shell.request_pump()
        self.queue.append(proposal)
        self.queued_data += data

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
        if self._lifecycle.stopped:
            done(self._lifecycle.stop_error())
            return
        info = self._root()
        data = self._encoder.encode(tag, request.SerializeToString(), info)
        try:
            if self._consensus.status().role is not Role.LEADER:
                raise ProposalDropped("another member is the leader")
            position = self._consensus.propose([data])
        except ProposalDropped:
            done(errors.PROPOSAL_DROPPED)
            return
        assert position is not None
        deadline = self._clock.now() + self._timeout_s
        proposal = Proposal(tag, data, request, done, info)
        term, index = position
        self.pending.add(term, index, [proposal], deadline)
        self._shell.request_pump()

    def _root(self) -> AuthInfo | None:
        auth = self._auth
        return AuthInfo(ROOT, auth.revision) if auth.enabled else None

    def _is_due(self) -> bool:
        """Return whether to submit the queued proposals now.

        During a sync it is better to wait: the log wakes the shell after the sync, and
        all proposals that were queued by then go into one batch, on both the leader and
        the followers. But under a light load, few arrive during a sync. A single member
        puts them in the log's own queue, whose sync starts when the running one ends.
        """
        log_appender = self._log_appender
        return (
            log_appender.idle
            or log_appender.synced == self._synced_before_light
            or not self._mode.wakes_shell
            or log_appender.is_late  # Queued proposals have no deadline yet.
            or len(self.queued_data) >= FULL_BATCH
        )

    def flush(self) -> None:
        """Submit the queued proposals if the batch is due."""
        if not self.queue or not self._is_due():
            return
        batch, self.queue = self.queue, []
        data, self.queued_data = self.queued_data, []
        if self._lone_arrivals >= LIGHT_ARRIVALS and self._members.is_only_member:
            self._synced_before_light = self._log_appender.synced
        now = self._clock.now()
        try:
            position = self._consensus.propose(data)
        except ProposalDropped:
            self._on_dropped(batch, data, now)
            return
        self.backlog.since = None
        deadline = now + self._timeout_s
        if position is None:
            # Consensus has forwarded the batch to the leader.
            self.pending.add_forwarded(split_all(batch), deadline)
        else:
            term, index = position
            self.pending.add(term, index, batch, deadline)

    def _on_dropped(
        self, batch: list[Proposal | ProposalGroup], data: list[bytes], now: float
    ) -> None:
        """Keep a batch for the next ``pump``, or fail it.

        It is in no log, so neither our retry nor the client's can apply it twice.
        """
        has_leader = self._expects_leader()
        error = self.backlog.handle_dropped(data, has_leader, now, self._timeout_s)
        if error is None:
            self.queue = batch
            self.queued_data = data
            return
        self.pending.count_dropped(len(data))
        for proposal in split_all(batch):
            proposal.done(error)

    def postpone(self, message: Message) -> bool:
        """Keep a forwarded proposal that consensus dropped, or return False."""
        return self._expects_leader() and self.backlog.maybe_postpone(message)

    def _expects_leader(self) -> bool:
        return bool(self._view.leader) or self._is_changing_leader()

    def fail_queue(self, error: ApiError) -> None:
        """Fail the proposals that were not passed to consensus."""
        queue = self.queue
        self.queue = []
        self.queued_data = []
        for proposal in split_all(queue):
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
        self, batch: Iterable[bytes], has_leader: bool, now: float, timeout_s: float
    ) -> ApiError | None:
        """Return the error for a dropped batch, or None to retry it later."""
        if self.since is None:
            self.since = now
            self._bytes = sum(map(len, batch))
        if has_leader and now - self.since <= timeout_s:
            return None
        self.since = None
        return errors.TOO_MANY_REQUESTS if has_leader else errors.NO_LEADER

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
