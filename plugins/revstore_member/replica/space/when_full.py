"""``--when-full=compact``: discards the oldest history instead of refusing writes.

Backends differ in size, so each member watches its own room, and works in *rounds*. A
round first frees what earlier compactions have left, then follows ``discard_plan``, and
repeats that until the room suffices. Meanwhile, writes that do not fit wait.

Invariants:

1. A compaction discards history on every member, so it needs the setting on all of them.
   Each publishes its own in the member list, which is still there while it is down.
2. A round decides only when no compaction is partly freed. Otherwise it would count
   deleted rows as live ones, and discard too much, or give up.
3. Only an ordinary compaction is logged, so members apply the same whatever they decide.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from weakref import WeakSet

from revstore import errors
from revstore.common import logs
from revstore.errors import ApiError
from revstore.interfaces.backend import Snapshot
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.replica.member_state import ConsensusView, Lifecycle
from revstore_member.replica.serving.proposals import Proposer
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.alarm import SpaceAlarm
from revstore_member.replica.space.consent import Consent
from revstore_member.replica.space.defragmentation import Defragmentation
from revstore_member.replica.space.discard_plan import (
    START_SHARE,
    Fullness,
    Plan,
    Verdict,
    find_revision,
    make_plan,
)
from revstore_member.replica.space.quota import Space
from revstore_member.replica.space.reserve import Reserve
from revstore_member.replica.space.waiting_writes import WaitingWrites, Write
from revstore_member.replica.storage.flusher import Flusher
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import OnFinished, Tag

LOG = logs.get(__name__)

POLL_S = 0.005
RETRY_S = 5.0
RELIEF_POLLS = 30
RELIEF_POLL_S = 0.1
"""A full disk gets this much time for ``relief`` to purge the log, before a refusal."""

Wait = Callable[[OnFinished], None]
"""Starts something, and calls back when it has finished."""
Round = Generator[Wait, ApiError | None, None]
"""Work that yields what it waits for, and gets the outcome back."""
Attempt = Generator[Wait, ApiError | None, ApiError | None]
"""A part of a round that can fail."""


class WhenFull:
    """Makes room for writes. A member with ``--when-full=refuse`` has none."""

    def __init__(
        self,
        *,
        shell: Shell,
        store: Store,
        space: Space,
        reserve: Reserve,
        alarm: SpaceAlarm,
        consent: Consent,
        waiting: WaitingWrites,
        lifecycle: Lifecycle,
        view: ConsensusView,
        proposer: Proposer,
        reads: Reads,
        flusher: Flusher,
        defragmentation: Defragmentation,
        is_stalled: Callable[[], bool],
    ) -> None:
        self._shell = shell
        self._store = store
        self._space = space
        self._reserve = reserve
        self._alarm = alarm
        self._consent = consent
        self._waiting = waiting
        self._lifecycle = lifecycle
        self._view = view
        self._proposer = proposer
        self._reads = reads
        self._flusher = flusher
        self._defragmentation = defragmentation
        self._is_stalled = is_stalled
        self._is_running = False
        self._has_given_up = False
        """True from a refusal until there is room again, or history to discard."""
        self._merged_revision: int | None = None
        self._merged_ratio: float | None = None
        """The counted size per byte of data, after the last merge."""
        self._retry_at = 0.0
        self._older_views: WeakSet[Snapshot] = WeakSet()
        """The slow read views that were open at the last compaction."""

    def is_making_room(self) -> bool:
        """Return whether a lack of room is about to end, and so needs no alarm."""
        return self._is_running and not self._has_given_up and not self._is_stalled()

    def discardable_bytes(self) -> int:
        """Return the part of the used space that makes way for writes."""
        return self._space.history_bytes() if self._consent.is_unanimous() else 0

    def wait(self, write: Write) -> None:
        """Retry a write once it fits, or refuse it if no room can be made."""
        self._waiting.add(write)
        self._start_if_due()

    def tick(self) -> None:
        self._waiting.release()
        self._start_if_due()
        # A stalled member would hold its peers' writes for as long as it stalls.
        if self.is_making_room() and self._is_full():
            self._waiting.hold_peers()

    def _is_full(self) -> bool:
        return not self._space.has_space(self._waiting.need)

    def _start_if_due(self) -> None:
        if not self._is_running and not self._lifecycle.installing and self._is_due():
            self._is_running = True
            self._shell.schedule(partial(self._advance, self._run_round(), None))

    def _is_due(self) -> bool:
        if not self._is_full():
            self._has_given_up = False
        elif self._waiting or not self._has_given_up:
            return True
        room = self._space.room().write_bytes
        gain_max = max(self._space.flushed_bytes, self._space.in_use_bytes)
        is_short = room < START_SHARE * (room + gain_max)
        if not is_short and not self._alarm.room_to_clear():
            return False
        return self._can_make_room()

    def _may_discard(self) -> bool:
        is_backing_off = self._shell.clock.now() < self._retry_at
        return not is_backing_off and not self._consent.find_objectors()

    def _make_plan(self) -> Plan:
        """Plan by the flushed state, since unflushed writes may turn out to be history."""
        space, store = self._space, self._store
        room = space.room()
        dead = 0.0
        if room.limit == "quota":
            room_bytes = room.write_bytes + store.flushes.unflushed_bytes()
            dead = self._estimate_dead_bytes()
            gain = (space.flushed_bytes - dead) * space.data.history_share
        else:
            # The log's room is left out, because no compaction adds to it.
            budget = self._reserve.budget
            room_bytes = budget.backend_room_bytes()
            freed_bytes = round(space.data.history_share * space.in_use_bytes)
            gain = budget.after_freeing(freed_bytes).backend_room_bytes() - room_bytes
        state = Fullness(
            room=room_bytes,
            gain=gain if store.revision > store.compact_revision else 0,
            dead=dead,
            used=space.flushed_bytes,
            need=max(self._waiting.need, self._alarm.room_to_clear()),
            defers_deletes=store.backend.capabilities.defers_deletes,
        )
        return make_plan(state)

    def _estimate_dead_bytes(self) -> float:
        """Return the size of the overwritten rows that await a merge."""
        if self._merged_ratio is None:
            return 0.0
        merged_bytes = self._merged_ratio * self._space.data.total_bytes
        return max(self._space.flushed_bytes - merged_bytes, 0.0)

    def _can_make_room(self) -> bool:
        can_help = self._make_plan().verdict in (Verdict.MERGE, Verdict.DISCARD)
        return can_help and self._may_discard()

    # ----- a round

    def _advance(self, work: Round, outcome: ApiError | None) -> None:
        """Run the round up to its next wait. It ends if the store is unavailable."""

        def resume(error: ApiError | None) -> None:
            self._shell.schedule(partial(self._advance, work, error))

        if self._lifecycle.stopped or self._lifecycle.installing:
            work.close()
        try:
            wait = work.send(outcome)
        except StopIteration:
            self._is_running = False
            self._waiting.release()
        else:
            wait(resume)

    def _pause(self, done: OnFinished, delay_s: float = POLL_S) -> None:
        self._shell.schedule(partial(done, None), delay_s)

    def _run_round(self) -> Round:
        store = self._store
        patience = RELIEF_POLLS
        while self._may_discard():
            compacted = store.compact_revision
            error = yield from self._free_compacted(compacted)
            if error is None and store.compact_revision != compacted:
                continue  # Invariant 2.
            self._waiting.release()
            plan = Plan(Verdict.REFUSE) if error else self._make_plan()
            if plan.verdict is Verdict.MERGE:
                self._merged_revision = None
            elif plan.verdict is Verdict.DISCARD:
                self._has_given_up = False
                yield from self._discard(plan.history_share)
                if store.compact_revision == compacted:
                    return  # The next tick tries again.
            elif error is None and not self._is_full():
                return
            elif plan.verdict is Verdict.KEEP and store.flushes.unflushed_bytes():
                continue  # The next flush shows whether those writes are history.
            elif patience and not self._has_given_up and self._limit() == "disk":
                patience -= 1
                self._close_older_views()
                yield partial(self._pause, delay_s=RELIEF_POLL_S)
            else:
                if error is not None:
                    self._back_off(error)
                break
        self._refuse()

    def _limit(self) -> str:
        return self._space.room().limit

    def _free_compacted(self, revision: int) -> Attempt:
        """Wait until the room reflects the compactions up to a revision."""
        store = self._store
        while store.compaction_pending() and store.removed_revision < revision:
            if self._flusher.is_held:
                break
            yield self._pause
        if error := (yield self._flusher.when_flushed):
            return error
        defers_deletes = store.backend.capabilities.defers_deletes
        must_merge = defers_deletes and self._merged_revision != revision
        # A running merge may have passed our rows, and a copy only borrows its space.
        if must_merge or self._limit() == "disk":
            while self._defragmentation.is_running:
                yield self._pause
        if must_merge:
            if error := (yield self._defragmentation.defragment):
                return error
            self._merged_revision = revision
        space = self._space
        space.measure()
        if must_merge:
            self._merged_ratio = space.flushed_bytes / max(space.data.total_bytes, 1)
        return None

    def _back_off(self, error: ApiError) -> None:
        """Discard nothing more for now, since that would free nothing either."""
        self._retry_at = self._shell.clock.now() + RETRY_S
        if not self._has_given_up and not self._lifecycle.stopped:
            LOG.warn("cannot free the compacted history", error=error.message)

    def _discard(self, history_share: float) -> Round:
        store = self._store
        compacted = store.compact_revision
        limit = self._limit()
        if limit == "disk" and self._close_older_views():
            return  # They have kept the last compaction from freeing anything.
        search = find_revision(store, history_share)
        try:
            while True:
                next(search)
                yield partial(self._pause, delay_s=0.0)
        except StopIteration as end:
            # The deletions at the compacted revision are left, and the next frees them.
            target: int = max(end.value, compacted + 1)
        # A member that lags may not know yet that a peer has withdrawn its consent.
        error = yield self._reads.read
        is_current = error is None and store.compact_revision == compacted
        if is_current and self._can_make_room():
            error = yield from self._compact(target, limit)
        if error is not None and not self._view.leader:
            self._waiting.fail_all(errors.NO_LEADER)
        elif error == errors.CORRUPT:
            self._waiting.fail_all(errors.CORRUPT)

    def _compact(self, target: int, limit: str) -> Attempt:
        store = self._store
        outcomes: list[ApplyResult | ApiError] = []
        term = self._view.term
        request = rpc_pb2.CompactionRequest(revision=target)
        self._proposer.propose_internal(Tag.COMPACTION, request, outcomes.append)
        # A new leader may have lost the request, whose timeout takes seconds.
        while not outcomes and self._view.term == term:
            yield self._pause
        self._older_views = WeakSet(self._flusher.slow_views)
        if outcomes and isinstance(outcomes[0], ApiError):
            return outcomes[0]
        if store.compact_revision >= target:
            LOG.info(
                "discarded the oldest history to make room",
                revision=target,
                current_revision=store.revision,
                limit=limit,
            )
        return None

    def _close_older_views(self) -> bool:
        """End the backups that keep the disk full. Engines do that only for a quota."""
        views = list(self._older_views)
        self._older_views.clear()
        for view in views:
            view.close()
            self._merged_revision = None
        return bool(views)

    def _refuse(self) -> None:
        """Fail the writes for which no room can be made, as ``refuse`` would."""
        self._has_given_up = self._is_full()
        while self._waiting and self._is_full() and not self._can_make_room():
            self._alarm.reject(self._waiting.pop().fail)
