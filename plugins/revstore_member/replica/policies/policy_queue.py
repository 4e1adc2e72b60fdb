"""The writes that wait for one policy.

Invariants:

1. One batch is checked at a time, in the order of arrival. Its forecast therefore has
   every write that this policy has accepted and that the meter does not have yet.
2. For a policy that measures, those writes stay within the window, unless there is only
   one. That bounds what a member can add without the other members seeing it.
3. A write whose check needs a size that is not known yet steps aside, and is checked
   again at each tick. Other prefixes do not wait for it.
4. A check that hangs loses its thread, and the next write gets a new one. Time is counted
   in ticks, so that a pause of the whole process does not look like a hang.
5. A write needs no check if its prefixes have room even when it and all writes in flight
   only add keys. It is accepted on the loop, but never ahead of an earlier write's batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from math import ceil
from typing import Any

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError
from revstore.interfaces.policy import TIMEOUT_S, Policy, PrefixSize
from revstore_member.replica.policies.checker import (
    Answer,
    CheckBatch,
    Checker,
    Decision,
)
from revstore_member.replica.policies.forecast import Forecast
from revstore_member.replica.policies.meter import PrefixMeter
from revstore_member.replica.policies.prefix_set import PrefixSet
from revstore_member.replica.policies.review import Review
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.shell_interface import Shell
from revstore_member.state.mvcc.reads.view import ReadTxn
from revstore_member.state.mvcc.rows.records import pair_bytes
from revstore_member.state.mvcc.store import Store
from revstore_member.state.plans import STEP_OPS

LOG = logs.get(__name__)

WINDOW_BYTES = 2 << 20
WINDOW_PUTS = 1000
BATCH_WRITES = 256
POSTPONED_BYTES_MAX = 32 << 20
POSTPONED_WRITES_MAX = 1000
HUNG_THREADS_MAX = 8
REASON_CHARACTERS_MAX = 500

TIMED_OUT = "it did not decide in time"
COUNTING = "this member is still counting the prefix; try again"

HasRoom = Callable[[bytes, PrefixSize], bool]
"""See ``PrefixQuotas.has_room``. It runs on the loop, so it is never a plugin's code."""


