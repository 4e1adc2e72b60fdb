"""Lets lagging watchers gain on the writes, however fast those arrive.

The scheduler's share of a saturated loop is not enough: each chunk of history needs
several iterations, and each of those can apply thousands of writes. So every applied
revision adds to the sweep's budget, and further entries wait while it is unspent.

Invariants:

1. Entries wait only for the server's own work, never for a client: a watcher whose
   stream is full does not count.
2. They wait for at most one heartbeat interval at a time, even if the disk is slow.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore.replica.shared_state import ReplicaView

GAIN = 3
"""Revisions that the sweep advances for each one that is applied."""
SLACK_REVISIONS = 256
"""A smaller budget holds no entry up, so that a light load keeps its latency."""
BUDGET_REVISIONS_MAX = 10_000


class WatchBudget:
    """Runs the watch hub's steps, and tells the applier when to wait for them."""

    def __init__(self, replica: ReplicaView) -> None:
        self._replica = replica
        self._watchers = replica.hub.watchers
        self._task = replica.make_chore(self._step, is_patient=True)
        self.start: Callable[[], None] = self._task.start
        """Queues the hub's steps."""
        self._charged_revision = 0
        """Writes up to here are in the budget; 0 while no watcher lags."""
        self._due_revision = 0
        """The budget is spent once the oldest lagging watcher has reached this."""
        self._deadline: float | None = None
        """The end of the current wait, until entries are applied again."""

    def must_wait(self, *, is_compaction: bool) -> bool:
        """Return whether the next entries must wait. If so, a pump follows."""
        if not self._watchers.has_lagging:
            self._charged_revision = 0
            self._due_revision = 0
        elif self._watchers.behind:
            self._charge(is_compaction)
        if self._is_waiting():
            return True
        self._deadline = None
        self._task.is_patient = True
        return False

    def _charge(self, is_compaction: bool) -> None:
        """Add the latest writes to the budget, and start a wait if that is large."""
        replica = self._replica
        oldest = self._watchers.behind.oldest()
        head = replica.store.revision
        if self._deadline is not None:
            return
        writes = head - (self._charged_revision or head)
        self._charged_revision = head
        unspent = max(self._due_revision - oldest, 0)
        budget = min(unspent + GAIN * writes, BUDGET_REVISIONS_MAX)
        if is_compaction:
            # It would cancel watchers that are only a burst behind.
            budget = BUDGET_REVISIONS_MAX
        self._due_revision = oldest + budget
        if budget > SLACK_REVISIONS:
            wait_s = replica.settings.heartbeat_s
            self._deadline = replica.clock.now() + wait_s
            self._task.is_patient = False
            replica.shell.schedule(replica.shell.request_pump, wait_s)

    def _is_waiting(self) -> bool:
        behind = self._watchers.behind
        return (
            self._deadline is not None
            and bool(behind)
            and behind.oldest() < self._due_revision
            and self._replica.clock.now() < self._deadline
        )

    def _step(self) -> bool:
        has_more = self._replica.hub.step()
        if self._deadline is not None and not self._is_waiting():
            self._replica.shell.request_pump()
        return has_more
