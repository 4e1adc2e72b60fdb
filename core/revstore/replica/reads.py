"""Linearizable reads: get a read index confirmed, then wait for it to be applied.

All queued reads share one confirmation (Raft thesis, section 6.4).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from struct import pack

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.consensus import ProposalDropped, ReadState
from revstore.replica.shared_state import ReplicaView
from revstore.requests import OnFinished

SEQUENCE_MAX = (1 << 64) - 1
RETRIES_MAX = 1024
"""With this many batches pending, a drop may mean overload and is not retried."""


class Reads:
    """A member's pending linearizable reads."""

    def __init__(self, replica: ReplicaView, seed: int) -> None:
        """``seed`` must be unique across restarts; otherwise, a late response from a
        previous run could confirm a read."""
        self._replica = replica
        self.queue: list[OnFinished] = []
        """Reads waiting for the next ``confirm``."""
        self._unconfirmed: dict[bytes, tuple[list[OnFinished], float]] = {}
        self._unapplied: deque[tuple[int, OnFinished, float]] = deque()
        """Confirmed reads: index, callback and deadline."""
        self._index_waits: list[tuple[int, float, OnFinished]] = []
        self._sequence = seed & SEQUENCE_MAX
        self.failed = 0
        """Number of batches that timed out without a confirmation."""

    def read(self, done: OnFinished) -> None:
        """Call ``done(None)``, possibly inline, once a local read is linearizable.

        By then this member has applied every write acknowledged before the call.
        """
        replica = self._replica
        if replica.stopped:
            done(replica.stop_error())
            return
        index = self._index_now()
        if index is None:
            self.queue.append(done)
            replica.shell.request_pump()
        elif index <= replica.applied:
            done(None)
        else:
            self.wait_applied(index, done)

    def can_serve_now(self) -> bool:
        """Return whether a linearizable read can be served without waiting."""
        replica = self._replica
        if replica.stopped:
            return False
        index = self._index_now()
        return index is not None and index <= replica.applied

    def _index_now(self) -> int | None:
        """Return a read index without a round trip, if the plugin can be sure of it."""
        replica = self._replica
        consensus = replica.consensus
        if replica.is_only_member or consensus.capabilities.lease_read:
            return consensus.read_index_now()
        return None

    def wait_applied(self, index: int, done: OnFinished) -> None:
        """Call ``done(None)`` once ``index`` has been applied."""
        self._unapplied.append((index, done, self._replica.request_deadline()))

    def wait_until(self, index: int, deadline: float, done: OnFinished) -> None:
        """Like ``wait_applied``, but for any index and deadline."""
        self._index_waits.append((index, deadline, done))
        self._replica.shell.request_pump()

    def confirm(self, deadline: float) -> None:
        """Request one confirmation for all queued reads."""
        if not self.queue:
            return
        batch, self.queue = self.queue, []
        self._sequence = self._sequence + 1 & SEQUENCE_MAX
        context = pack(">QQ", self._replica.member_id, self._sequence)
        try:
            self._replica.consensus.read_index(context)
        except ProposalDropped:
            if self._is_between_leaders():
                self.queue = batch  # The next ``pump`` tries again.
                return
            for done in batch:
                done(errors.NO_LEADER)
            return
        self._unconfirmed[context] = (batch, deadline)

    def _is_between_leaders(self) -> bool:
        replica = self._replica
        # ``replica.leader`` is still set if the change has not been handled yet.
        may_be_brief = bool(replica.leader) or replica.is_changing_leader()
        return may_be_brief and not replica.consensus.status().leader

    def on_confirmed(self, state: ReadState) -> None:
        """Handle a confirmation: its reads now wait for the read index."""
        batch, deadline = self._unconfirmed.pop(state.context, ((), 0.0))
        for done in batch:
            self._unapplied.append((state.index, done, deadline))

    def on_dropped(self, context: bytes) -> None:
        """Handle a batch that was dropped because the leader has changed."""
        batch, _ = self._unconfirmed.pop(context, ((), 0.0))
        if self._replica.is_changing_leader() and len(self._unconfirmed) < RETRIES_MAX:
            self.queue += batch
            return
        for done in batch:
            done(errors.LEADER_CHANGED)

    def serve(self, applied: int) -> None:
        """Complete the reads whose index has been applied."""
        waiting = self._unapplied
        while waiting and waiting[0][0] <= applied:
            waiting.popleft()[1](None)
        if self._index_waits:
            waits = self._index_waits
            self._index_waits = [wait for wait in waits if wait[0] > applied]
            for index, _, done in waits:
                if index <= applied:
                    done(None)

    def deadlines(self) -> Iterator[float]:
        """Return the deadlines of the unconfirmed batches, oldest first."""
        return (deadline for _, deadline in self._unconfirmed.values())

    def expire(self, now: float) -> None:
        """Fail reads that have timed out."""
        waits = self._index_waits
        self._index_waits = [wait for wait in waits if wait[1] > now]
        for _, deadline, done in waits:
            if deadline <= now:
                done(errors.TIMEOUT_WAIT_APPLIED_INDEX)
        while self._unapplied and self._unapplied[0][2] <= now:
            self._unapplied.popleft()[1](errors.TIMEOUT)
        expired = [key for key, (_, at) in self._unconfirmed.items() if at <= now]
        self.failed += len(expired)
        for key in expired:
            for done in self._unconfirmed.pop(key)[0]:
                done(errors.TIMEOUT)

    def fail_all(self, error: ApiError) -> None:
        """Fail all reads."""
        waiting = [*self.queue, *(done for _, done, _ in self._unapplied)]
        waiting += [done for _, _, done in self._index_waits]
        for batch, _ in self._unconfirmed.values():
            waiting += batch
        self.queue, self._unconfirmed, self._index_waits = [], {}, []
        self._unapplied.clear()
        for done in waiting:
            done(error)
