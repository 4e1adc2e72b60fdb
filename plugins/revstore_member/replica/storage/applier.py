"""Applies committed entries in log order.

Invariants:

1. An entry's result is returned only after the whole entry is in the store.
2. With ``Mode.uses_steps``, a long request is applied in steps. Meanwhile, later
   entries wait, reads return the previous revision, and peer messages are processed.
3. Later entries do not wait for deferred results or for range tombstones, except as
   required by ``_must_wait``. They wait briefly for lagging watchers (``watch_budget``).
4. Small requests are applied together: a group, or a run of consecutive entries.
5. After an internal error, no more entries are applied.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from operator import countOf
from typing import Any

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.common.histogram import Durations
from revstore.common.native import perf_counter
from revstore.errors import ApiError
from revstore.proto.rpc_pb2 import AlarmRequest
from revstore.types import ApplyResult, Entry, EntryType
from revstore_member.replica.cluster.membership import Membership
from revstore_member.replica.components import Events
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.mode import Mode
from revstore_member.replica.scheduler import MakeChore
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.serving.pending import Proposal, ProposalGroup, Proposals
from revstore_member.replica.serving.slow_requests import log_slow_apply
from revstore_member.replica.serving.watch_budget import WatchBudget
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.storage.flush_priority import FlushPriority
from revstore_member.state.apply.deferred_responses import Applied, DeferredResult
from revstore_member.state.apply.dispatch import (
    NOTHING,
    InProgress,
    LoggedRequest,
    Outcome,
    StateMachine,
    decode_entry,
)
from revstore_member.state.apply.entries import FIELD_TAGS, maybe_decode_run
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store
from revstore_member.state.plans import STEP_OPS, TxnPlan, is_small, keys_to_fetch
from revstore_member.state.requests import Tag
from revstore_member.state.watch.hub import WatchHub

LOG = logs.get(__name__)

BATCH_MAX = 2_000
"""Maximum number of entries to apply per loop iteration."""
BATCH_S = 0.05
"""No entry is added after this long: on a cold disk, each may wait for its keys."""
AHEAD_ENTRIES = 64
"""The keys of this many entries are fetched together."""
AHEAD_BYTES = 1 << 20
"""The size limit of those entries, which are all in memory in decoded form."""
AHEAD_KEYS = 64
"""No entry is added after this many keys: even a short entry can replace large rows."""
DEFERRED_MAX = 64
"""Each result that is still being read may hold a view of the backend."""
CALLBACK_FAILED = "unhandled exception in a completion callback"
_COMPACTION = FIELD_TAGS[Tag.COMPACTION]


class _PartialEntry(msgspec.Struct):
    """A partially applied entry."""

    work: InProgress
    entry: Entry
    proposal: Proposal | None
    started_at: float


class _Run(msgspec.Struct):
    """The small requests of consecutive entries, of one kind and of one user."""

    tag: int
    info: AuthInfo | None
    requests: list[Any]
    proposals: list[Proposal | None]
    """None for a request whose client does not wait at this member."""


class Applier:
    """Queues committed entries and applies them."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        shell: Shell,
        make_chore: MakeChore,
        store: Store,
        hub: WatchHub,
        lessor: Lessor,
        machine: StateMachine,
        events: Events,
        lifecycle: Lifecycle,
        view: ConsensusView,
        progress: ApplyProgress,
        pending: Proposals,
        membership: Membership,
        long_reads: LongReads,
        watches: WatchBudget,
        flush_priority: FlushPriority,
        fail: Callable[[Exception], None],
    ) -> None:
        self._settings = settings
        self._mode = mode
        self._shell = shell
        self._clock = shell.clock
        self._store = store
        self._hub = hub
        self._lessor = lessor
        self._machine = machine
        self._events = events
        self._lifecycle = lifecycle
        self._view = view
        self._progress = progress
        self._pending = pending
        self._membership = membership
        self._long_reads = long_reads
        self._watches = watches
        self._flush_priority = flush_priority
        self._fail_member = fail
        self.entries: deque[Entry] = deque()
        self._decoded: dict[int, LoggedRequest] = {}
        """Upcoming entries that were not proposed here, by index."""
        self._fetched_early = 0
        """The index of the last entry in ``fetch_early``."""
        self.deferred: dict[Proposal, None] = {}
        """Applied proposals whose result is still being read."""
        self._incremental = mode.uses_steps
        if self._incremental:
            store.pace.use_clock(shell.clock.now)
        self._expansion_overdue = False
        """True if a slow entry has held up range tombstone expansion."""
        self._expansion = make_chore(self._expand)
        self._continuation = make_chore(self._resume)
        self._retry = make_chore(shell.request_pump)
        self._partial: _PartialEntry | None = None
        self.durations: dict[int, Durations] = defaultdict(Durations)
        """By ``Tag``."""
        self._tag = 0
        """That of the entry in ``_apply``, or 0 if it is no request."""
        self.slow = 0
        """Number of entries that took longer than ``slow_apply_s`` to apply."""
        self._slow_s = settings.slow_apply_s

    @property
    def is_mid_entry(self) -> bool:
        """True while a long request is partly applied."""
        return self._partial is not None

    def __bool__(self) -> bool:
        """Return whether there are committed entries to apply."""
        return bool(self.entries) or self._partial is not None

    def run(self) -> None:
        """Apply a bounded number of entries, then notify the watchers; see ``Mode``."""
        if self._partial is not None:
            return
        count_max = self._batch_limit()
        if not count_max:
            return
        self._progress.apply_sequence += 1
        count = self._apply_batch(count_max)
        # After a failure, ``apply_sequence`` stays odd: half a transaction may be
        # applied.
        if self._lifecycle.stopped:
            return
        self._progress.apply_sequence += 1
        if count:
            self._progress.has_background_work = True
            if not self._mode.responds_before_events:
                self._hub.notify(self._store.drain_events())
        # The end of a partial entry or of a flush pumps by itself.
        if (
            self.entries
            and self._partial is None
            and not self._store.flushes.overloaded()
        ):
            self._schedule_next_batch()

    def begin_background_work(self) -> None:
        """Notify the watchers, if the mode has put that off until after the responses."""
        self._progress.has_background_work = False
        if self._mode.responds_before_events:
            self._hub.notify(self._store.drain_events())

    def on_installed(self, index: int) -> None:
        """Record that a snapshot has replaced the state up to ``index``."""
        self._progress.applied = index

    def fetch_early(self, entry: Entry) -> None:
        """Read the rows that an uncommitted entry will need, while the log syncs it."""
        if not self._incremental or self:
            return
        requests = self._pending.peek(entry.index)
        if not requests and (run := maybe_decode_run([entry], AHEAD_KEYS, AHEAD_BYTES)):
            requests = run.requests
        self._store.layers.prefetch(keys_to_fetch(requests))
        self._fetched_early = entry.index

    def _batch_limit(self) -> int:
        """Return how many entries to apply; a flush or lagging watchers may go first."""
        entries = self.entries
        if not self._incremental or not entries:
            return BATCH_MAX
        if self._flush_priority.must_wait():
            return 0
        is_compaction = entries[0].data.startswith(_COMPACTION)
        return min(self._watches.admit(entries, is_compaction=is_compaction), BATCH_MAX)

    def _apply_batch(self, count_max: int) -> int:
        """Apply entries until one has to wait; return how many were begun."""
        flushes = self._store.flushes
        entries = self.entries
        count = 0
        # Several entries are looked at again, since that also decodes them for a run.
        fetched_until = self._fetched_early if len(entries) == 1 else 0
        may_continue = True
        now = self._clock.now
        ends_at = now() + BATCH_S
        while may_continue and entries and count < count_max:
            # An overloaded store needs a flush first, or its overlay would grow unbounded.
            if flushes.overloaded():
                break
            if self._incremental and self._must_wait(entries[0]):
                break
            if count and self._incremental and now() >= ends_at:
                break
            # Watchers get the earlier events first, with their previous rows.
            if count and self._incremental and entries[0].data.startswith(_COMPACTION):
                break
            started_at = perf_counter()
            group = None
            run = self._maybe_decode_run()
            if run is None:
                if entries[0].index > fetched_until:
                    fetched_until = self._look_ahead()
                group = self._pending.pop_group(entries)
                if group is None and len(entries) > 1:
                    run = self._maybe_take_run(fetched_until)
            if group is not None:
                count += len(group.requests)
                may_continue = self._apply_group(group, started_at)
            elif run is not None:
                count += len(run.requests)
                may_continue = self._apply_run(run, started_at)
            else:
                count += 1
                may_continue = self._apply(entries.popleft(), started_at)
        return count

    def _schedule_next_batch(self) -> None:
        if self._incremental and self._must_wait(self.entries[0]):
            # Pumping at once would take the loop from the work that we wait for.
            self._retry.start()
        else:
            self._shell.request_pump()

    def _must_wait(self, entry: Entry) -> bool:
        """Return whether deferred work from earlier entries must finish first."""
        expanding = self._store.expanding
        self._expansion_overdue &= expanding
        if self._expansion_overdue or len(self.deferred) >= DEFERRED_MAX:
            return True
        # Watchers may still need the rows that the deletions have replaced.
        is_compaction = entry.data.startswith(_COMPACTION)
        return is_compaction and (expanding or self._hub.delivering)

    def _look_ahead(self) -> int:
        """Decode the next entries and fetch their keys; return the last one's index."""
        keys: list[bytes] = []
        entries = self.entries
        position = 0
        count = 0
        size = 0
        while position < len(entries):
            entry = entries[position]
            requests = self._pending.peek(entry.index) or self._decode_ahead(entry)
            keys += keys_to_fetch(requests)
            count += len(requests)
            # A group's first entry stands for all of them, which are skipped.
            size += len(requests) * len(entry.data)
            position += len(requests) or 1
            if count >= AHEAD_ENTRIES or size >= AHEAD_BYTES or len(keys) >= AHEAD_KEYS:
                break
        self._store.layers.prefetch(keys)
        return entries[0].index + position - 1

    def _decode_ahead(self, entry: Entry) -> Sequence[Any]:
        """Return an entry's request, if it has one, and keep it until it is applied."""
        if not entry.data or entry.type is not EntryType.NORMAL:
            return ()
        logged = self._decoded.get(entry.index) or decode_entry(entry.data)
        self._decoded[entry.index] = logged
        return (logged.request,)

    def _maybe_decode_run(self) -> _Run | None:
        """Let the kernel decode the next entries together, and fetch their keys."""
        # Such a run would pass over the proposals and requests that are kept by index.
        if self._decoded or self._pending.has_indexed:
            return None
        run = maybe_decode_run(self.entries, AHEAD_KEYS, AHEAD_BYTES)
        if run is None:
            return None
        self._store.layers.prefetch(keys_to_fetch(run.requests))
        proposals = list(map(self._pending.pop_forwarded, run.request_ids))
        info = AuthInfo(run.username, run.auth_revision) if run.username else None
        return _Run(run.tag, info, run.requests, proposals)

    def _apply_group(self, group: ProposalGroup, started_at: float) -> bool:
        """Apply a group's entries, then report their results; False after a fault."""
        results = self._apply_all(group.tag, group.requests, group.info, started_at)
        try:
            group.replies.finish(results)
        except Exception:
            LOG.exception(CALLBACK_FAILED, tag=group.tag)
        self._log_if_slow(group, self._progress.applied, started_at)
        return not self._lifecycle.stopped

    def _find_run(self, last_index: int) -> list[Proposal | LoggedRequest]:
        """Return the next requests that are small, of one kind and of one user."""
        run: list[Proposal | LoggedRequest] = []
        ops = 0
        for entry in self.entries:
            item = self._decoded.get(entry.index) or self._pending.find(entry)
            if item is None or entry.index > last_index:
                break
            if run and (item.tag != run[0].tag or item.info != run[0].info):
                break
            request = item.request
            ops += request.width if type(request) is TxnPlan else 1
            if ops > STEP_OPS or not is_small(request):
                break
            run.append(item)
        return run

    def _maybe_take_run(self, last_index: int) -> _Run | None:
        """Take the requests that ``_find_run`` finds out of their tables."""
        run = self._find_run(last_index)
        if not run:
            return None
        pending = self._pending
        proposals: list[Proposal | None] = []
        for item, entry in zip(run, self.entries, strict=False):
            if isinstance(item, Proposal):
                proposals.append(pending.pop(entry.index, entry.term))
            else:
                del self._decoded[entry.index]
                proposals.append(pending.pop_forwarded(item.request_id))
        requests = [item.request for item in run]
        return _Run(run[0].tag, run[0].info, requests, proposals)

    def _apply_run(self, run: _Run, started_at: float) -> bool:
        """Like ``_apply_group``, for requests that arrived separately or in the log."""
        results = self._apply_all(run.tag, run.requests, run.info, started_at)
        for proposal, result in zip(run.proposals, results, strict=True):
            if proposal is not None:
                _complete(proposal, result)
        self._log_if_slow(run.proposals[-1], self._progress.applied, started_at)
        return not self._lifecycle.stopped

    def _apply_all(
        self,
        tag: int,
        requests: Sequence[Any],
        info: AuthInfo | None,
        started_at: float,
    ) -> list[ApplyResult | ApiError]:
        """Apply the next entries, which hold these small requests, in one step."""
        results: list[ApplyResult | ApiError] = []
        try:
            try:
                self._machine.apply_all(tag, requests, info, results)
            finally:
                # Even after a fault, the entries before it have taken effect.
                if applied := [self.entries.popleft() for _ in results]:
                    self._set_applied(applied[-1])
        except Exception as exc:
            self._fail_member(exc)
            results += [self._lifecycle.stop_error()] * (len(requests) - len(results))
        successes = countOf(map(type, results), ApplyResult)
        self.durations[tag].share(perf_counter() - started_at, len(results), successes)
        return results

    def _apply(self, entry: Entry, started_at: float) -> bool:
        """Apply an entry; return False if later entries have to wait."""
        proposal = self._pending.pop(entry.index, entry.term)
        outcome: Outcome = NOTHING
        request: object = None
        self._tag = 0
        try:
            if entry.type is not EntryType.NORMAL:
                self._membership.apply(entry)
            elif proposal is not None:
                request = proposal.request
                self._tag = proposal.tag
                outcome = self._machine.begin(
                    proposal.tag, proposal.request, proposal.info
                )
            elif entry.data:
                # The entry came from another member, predates a restart, or was
                # forwarded by this member.
                logged = self._decoded.pop(entry.index, None) or decode_entry(
                    entry.data
                )
                outcome = self._machine.begin(logged.tag, logged.request, logged.info)
                request = logged.request
                self._tag = logged.tag
                proposal = self._pending.pop_forwarded(logged.request_id)
            else:
                self._on_new_term(entry)
            if not self._incremental:
                outcome = self._machine.finish(outcome)
            elif isinstance(outcome, InProgress):
                self._partial = _PartialEntry(outcome, entry, proposal, started_at)
                self._continuation.start()
                return False
        except Exception as exc:
            self._fail(exc, proposal)
            return False
        self._finish(entry, proposal, outcome, started_at)
        if type(request) is AlarmRequest:
            self._events.alarm_applied.notify(request)
        return True

    def _on_new_term(self, entry: Entry) -> None:
        """Start expiring leases if this member leads the new term."""
        if self._view.is_leader and entry.term == self._view.term:
            self._lessor.promote(self._settings.election_timeout_s)

    def _resume(self) -> bool:
        """Run one step of the partially applied entry; return whether more follow."""
        partial = self._partial
        if partial is None:
            return False
        try:
            outcome = self._machine.resume(partial.work)
        except Exception as exc:
            self._partial = None
            self._fail(exc, partial.proposal)
            return False
        if isinstance(outcome, InProgress):
            return True
        self._partial = None
        self._finish(partial.entry, partial.proposal, outcome, partial.started_at)
        self._publish()
        return False

    def _publish(self) -> None:
        """Notify watchers and resume any work that a long request held up."""
        self._progress.has_background_work = True
        self._hub.notify(self._store.drain_events())
        self._shell.request_pump()

    def _finish(
        self,
        entry: Entry,
        proposal: Proposal | None,
        outcome: Applied | ApiError,
        started_at: float,
    ) -> None:
        self._set_applied(entry)
        durations = self.durations[self._tag]
        times = (
            durations.failed if isinstance(outcome, ApiError) else durations.succeeded
        )
        times.observe(perf_counter() - started_at)
        if isinstance(outcome, DeferredResult):
            self._read_result(proposal, outcome)
        elif proposal is not None:
            _complete(proposal, outcome)
        self._log_if_slow(proposal, entry.index, started_at)
        if self._store.expanding:
            self._expansion.start()

    def _set_applied(self, entry: Entry) -> None:
        """Call this before the entry's result is returned."""
        self._store.set_applied(entry.index, entry.term)
        self._progress.applied = entry.index
        self._events.entries_applied.notify()

    def _read_result(self, proposal: Proposal | None, result: DeferredResult) -> None:
        if proposal is None:
            result.steps.close()
            return

        def done(outcome: ApplyResult | ApiError) -> None:
            del self.deferred[proposal]
            # The write has taken effect, so the client must not be told to retry it.
            failed = isinstance(outcome, ApiError)
            _complete(proposal, errors.TIMEOUT if failed else outcome)

        self.deferred[proposal] = None
        self._long_reads.run(result.steps, done, lambda: proposal not in self.deferred)

    def _expand(self) -> bool:
        """Run one step of range tombstone expansion; return whether more follow."""
        store = self._store
        # ``_finish`` restarts us once the partial entry completes.
        if self._partial is not None:
            self._expansion_overdue = True
            return False
        previous_revision = store.history_revision
        store.expand_step()
        if store.history_revision != previous_revision:
            self._publish()
        return store.expanding

    def fail_deferred(self, error: ApiError) -> None:
        """Abandon deferred results; ``error`` must indicate an unknown outcome."""
        deferred, self.deferred = self.deferred, {}
        for proposal in deferred:
            _complete(proposal, error)
        # After a failure, a partly applied entry is neither continued nor undone.
        if self._partial is not None and self._partial.proposal is not None:
            _complete(self._partial.proposal, error)

    def _log_if_slow(
        self, proposal: Proposal | ProposalGroup | None, index: int, started_at: float
    ) -> None:
        duration_s = perf_counter() - started_at
        if duration_s > self._slow_s:
            self.slow += 1
            log_slow_apply(proposal, index, duration_s, self._slow_s)

    def _fail(self, exc: Exception, proposal: Proposal | None) -> None:
        self._fail_member(exc)
        if proposal is not None:
            _complete(proposal, self._lifecycle.stop_error())

    def drop(self, error: ApiError) -> None:
        """Drop all unapplied entries.

        They either remain in the log or are superseded by a snapshot.

        Raises: StorageError.
        """
        self.entries.clear()
        self._decoded.clear()
        # A snapshot may end in the middle of a group.
        self._pending.split_groups()
        partial, self._partial = self._partial, None
        if partial is not None:
            self._machine.abandon(partial.work)
            if partial.proposal is not None:
                _complete(partial.proposal, error)


def _complete(proposal: Proposal, outcome: ApplyResult | ApiError) -> None:
    """Invoke the proposal's callback, logging any exception it raises."""
    try:
        proposal.done(outcome)
    except Exception:
        LOG.exception(CALLBACK_FAILED, tag=proposal.tag)
