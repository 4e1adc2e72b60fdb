"""Takes a write past each policy that covers it, and then proposes it.

Invariants:

1. A write first waits until this member has every write acknowledged before it. So a
   client never gets a verdict on a state older than one that it has seen.
2. The policies are asked in order, and the quotas last. The first refusal ends the write,
   which then has no effect.
3. Nothing is checked when an entry is applied.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.common.steps import Steps
from revstore.errors import ApiError, PluginError
from revstore.interfaces.policy import Policy
from revstore.types import ApplyResult, Event
from revstore_member.replica.components import Component
from revstore_member.replica.member_state import Lifecycle
from revstore_member.replica.policies.groups import AcceptedWrites, Group, GroupCalls
from revstore_member.replica.policies.meter import PrefixMeter
from revstore_member.replica.policies.operations import (
    Operations,
    may_touch,
    plain_operations,
    read_operations,
)
from revstore_member.replica.policies.policy_queue import PolicyQueue
from revstore_member.replica.policies.prefix_set import PrefixSet
from revstore_member.replica.policies.quota_roles import (
    QuotasByPrefix,
    effective_quotas,
)
from revstore_member.replica.policies.quotas import PrefixQuotas
from revstore_member.replica.policies.review import Review
from revstore_member.replica.scheduler import MakeChore
from revstore_member.replica.serving.long_reads import LongReads
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.serving.request_text import show
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.shell_interface import Shell
from revstore_member.replica.space.waiting_writes import CALL_BYTES, WAITING_BYTES_MAX
from revstore_member.state.mvcc.store import Store
from revstore_member.state.requests import OnApplied

LOG = logs.get(__name__)

QUOTA = "quota"


class _Submission(msgspec.Struct, eq=False):
    plan: Any
    memory_bytes: int
    user: str
    is_unlock: bool
    is_cancelled: Callable[[], bool]
    propose: Callable[[OnApplied], None]
    """Passes the write to ``AcceptedWrites``."""
    done: OnApplied
    deadline: float


class Policies(Component):
    """A member's policies, and its quotas for prefixes."""

    def __init__(
        self,
        policies: Mapping[str, Policy],
        *,
        settings: MemberSettings,
        shell: Shell,
        make_chore: MakeChore,
        store: Store,
        lifecycle: Lifecycle,
        reads: Reads,
        long_reads: LongReads,
    ) -> None:
        """Raises: PluginError if a policy's name or ``prefixes`` are invalid."""
        self._clock = shell.clock
        self._timeout_s = settings.request_timeout_s
        self._store = store
        self._lifecycle = lifecycle
        self._reads = reads
        self._long_reads = long_reads
        self.meter = PrefixMeter(store, make_chore)
        make_queue = partial(
            PolicyQueue,
            shell=shell,
            heartbeat_s=settings.heartbeat_s,
            store=store,
            long_reads=long_reads,
            meter=self.meter,
        )
        if QUOTA in policies:
            raise PluginError(f"policy {QUOTA!r} is built in; give yours another name")
        for name, policy in policies.items():
            _check_prefixes(name, policy.prefixes)
        self.queues = [make_queue(name, policy) for name, policy in policies.items()]
        self.queues.append(make_queue(QUOTA, PrefixQuotas({})))
        self.quotas: QuotasByPrefix = {}
        self._accepted = AcceptedWrites(shell)
        self._undecided: set[_Submission] = set()
        self._undecided_bytes = 0
        self._update_prefixes()

    @property
    def is_busy(self) -> bool:
        return bool(self._undecided) or self._accepted.is_holding

    def covers(self, plan: object) -> bool:
        """Return False if a write can be proposed without ``submit``."""
        return may_touch(plan, self._prefixes)

    def submit(
        self,
        plan: object,
        propose: Callable[[OnApplied], None],
        done: OnApplied,
        *,
        size: int,
        user: str,
        is_unlock: bool,
        is_cancelled: Callable[[], bool],
    ) -> None:
        """Call ``propose`` if all policies accept; ``done`` gets any outcome.

        ``is_unlock`` marks a call of the lock and election services.
        """
        submission = _Submission(
            plan,
            size + CALL_BYTES,
            user,
            is_unlock,
            is_cancelled,
            partial(self._accepted.propose, propose),
            done,
            self._clock.now() + self._timeout_s,
        )
        self._admit([submission])

    def submit_group(
        self,
        plans: Sequence[object],
        calls: GroupCalls,
        *,
        sizes: Iterable[int],
        user: str,
        is_unlock: bool,
    ) -> None:
        """Like ``submit``, for small writes that have arrived together."""
        group = Group(calls, len(plans))
        deadline = self._clock.now() + self._timeout_s
        submissions = [
            _Submission(
                plan,
                size + CALL_BYTES,
                user,
                is_unlock,
                partial(group.is_cancelled, number),
                partial(self._accepted.propose_in_group, group, number),
                partial(group.reply, number),
                deadline,
            )
            for number, (plan, size) in enumerate(zip(plans, sizes, strict=True))
        ]
        self._admit(submissions)

    def set_quotas(self, roles: Sequence[str]) -> None:
        """Take over the quotas that these roles store."""
        quotas = effective_quotas(roles)
        if quotas == self.quotas:
            return
        for prefix in self.quotas.keys() - quotas.keys():
            LOG.info("lifted a prefix's quota", prefix=show(prefix))
        for prefix, amounts in quotas.items():
            if amounts != self.quotas.get(prefix):
                LOG.info("limiting a prefix", prefix=show(prefix), **amounts)
        self.quotas = quotas
        policy = PrefixQuotas(quotas)
        self.queues[-1].use(policy, policy.has_room)
        self._update_prefixes()

    def follow(self, events: Sequence[Event]) -> None:
        """See ``PrefixMeter.follow``."""
        self.meter.follow(events)
        for queue in self.queues:
            queue.wake()  # Its window may have room again.

    def tick(self, now: float) -> None:
        if not self._lifecycle.installing:
            self.meter.tick(now)
        for queue in self.queues:
            queue.tick(now)

    def on_stopped(self) -> None:
        error = self._lifecycle.stop_error()
        self._accepted.release()  # The proposer fails them.
        for queue in self.queues:
            queue.fail_all(error)
        for submission in list(self._undecided):
            self._finish(submission, error)

    def close(self) -> None:
        for queue in self.queues:
            queue.close()

    def _update_prefixes(self) -> None:
        def prefixes(queues: Sequence[PolicyQueue]) -> list[bytes]:
            return [prefix for queue in queues for prefix in queue.prefixes.prefixes]

        self._prefixes = PrefixSet(prefixes(self.queues))
        self.meter.track(prefixes([queue for queue in self.queues if queue.measures]))

    def _admit(self, submissions: Sequence[_Submission]) -> None:
        admitted = []
        for submission in submissions:
            if self._undecided_bytes > WAITING_BYTES_MAX:
                submission.done(errors.TOO_MANY_REQUESTS)
            else:
                self._undecided_bytes += submission.memory_bytes
                admitted.append(submission)
        if admitted:
            self._undecided.update(admitted)
            self._reads.read(partial(self._on_caught_up, admitted))

    def _on_caught_up(
        self, submissions: Sequence[_Submission], error: ApiError | None
    ) -> None:
        for submission in submissions:
            if error is not None:
                self._finish(submission, error)
            elif submission not in self._undecided:
                continue
            elif operations := plain_operations(submission.plan):
                self._begin_review(submission, operations)
            else:
                self._read_operations(submission)

    def _read_operations(self, submission: _Submission) -> None:
        def steps() -> Steps[Operations]:
            read = self._store.read(
                lambda txn: read_operations(submission.plan, txn.view)
            )
            return (yield from read)

        begin = partial(self._begin_review, submission)
        self._long_reads.run(steps(), begin, lambda: submission not in self._undecided)

    def _begin_review(
        self, submission: _Submission, operations: Operations | ApiError
    ) -> None:
        if isinstance(operations, ApiError):
            self._finish(submission, operations)
            return
        if operations.is_release and not operations.has_target and submission.is_unlock:
            # The lock is gone already. ``Unlock`` can name any key, so proposing the
            # deletion unchecked could remove data that is written meanwhile.
            self._finish(submission, ApplyResult(0))
            return
        is_exempt = operations.is_release and operations.has_target
        queues = [] if is_exempt else self.queues
        covering = (queue for queue in queues if operations.touches(queue.prefixes))
        review = Review(
            submission.user,
            operations,
            self._store.revision,
            submission.deadline,
            submission.is_cancelled,
            partial(self._on_verdict, submission, covering),
        )
        review.on_verdict(review, None)

    def _on_verdict(
        self,
        submission: _Submission,
        queues: Iterator[PolicyQueue],
        review: Review,
        error: ApiError | None,
    ) -> None:
        if error is not None:
            review.ended_at = 0
            self._finish(submission, error)
        elif (queue := next(queues, None)) is not None:
            queue.add(review)
        elif self._maybe_remove(submission):
            submission.propose(partial(self._on_applied, review, submission.done))

    def _on_applied(
        self, review: Review, done: OnApplied, outcome: ApplyResult | ApiError
    ) -> None:
        review.ended_at = self._store.revision
        for queue in self.queues:
            queue.wake()  # A write that has failed leaves the window without an event.
        done(outcome)

    def _finish(self, submission: _Submission, outcome: ApplyResult | ApiError) -> None:
        if self._maybe_remove(submission):
            submission.done(outcome)

    def _maybe_remove(self, submission: _Submission) -> bool:
        """Return False if the member has stopped, and has failed the write already."""
        if submission not in self._undecided:
            return False
        self._undecided.remove(submission)
        self._undecided_bytes -= submission.memory_bytes
        return True


def _check_prefixes(name: str, prefixes: object) -> None:
    # A lone empty prefix would pass for a sequence without any, and cover no key.
    is_text = isinstance(prefixes, bytes | str)
    if (
        is_text
        or not isinstance(prefixes, Sequence)
        or set(map(type, prefixes)) - {bytes}
    ):
        raise PluginError(f"policy {name!r}: prefixes must be a sequence of bytes")
