"""Batching: decides when to pump the replica and how long to hold proposals.

A WAL sync costs as much CPU time as several requests, mostly in context switches, so
proposals share syncs:

- While a batch is being synced, ``Proposer`` queues the next one, unless a single member
  has a light load.
- After that, ``BatchDelay`` delays the next batch while proposals keep arriving.
- A lone request is not delayed. ``LogAppender`` may sync it on the loop itself, and
  ``BusyWait`` keeps the loop awake for a client that sends its next request at once.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore_member.replica.mode import Mode
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.busy_wait import BusyWait
from revstore_member.replica.serving.proposals import FULL_BATCH
from revstore_member.replica.shell_interface import Shell

QUIET_ITERATIONS = 4
"""Stop waiting after this many loop iterations without a new proposal."""
DELAY_MAX_S = 0.004
FAST_WRITE_S = 0.003
"""Patient tasks wait this long for a write. On a slow disk, one is always in progress."""

SLEEP_S = 0.001
"""Sleep interval when calls arrive one at a time (``calls_arrive_singly``)."""
SLEEP_TOTAL_MAX_S = 0.03
"""Maximum total sleep time per batch."""
SLEEP_PROPOSALS_MIN = 16
"""Minimum number of pending proposals for which sleeping pays off."""
SMALL_BATCHES_MAX = 8
"""Sleeping is disabled after this many consecutive batches below that minimum."""
RETRY_BATCHES = 256
"""Number of batches for which sleeping stays disabled."""
FULL_BATCH_WITH_PEERS = 256
"""In a multi-member cluster, stop sleeping once this many proposals are queued."""


class BatchDelay:
    """Adaptive delay before proposing a batch. Sans-I/O: callers pass in the time.

    A delay of 0 means one loop iteration; None means the batch is ready.
    """

    def __init__(self, mode: Mode) -> None:
        self._calls_arrive_singly = mode.calls_arrive_singly
        """Each call then passes through another thread, which spinning would slow down,
        so with enough clients we sleep instead."""
        self._last_batch = 0
        self._uses_sleep = False
        self._last_queued = self._quiet_iterations_left = 0
        self._deadline = 0.0
        self._small_batches = 0
        self._disabled_batches = 0
        self._last_sleep_batch = 0
        """Size of the last batch that was delayed by sleeping."""
        self._expected_requests = 0
        self._full_batch = FULL_BATCH

    def expects_more(self, pending: int) -> bool:
        """Return whether more proposals are likely to follow the first."""
        if self._calls_arrive_singly and pending >= SLEEP_PROPOSALS_MIN:
            return True
        return self._last_batch > 1

    def begin(
        self, now: float, queued: int, pending: int, *, is_only_member: bool
    ) -> float | None:
        """Return the initial delay for a batch, which must not be empty."""
        self._last_queued = 0
        self._quiet_iterations_left = QUIET_ITERATIONS
        self._uses_sleep = self._calls_arrive_singly and self._should_sleep(
            pending, is_only_member
        )
        self._deadline = now + (SLEEP_TOTAL_MAX_S if self._uses_sleep else DELAY_MAX_S)
        return self.next(now, queued)

    def _should_sleep(self, pending: int, is_only_member: bool) -> bool:
        self._full_batch = FULL_BATCH if is_only_member else FULL_BATCH_WITH_PEERS
        # A client may need longer than one sleep to send its next request. Each batch
        # also costs the other members CPU time, so wait until half of the clients have
        # sent a request.
        clients = max(pending, self._last_sleep_batch)
        self._expected_requests = (
            0 if is_only_member or clients < SLEEP_PROPOSALS_MIN else clients // 2
        )
        if self._disabled_batches and pending < SLEEP_PROPOSALS_MIN:
            self._disabled_batches -= 1
            return False
        return True

    def next(self, now: float, queued: int) -> float | None:
        """Return the next delay once the previous one has elapsed."""
        has_grown = queued > self._last_queued
        self._last_queued = queued
        if self._uses_sleep:
            keep_waiting = (
                has_grown or queued < self._expected_requests
            ) and queued < self._full_batch
        else:
            self._quiet_iterations_left = (
                QUIET_ITERATIONS if has_grown else self._quiet_iterations_left - 1
            )
            keep_waiting = queued > 0 and self._quiet_iterations_left > 0
        if keep_waiting and now < self._deadline:
            return SLEEP_S if self._uses_sleep else 0.0
        self._last_batch = queued
        if self._uses_sleep:
            self._record_sleep(queued)
        return None

    def _record_sleep(self, batch: int) -> None:
        self._last_sleep_batch = batch
        self._small_batches = (
            0 if batch >= SLEEP_PROPOSALS_MIN else self._small_batches + 1
        )
        if self._small_batches == SMALL_BATCHES_MAX:
            self._small_batches = 0
            self._disabled_batches = RETRY_BATCHES


class Pump:
    """Pumps a replica for a shell with an event loop."""

    def __init__(self, shell: Shell, mode: Mode) -> None:
        self.replica: Replica
        self._give_way: Callable[[], None] = lambda: None
        self.delay = BatchDelay(mode)
        self._shell = shell
        self._clock = shell.clock
        self._scheduled = False
        self._pumped_at = 0.0
        self._sleeping = False
        """True while sleeping to fill a batch. All other work continues."""
        self._busy_wait = BusyWait(shell)

    def attach(self, replica: Replica) -> None:
        """Set the replica, before the loop serves the first request."""
        self.replica = replica
        self._give_way = replica.scheduler.give_way
        replica.scheduler.wait_for_writes(self._has_fast_writes)

    def _has_fast_writes(self) -> bool:
        is_recent = self._clock.now() - self._pumped_at < FAST_WRITE_S
        return is_recent and self.replica.pending_proposals > 0

    def request(self) -> None:
        """Pump on the next loop iteration; see ``Shell.request_pump``."""
        if self._scheduled:
            return
        self._scheduled = True
        self._give_way()
        self._shell.schedule(self._on_request)
        self._busy_wait.on_request()

    def _on_request(self) -> None:
        if self.delay.expects_more(self.replica.pending_proposals):
            self._begin()
        else:
            self._run()

    def on_log_synced(self) -> None:
        """Start the next batch after a sync. Called on the loop."""
        if not self._scheduled:
            self._scheduled = True
            self._begin()

    def _begin(self) -> None:
        replica = self.replica
        queued = replica.queued_proposals
        if self._sleeping or not queued:
            self._run()
            return
        self._wait(
            self.delay.begin(
                self._clock.now(),
                queued,
                replica.pending_proposals,
                is_only_member=replica.member_summary.is_only_member,
            )
        )

    def _check_queue(self) -> None:
        self._wait(self.delay.next(self._clock.now(), self.replica.queued_proposals))

    def _wait(self, delay_s: float | None) -> None:
        if delay_s is None:
            self._sleeping = False
            self._run()
            return
        if delay_s and not self._sleeping:
            self._sleeping = True
            self._scheduled = False
        self._give_way()
        self._shell.schedule(self._check_queue, delay_s)

    def _run(self) -> None:
        replica = self.replica
        # Reset the flag first: later requests need another iteration.
        self._scheduled = False
        self._pumped_at = self._clock.now()
        # Send the responses before the background work.
        replica.pump(background=False, propose=not self._sleeping)
        self._give_way()  # The transport writes most responses in the next iteration.
        if replica.progress.has_background_work:
            self._shell.schedule(replica.run_background_work)
            if replica.log_appender.synced_on_loop:
                self._busy_wait.on_response()
