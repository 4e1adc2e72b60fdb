"""Linearizable reads: get a read index confirmed, then wait for it to be applied.

All queued reads share one confirmation (Raft thesis, section 6.4).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from struct import pack

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import Consensus, ProposalDropped, ReadState
from revstore_member.replica.member_state import (
    ApplyProgress,
    ConsensusView,
    Lifecycle,
    MemberSummary,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.requests import OnFinished

SEQUENCE_MAX = (1 << 64) - 1
RETRIES_MAX = 1024
"""With this many batches pending, a drop may mean overload and is not retried."""
LATE_TICK_HEARTBEATS = 1.1
"""A tick is late after this many intervals. Shorter delays count as clock drift."""


class _Wait(msgspec.Struct):
    """A caller that waits for an index to be applied."""

    index: int
    done: OnFinished
    deadline: float


class Reads:
    """A member's pending linearizable reads."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        shell: Shell,
        consensus: Consensus,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        members: MemberSummary,
        is_changing_leader: Callable[[], bool],
        seed: int,
    ) -> None:
        """``seed`` must be unique across restarts; otherwise, a late response from a
        previous run could confirm a read."""
        self._settings = settings
        self._member_id = member_id
        self._shell = shell
        self._clock = shell.clock
        self._consensus = consensus
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._members = members
        self._is_changing_leader = is_changing_leader
        self.queue: list[OnFinished] = []
        """Reads waiting for the next ``confirm``."""
        self._unconfirmed: dict[bytes, tuple[list[OnFinished], float]] = {}
        """By context, the reads that wait for consensus, and their deadline."""
        self._unapplied: deque[_Wait] = deque()
        """Confirmed reads, served in order. One with a lower index just waits longer."""
        self._index_waits: list[_Wait] = []
        """The callers of ``wait_until``, in no order."""
        self._sequence = seed & SEQUENCE_MAX
        self._tick_late_at = 0.0
        self.failed = 0
        """Number of batches that timed out without a confirmation."""

    def read(self, done: OnFinished) -> None:
        """Call ``done(None)``, possibly inline, once a local read is linearizable.

        By then this member has applied every write acknowledged before the call.
        """
        if self._lifecycle.stopped:
            done(self._lifecycle.stop_error())
            return
        index = self._index_now()
        if index is None:
            self.queue.append(done)
            self._shell.request_pump()
        elif index <= self._progress.applied:
            done(None)
        else:
            self.wait_applied(index, done)

    def can_serve_now(self) -> bool:
        """Return whether a linearizable read can be served without waiting."""
        if self._lifecycle.stopped:
            return False
        index = self._index_now()
        return index is not None and index <= self._progress.applied

    def _index_now(self) -> int | None:
        """Return a read index without a round trip, if the plugin can be sure of it."""
        consensus = self._consensus
        if self._members.is_only_member:
            return consensus.read_index_now()
        if not consensus.capabilities.lease_read:
            return None
        self.check_clock()
        return consensus.read_index_now()

    def check_clock(self) -> None:
        """Keep a paused leader from serving reads on a lease that has really expired."""
        if self._clock.now() > self._tick_late_at:
            self._consensus.report_late_tick()

    def before_tick(self, now: float) -> None:
        """Check this tick's delay, and begin to wait for the next one."""
        self.check_clock()
        heartbeat_s = self._settings.heartbeat_s
        self._tick_late_at = now + LATE_TICK_HEARTBEATS * heartbeat_s

    def wait_applied(self, index: int, done: OnFinished) -> None:
        """Call ``done(None)`` once ``index`` has been applied."""
        deadline = self._clock.now() + self._settings.request_timeout_s
        self._unapplied.append(_Wait(index, done, deadline))

    def wait_until(self, index: int, deadline: float, done: OnFinished) -> None:
        """Like ``wait_applied``, but for any index and deadline."""
        self._index_waits.append(_Wait(index, done, deadline))
        self._shell.request_pump()

    def confirm(self, deadline: float) -> None:
        """Request one confirmation for all queued reads."""
        if not self.queue:
            return
        # A later read needs its own confirmation: a write may be acknowledged meanwhile.
        batch, self.queue = self.queue, []
        self._sequence = (self._sequence + 1) & SEQUENCE_MAX
        context = pack(">QQ", self._member_id, self._sequence)
        try:
            self._consensus.read_index(context)
        except ProposalDropped:
            if self._is_between_leaders():
                self.queue = batch  # The next ``pump`` tries again.
                return
            for done in batch:
                done(errors.NO_LEADER)
            return
        self._unconfirmed[context] = (batch, deadline)

    def _is_between_leaders(self) -> bool:
        # The view still has a leader if the change has not been handled yet.
        may_be_brief = bool(self._view.leader) or self._is_changing_leader()
        return may_be_brief and not self._consensus.status().leader

    def on_confirmed(self, state: ReadState) -> None:
        """Handle a confirmation: its reads now wait for the read index."""
        batch, deadline = self._unconfirmed.pop(state.context, ((), 0.0))
        for done in batch:
            self._unapplied.append(_Wait(state.index, done, deadline))

    def on_dropped(self, context: bytes) -> None:
        """Handle a batch that was dropped because the leader has changed."""
        batch, _ = self._unconfirmed.pop(context, ((), 0.0))
        if self._is_changing_leader() and len(self._unconfirmed) < RETRIES_MAX:
            self.queue += batch
            return
        for done in batch:
            done(errors.LEADER_CHANGED)

    def serve(self, applied: int) -> None:
        """Complete the reads whose index has been applied."""
        waiting = self._unapplied
        while waiting and waiting[0].index <= applied:
            waiting.popleft().done(None)
        if self._index_waits:
            waits = self._index_waits
            self._index_waits = [wait for wait in waits if wait.index > applied]
            for wait in waits:
                if wait.index <= applied:
                    wait.done(None)

    def deadlines(self) -> Iterator[float]:
        """Return the deadlines of the unconfirmed batches, oldest first."""
        return (deadline for _, deadline in self._unconfirmed.values())

    def expire(self, now: float) -> None:
        """Fail reads that have timed out."""
        waits = self._index_waits
        self._index_waits = [wait for wait in waits if wait.deadline > now]
        for wait in waits:
            if wait.deadline <= now:
                wait.done(errors.TIMEOUT_WAIT_APPLIED_INDEX)
        while self._unapplied and self._unapplied[0].deadline <= now:
            self._unapplied.popleft().done(errors.TIMEOUT)
        expired = [key for key, (_, at) in self._unconfirmed.items() if at <= now]
        self.failed += len(expired)
        for key in expired:
            batch, _ = self._unconfirmed.pop(key)
            for done in batch:
                done(errors.TIMEOUT)

    def fail_all(self, error: ApiError) -> None:
        """Fail all reads."""
        waiting = [*self.queue, *(wait.done for wait in self._unapplied)]
        waiting += [wait.done for wait in self._index_waits]
        for batch, _ in self._unconfirmed.values():
            waiting += batch
        self.queue = []
        self._unconfirmed = {}
        self._index_waits = []
        self._unapplied.clear()
        for done in waiting:
            done(error)
