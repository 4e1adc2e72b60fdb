"""Batching: decides when a loop pumps its replica, and how long proposals are delayed.

A sync of the log costs as much CPU time as a few requests, mostly for thread switches.
So proposals share syncs:

- While a batch is synced, ``Proposer`` queues the next one.
- After that, ``BatchDelay`` delays the next batch while proposals keep arriving.
- A single request is not delayed. ``LogAppender`` may sync it on the loop itself, and
  ``Pump`` keeps the loop awake for a client that sends its next request immediately.
"""

from __future__ import annotations

from revstore.replica.proposals import FULL_BATCH
from revstore.replica.replica import Replica
from revstore.replica.shell import Shell

QUIET_ITERATIONS = 4
"""Number of loop iterations without a new proposal after which the delay ends."""
DELAY_MAX_S = 0.004

SLEEP_S = 0.001
"""Duration of a sleep, if calls reach the loop one by one (``calls_arrive_singly``)."""
SLEEP_TOTAL_MAX_S = 0.03
"""Maximum total delay of a batch by sleeps."""
SLEEP_PROPOSALS_MIN = 16
"""Minimum number of pending proposals for which sleeping pays off."""
SMALL_BATCHES_MAX = 8
"""Number of consecutive smaller batches after which sleeping is disabled."""
RETRY_BATCHES = 256
"""Number of batches for which sleeping stays disabled."""
FULL_BATCH_WITH_PEERS = 256
"""Number of queued proposals that end a sleep, if there are other members."""

BUSY_WAIT_S = 0.0002
"""Time for which the loop busy-waits for the next request. Waking a sleeping CPU takes
about 30 us, a tenth of a single write."""


class BatchDelay:
    """Adaptive delay before a batch is proposed. Sans-I/O: time is an argument.

    A delay of 0 means one iteration of the loop; None means that the batch is ready.
    """

    def __init__(self) -> None:
        self.calls_arrive_singly = False
        """True if concurrent calls reach the loop one by one (see
        ``TransportCapabilities.groups_calls``). Then each call needs another thread,
        which a busy loop would slow down. So the loop sleeps if there are enough
        clients."""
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
        """Return whether more proposals will probably follow the first one."""
        if self.calls_arrive_singly and pending >= SLEEP_PROPOSALS_MIN:
            return True
        return self._last_batch > 1

    def begin(
        self, now: float, queued: int, pending: int, *, is_only_member: bool
    ) -> float | None:
        """Return the first delay of a batch."""
        if not queued:
            return None
        self._last_queued, self._quiet_iterations_left = 0, QUIET_ITERATIONS
        self._uses_sleep = self.calls_arrive_singly and self._should_sleep(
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
        """Return the next delay after the previous one has passed."""
        has_grown, self._last_queued = queued > self._last_queued, queued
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

    def __init__(self, shell: Shell) -> None:
        self.replica: Replica
        """Set by the shell before the first request."""
        self.delay = BatchDelay()
        self._shell = shell
        self._clock = shell.clock
        self._scheduled = False
        self._sleeping = False
        """True while a sleep delays a batch. Everything else is still processed."""
        self._next_request_deadline = 0.0
        """Time until which the next request of a single client is expected; 0 if there
        is none."""
        self._client_is_fast = False
        self._busy_waiting = False

    def request(self) -> None:
        """Pump in the next iteration of the loop; see ``Shell.request_pump``."""
        if self._scheduled:
            return
        self._scheduled = True
        self._shell.schedule(self._on_request)
        if self._next_request_deadline:
            self._client_is_fast = self._clock.now() < self._next_request_deadline
            self._next_request_deadline = 0.0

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
        if self._sleeping:
            self._run()
            return
        self._wait(
            self.delay.begin(
                self._clock.now(),
                replica.queued_proposals,
                replica.pending_proposals,
                is_only_member=replica.is_only_member,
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
            self._sleeping, self._scheduled = True, False
        self._shell.schedule(self._check_queue, delay_s)

    def _run(self) -> None:
        replica = self.replica
        # Reset the flag first: later requests need another iteration.
        self._scheduled = False
        # Send the responses before the background work.
        replica.pump(background=False, propose=not self._sleeping)
        if replica.has_background_work:
            self._shell.schedule(replica.run_background_work)
            if replica.log_appender.synced_on_loop:
                self._stay_awake()

    def _stay_awake(self) -> None:
        """Busy-wait if the client sent its last request right after the response."""
        self._next_request_deadline = self._clock.now() + BUSY_WAIT_S
        if self._client_is_fast and not self._busy_waiting:
            self._busy_waiting = True
            self._shell.schedule(self._busy_wait)

    def _busy_wait(self) -> None:
        if self._clock.now() < self._next_request_deadline:
            self._shell.schedule(self._busy_wait)
        else:
            self._busy_waiting = False