class PolicyQueue:
    """Runs on the member's loop."""

    def __init__(
        self,
        name: str,
        policy: Policy,
        *,
        shell: Shell,
        heartbeat_s: float,
        store: Store,
        long_reads: LongReads,
        meter: PrefixMeter,
    ) -> None:
        self.name = name
        self._shell = shell
        self._store = store
        self._long_reads = long_reads
        self._meter = meter
        self._timeout_ticks = ceil(TIMEOUT_S / heartbeat_s)
        self._waiting: deque[Review] = deque()
        self._postponed: list[Review] = []
        self._postponed_bytes = 0
        self._in_flight = _InFlight()
        self._batch: CheckBatch | None = None
        self._is_scheduled = False
        self._is_delivering = False
        self._answers_seen = 0
        self._idle_ticks: int | None = None
        """The ticks since the thread's last answer; None unless it has a batch."""
        self._checker: Checker | None = None
        self._hung: list[Checker] = []
        self._log_budget = logs.LineBudget()
        self.refused = 0
        self.failed = 0
        """The writes that were refused because the policy failed or took too long."""
        self.use(policy)

    def use(self, policy: Policy, has_room: HasRoom | None = None) -> None:
        """Replace the policy, from the next batch on."""
        self._policy = policy
        self._has_room = has_room
        self.prefixes = PrefixSet(policy.prefixes)
        self.measures = bool(policy.measures)

    def add(self, review: Review) -> None:
        if self._in_flight.forgotten_at != self._meter.revision:
            self._forget_measured()
        is_idle = not (self._waiting or self._batch or self._is_delivering)
        if is_idle and self._surely_fits(review):
            self._accept(review)
        else:
            self._waiting.append(review)
            self.wake()

    def wake(self) -> None:
        """Begin a batch soon, if one is due. Writes that arrive until then join it."""
        if self._waiting and self._batch is None and not self._is_scheduled:
            self._is_scheduled = True
            self._shell.schedule(self._begin_batch)

    def tick(self, now: float) -> None:
        self._detect_hang()
        while self._waiting and self._waiting[0].deadline <= now:
            self._fail(self._waiting.popleft(), TIMED_OUT)
        postponed, self._postponed = self._postponed, []
        self._postponed_bytes = 0
        for review in reversed(postponed):
            if review.deadline <= now:
                self._fail(review, COUNTING)
            else:
                self._waiting.appendleft(review)
        self._forget_measured()
        self.wake()

    def fail_all(self, error: ApiError) -> None:
        reviews = [*self._end_batch(), *self._postponed, *self._waiting]
        self._postponed.clear()
        self._waiting.clear()
        for review in reviews:
            review.on_verdict(review, error)

    def close(self) -> None:
        if self._checker is not None:
            self._checker.stop(TIMEOUT_S)
        try:
            self._policy.close()
        except Exception as error:
            LOG.error("a policy failed to close", policy=self.name, exc_info=error)

    # ----- beginning a batch

    def _surely_fits(self, review: Review) -> bool:
        """Return whether a write can be accepted without a check (invariant 5)."""
        if self._has_room is None:
            return False
        operations = review.operations
        puts = self._in_flight.puts + len(operations.puts)
        size = self._in_flight.put_bytes + operations.put_bytes
        if puts > WINDOW_PUTS or size > WINDOW_BYTES:
            return False
        for prefix in self.prefixes.of_all([put.key for put in operations.puts]):
            total = self._meter.totals.get(prefix)
            if total is None:
                return False
            most = PrefixSize(total.keys + puts, total.bytes + size)
            if not self._has_room(prefix, most):
                return False
        return True

    def _begin_batch(self) -> None:
        self._forget_measured()
        while self._waiting and self._surely_fits(self._waiting[0]):
            self._accept(self._waiting.popleft())
        self._is_scheduled = False
        reviews = self._take_reviews()
        if not reviews:
            return
        batch = self._batch = CheckBatch(self._policy, self.prefixes, reviews)
        if self.measures:
            steps = self._add_forecast(batch)
            self._long_reads.run(
                steps, partial(self._hand_over, batch), lambda: batch is not self._batch
            )
        else:
            self._hand_over(batch, None)

    def _take_reviews(self) -> list[Review]:
        """Take the next writes that fit into the window."""
        puts = self._in_flight.puts
        size = self._in_flight.put_bytes
        reviews: list[Review] = []
        while self._waiting and len(reviews) < BATCH_WRITES:
            operations = self._waiting[0].operations
            is_alone = not puts
            puts += len(operations.puts)
            size += operations.put_bytes
            if (puts > WINDOW_PUTS or size > WINDOW_BYTES) and not is_alone:
                break
            reviews.append(self._waiting.popleft())
        return reviews

    def _forget_measured(self) -> None:
        self._in_flight.forget(self._meter.revision)

    def _add_forecast(self, batch: CheckBatch) -> Steps[None]:
        meter = self._meter
        view, totals = meter.view, meter.totals.copy()
        batch.revision = meter.revision
        self._forget_measured()
        batch.in_flight = [r.operations.branches for r in self._in_flight.reviews]
        writes = [*batch.in_flight, *(r.operations.branches for r in batch.reviews)]
        keys = {key for branches in writes for branch in branches for key in branch}
        sizes = {}
        with self._store.pin(batch.revision):
            for number, key in enumerate(keys, 1):
                if row := view.get(key):
                    sizes[key] = pair_bytes([row])
                if not number % STEP_OPS:
                    yield
        batch.forecast = Forecast(batch.prefixes, totals, sizes)

    def _hand_over(self, batch: CheckBatch, error: ApiError | None) -> None:
        checker = None if error else self._find_checker()
        if checker is not None:
            self._answers_seen = 0
            self._idle_ticks = 0
            checker.submit(batch)
            return
        for review in self._end_batch():
            if error is None:
                self._fail(review, "it has no thread left, and earlier checks hang")
            else:
                review.on_verdict(review, error)
        self.wake()

    def _find_checker(self) -> Checker | None:
        self._hung = [checker for checker in self._hung if checker.is_running]
        if self._checker is None and len(self._hung) < HUNG_THREADS_MAX:
            try:
                self._checker = Checker(self.name, self._start_read, self._report)
            except RuntimeError as error:
                self._log("cannot start a policy's thread", error)
        return self._checker

    # ----- called on the policy's thread

    def _start_read(
        self, work: Callable[[ReadTxn], Steps[Any]], done: Callable[[Any], None]
    ) -> None:
        def steps() -> Steps[Any]:
            return (yield from self._store.read(work))

        def start() -> None:
            # The store may be closed once the batch has ended.
            if self._batch is None:
                done(errors.CANCELED)
            else:
                self._long_reads.run(steps(), done, lambda: False)

        self._shell.call_from_thread(start)

    def _report(self, batch: CheckBatch) -> None:
        self._shell.call_from_thread(partial(self._on_checked, batch))

    # ----- ending a batch

    def _on_checked(self, batch: CheckBatch) -> None:
        if batch is self._batch:
            self._deliver(batch, batch.answers, skipped=0)

    def _detect_hang(self) -> None:
        batch, checker = self._batch, self._checker
        if batch is None or checker is None or self._idle_ticks is None:
            return
        answers = batch.answers.copy()
        is_idle = len(answers) == self._answers_seen < len(batch.reviews)
        self._answers_seen = len(answers)
        self._idle_ticks = self._idle_ticks + 1 if is_idle else 0
        if self._idle_ticks <= self._timeout_ticks:
            return
        checker.abandon()
        self._hung.append(checker)
        self._checker = None
        self._log("a policy took too long, so a write was refused", None)
        self._deliver(batch, answers, skipped=1)
        self._fail(batch.reviews[len(answers)], TIMED_OUT)

    def _end_batch(self) -> Iterable[Review]:
        batch, self._batch = self._batch, None
        self._idle_ticks = None
        return () if batch is None else batch.reviews

    def _deliver(self, batch: CheckBatch, answers: list[Answer], skipped: int) -> None:
        """Act on the answers, and queue the writes after them, but for ``skipped``."""
        self._end_batch()
        self._waiting.extendleft(reversed(batch.reviews[len(answers) + skipped :]))
        self._is_delivering = True  # A response may lead to the next write at once.
        try:
            for review, answer in zip(batch.reviews, answers, strict=False):
                self._act(review, answer, is_stale=batch.revision < review.revision)
        finally:
            self._is_delivering = False
        self.wake()

    def _act(self, review: Review, answer: Answer, *, is_stale: bool) -> None:
        match answer.decision:
            case Decision.ACCEPTED:
                self._accept(review)
            case Decision.UNCOUNTED:
                self._postpone(review)
            case Decision.REFUSED_BY_SIZE if is_stale:
                self._postpone(review)  # Its client may have just deleted a range.
            case Decision.REFUSED | Decision.REFUSED_BY_SIZE:
                self.refused += 1
                self._refuse(review, answer.reason or "it gave no reason")
            case Decision.FAILED:
                # The error's text may quote what the client is not allowed to read.
                self._log("a policy failed, so a write was refused", answer.error)
                kind = type(answer.error).__name__
                self._fail(review, f"it failed with {kind}; see the member's log")

    def _accept(self, review: Review) -> None:
        if self.measures and review.operations.puts:
            self._in_flight.add(review)
        review.on_verdict(review, None)

    def _postpone(self, review: Review) -> None:
        is_full = len(self._postponed) >= POSTPONED_WRITES_MAX
        if is_full or self._postponed_bytes >= POSTPONED_BYTES_MAX:
            self._fail(review, COUNTING)
        elif review.is_cancelled():
            review.on_verdict(review, errors.CANCELED)
        else:
            self._postponed.append(review)
            self._postponed_bytes += review.operations.put_bytes

    def _fail(self, review: Review, reason: str) -> None:
        self.failed += 1
        self._refuse(review, reason)

    def _refuse(self, review: Review, reason: str) -> None:
        # The reason travels in a header, and may quote a client's bytes.
        text = reason[:REASON_CHARACTERS_MAX]
        shown = "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
        review.on_verdict(review, errors.refused_by_policy(self.name, shown))

    def _log(self, message: str, error: BaseException | None) -> None:
        if self._log_budget.take(self._shell.clock.now()):
            LOG.error(message, policy=self.name, exc_info=error)


class _InFlight:
    """The accepted writes that the meter may not have yet, and their sums."""

    def __init__(self) -> None:
        self.reviews: list[Review] = []
        self.puts = 0
        self.put_bytes = 0
        self.forgotten_at = 0
        """The revision of the last ``forget``."""

    def add(self, review: Review) -> None:
        self.reviews.append(review)
        self.puts += len(review.operations.puts)
        self.put_bytes += review.operations.put_bytes

    def forget(self, revision: int) -> None:
        """Remove the writes that have ended by a revision."""
        self.forgotten_at = revision
        self.reviews = [each for each in self.reviews if each.ended_at > revision]
        self.puts = sum([len(each.operations.puts) for each in self.reviews])
        self.put_bytes = sum([each.operations.put_bytes for each in self.reviews])
