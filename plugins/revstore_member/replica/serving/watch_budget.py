"""Lets lagging watchers gain on the writes, however fast those arrive.

The scheduler's share of a saturated loop is not enough: each chunk of history needs
several iterations, and each of those can apply thousands of writes. So every applied
revision adds to the sweep's budget, and further entries wait while it is unspent.

Invariants:

1. Entries wait only for the server's own work, never for a client: a watcher whose
   stream is full does not count.
2. The entries that are committed when a wait begins share one allowance of time, which
   depends on their number and size. A light load thus waits for a millisecond or so,
   and no entry for more than two allowances, even if the disk is slow.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from revstore.types import Entry
from revstore_member.replica.mode import Mode
from revstore_member.replica.scheduler import MakeChore, Scheduler
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.mvcc.store import Store
from revstore_member.state.watch.hub import WatchHub

GAIN = 3
"""Revisions that the sweep advances for each one that is applied."""
SLACK_REVISIONS = 256
"""A smaller budget holds no entry up, so that a light load keeps its latency."""
BUDGET_REVISIONS_MAX = 10_000
ALLOWANCE_PER_ENTRY_S = 0.001
ALLOWANCE_PER_BYTE_S = 0.25e-6
ALLOWANCE_TIMEOUTS_MAX = 0.25
"""The largest allowance, in election timeouts."""
BACKLOG_ENTRIES_MAX = 2000
"""More entries do not wait. A follower cannot slow the writes down, and must not fall
behind for good."""
BATCH_BYTES = 256 << 10
"""While a watcher lags, it gets a turn after this many bytes of entries."""


class WatchBudget:
    """Runs the watch hub's steps, and tells the applier when to wait for them."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        mode: Mode,
        shell: Shell,
        scheduler: Scheduler,
        make_chore: MakeChore,
        store: Store,
        hub: WatchHub,
    ) -> None:
        self._settings = settings
        self._shell = shell
        self._clock = shell.clock
        self._store = store
        self._hub = hub
        self._watchers = hub.watchers
        self._offload = scheduler.offload if mode.uses_steps else None
        self._task = make_chore(self._step, is_patient=True)
        self.start: Callable[[], None] = self._task.start
        """Queues the hub's steps."""
        self._charged_revision = 0
        """Writes up to here are in the budget; 0 while no watcher lags."""
        self._due_revision = 0
        """The budget is spent once the oldest lagging watcher has reached this."""
        self._budget = 0
        """The revisions that were due at the last charge."""
        self._admitted_bytes = 0
        """The size of the entries since the last wait."""
        self._deadline: float | None = None
        """The latest end of the current wait, or None if entries do not wait."""
        self._allowance_s = 0.0
        self._allowance_index = 0
        """The last entry that shares ``_allowance_s``."""

    def admit(self, entries: Sequence[Entry], *, is_compaction: bool) -> int:
        """Return how many entries may be applied now. If none, a pump follows."""
        if self._watchers.behind and self._deadline is None:
            self._charge(is_compaction)
            if self._budget > SLACK_REVISIONS or self._admitted_bytes >= BATCH_BYTES:
                self._begin_wait(entries, is_compaction)
        if self._deadline is not None:
            may_wait = len(entries) <= BACKLOG_ENTRIES_MAX
            if may_wait and self._must_go_on_waiting(self._deadline):
                return 0
            self._allowance_s = self._deadline - self._clock.now()
            self._deadline = None
            self._task.is_patient = True
        if self._watchers.has_lagging:
            return self._take_small_batch(entries)
        self._charged_revision = 0
        self._budget = 0
        return len(entries)

    def _charge(self, is_compaction: bool) -> None:
        """Add the latest writes to the budget."""
        oldest = self._watchers.behind.oldest()
        head = self._store.revision
        writes = head - (self._charged_revision or head)
        self._charged_revision = head
        # An older watcher may have arrived, whose history is not owed to these writes.
        unspent = min(max(self._due_revision - oldest, 0), self._budget)
        self._budget = min(unspent + GAIN * writes, BUDGET_REVISIONS_MAX)
        if is_compaction:
            # It would cancel watchers that are only a burst behind.
            self._budget = BUDGET_REVISIONS_MAX
        self._due_revision = oldest + self._budget

    def _begin_wait(self, entries: Sequence[Entry], is_compaction: bool) -> None:
        limit_s = ALLOWANCE_TIMEOUTS_MAX * self._settings.election_timeout_s
        if entries[0].index > self._allowance_index:
            self._allowance_s = min(_allowance_s(entries), limit_s)
            self._allowance_index = entries[-1].index
        if is_compaction:
            self._allowance_s = limit_s
        self._admitted_bytes = 0
        if self._allowance_s > 0:
            self._deadline = self._clock.now() + self._allowance_s
            self._task.is_patient = False
            # The sweep may be in a slow read by then.
            self._shell.schedule(self._shell.request_pump, self._allowance_s)

    def _must_go_on_waiting(self, deadline: float) -> bool:
        behind = self._watchers.behind
        return (
            bool(behind)
            and behind.oldest() < self._due_revision
            and self._clock.now() < deadline
        )

    def _take_small_batch(self, entries: Sequence[Entry]) -> int:
        """A socket is refilled only between batches, so one must be smaller than it."""
        count = 0
        size = 0
        for entry in entries:
            count += 1
            size += len(entry.data)
            if size >= BATCH_BYTES or count == BACKLOG_ENTRIES_MAX:
                break
        self._admitted_bytes += size
        return count

    def _step(self) -> bool:
        has_more = self._hub.step(self._offload)
        if self._deadline is not None and not self._must_go_on_waiting(self._deadline):
            self._shell.request_pump()
        return has_more


def _allowance_s(entries: Sequence[Entry]) -> float:
    size = sum(len(entry.data) for entry in entries)
    return len(entries) * ALLOWANCE_PER_ENTRY_S + size * ALLOWANCE_PER_BYTE_S
