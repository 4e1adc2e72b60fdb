"""The route of a write: decode, check space, validate, authorize, ask policies, propose.

Invariants:

1. The entry holds the request in an encoding that every parser reads alike (``wire``),
   and the plan that is decoded here is the one that this member applies.
2. Calls that arrive together are proposed as one group if all are small and valid.
   Otherwise each is served alone, with the same result.
3. The quota check is only an early one; at apply time, the NOSPACE alarm decides.
4. A write that the alarm would reject stays out of the log, which takes space too.
5. Policies are asked last, so that nothing can delay or drop a write that they have
   counted. A write that they refuse neither raises the alarm nor discards history.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common.steps import Steps, finish
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import Call, CallBatch, Method, MethodKind
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_member.api.messages import (
    NESTED,
    check_sent_size,
    on_success,
    reply_callback,
)
from revstore_member.replica.replica import Replica
from revstore_member.replica.space.waiting_writes import Write
from revstore_member.state.apply.requests import (
    decode_valid,
    maybe_decode_valid,
    read_request,
)
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.plans import PutPlan, TxnPlan, is_small, plan_txn
from revstore_member.state.requests import GroupReplies, OnApplied, Tag

PUT_COST = 256
"""etcd's estimate of the bytes that a put adds, on top of its key and value."""
LEASE_COST = 64
LARGE_TXN_BYTES = 8192
"""Nested transactions larger than this are validated in steps."""

Check = Callable[[Any], Steps[None] | None]
"""Validates a plan, or returns steps that do. Raises: ApiError."""


class Writes:
    """Serves one kind of write."""

    def __init__(self, replica: Replica, tag: Tag, check: Check) -> None:
        self.replica = replica
        self._tag = int(tag)
        self._check = check

    def method(self, path: str) -> Method:
        return Method(path, MethodKind.UNARY, self.serve, batch=self.serve_batch)

    def serve(self, call: Call, message: bytes, plan: Any = None) -> None:
        """Serve one call. Pass ``plan`` if this process has encoded the message from it."""
        replica = self.replica
        try:
            is_valid = False
            if plan is None:
                # The kernel validates as it decodes, so its plans skip ``_check``.
                plan = maybe_decode_valid(self._tag, message, replica.max_txn_ops)
                is_valid = plan is not None
            if plan is None:
                message, plan = self.read(message)
            # As in etcd, a full store is reported before an invalid request.
            if not self._has_space(len(message), (plan,)):
                self._handle_lack_of_space(call, message, plan)
            elif is_valid:
                self._admit(call, message, plan)
            else:
                self._validate_and_admit(call, message, plan)
        except ApiError as error:
            call.fail(error)
        except DecodeError as error:
            call.fail(errors.bad_request(str(error)))
        except StorageError as error:
            call.fail(errors.storage_failure(error))

    def serve_batch(self, calls: CallBatch, messages: Sequence[bytes]) -> bool:
        """Serve calls together, unless one would be rejected; see ``Method.batch``."""
        messages = list(messages)
        try:
            plans, declined = decode_valid(
                self._tag, messages, self.replica.max_txn_ops
            )
            for position in declined:
                messages[position], plans[position] = self.read(messages[position])
                if self._check(plans[position]):
                    return False  # Its check needs steps.
            if not self._has_space(max(map(len, messages)), plans):
                return False
            if self.replica.alarms.any and any(map(self._is_blocked, plans)):
                return False
            info = self._authorize(calls, plans)
        except (ApiError, DecodeError, StorageError):
            return False  # ``serve`` then gives each call its own response.
        payloads = self.payloads(messages, plans)
        if not self.maybe_submit_all(calls, payloads, plans, info):
            for call, payload, plan in zip(calls.split(), payloads, plans, strict=True):
                self.submit(call, payload, plan, info)
        return True

    def read(self, message: bytes) -> tuple[bytes, Any]:
        """Return the message for ``payloads``, and its plan; see ``read_request``."""
        payload, plan = read_request(self._tag, message, self.replica.max_txn_ops)
        # The proposer checks the size too, but sees only the payload.
        if len(payload) < len(message) and not getattr(plan, "is_read_only", False):
            check_sent_size(self.replica, message)
        return payload, plan

    def payloads(
        self, messages: Sequence[bytes], plans: Sequence[Any]
    ) -> Sequence[bytes]:
        """Return the bytes to propose."""
        return messages

    def submit(
        self, call: Call, payload: bytes, plan: Any, info: AuthInfo | None
    ) -> None:
        """Propose an authorized request."""
        replica = self.replica
        done = reply_callback(replica, call)
        if replica.policies is None or not replica.policies.covers(plan):
            replica.propose(self._tag, payload, plan, done, info)
        else:
            propose = partial(replica.propose, self._tag, payload, plan, info=info)
            self._ask_policies(call, len(payload), plan, info, propose, done)

    def maybe_submit_all(
        self,
        calls: CallBatch,
        data: Sequence[bytes],
        plans: list[Any],
        info: AuthInfo | None,
    ) -> bool:
        """Propose authorized requests as a group, or return False."""
        replica, policies = self.replica, self.replica.policies
        if not all(map(is_small, plans)):
            return False
        if policies is None or not any(map(policies.covers, plans)):
            replies = _Replies(replica, calls)
            return replica.propose_group(self._tag, data, plans, replies, info)
        if not all(map(policies.covers, plans)):
            return False  # The others must not wait for a policy.
        policies.submit_group(
            plans,
            _GroupCalls(replica, calls, self._tag, data, plans, info),
            sizes=map(len, data),
            user=info.username if info else "",
            is_unlock=NESTED in calls.metadata(),
        )
        return True

    def _ask_policies(
        self,
        call: Call,
        size: int,
        plan: Any,
        info: AuthInfo | None,
        propose: Callable[[OnApplied], None],
        done: OnApplied,
    ) -> None:
        assert self.replica.policies is not None
        self.replica.policies.submit(
            plan,
            propose,
            done,
            size=size,
            user=info.username if info else "",
            is_unlock=NESTED in call.metadata(),
            is_cancelled=call.cancelled,
        )

    def _handle_lack_of_space(self, call: Call, message: bytes, plan: Any) -> None:
        policies = self.replica.policies
        if policies is None or not policies.covers(plan):
            self._wait_or_reject(call, message, plan)
            return

        def on_accepted(_: ApplyResult) -> None:
            if self._has_space(len(message), (plan,)):
                self._validate_and_admit(call, message, plan)
            else:
                self._wait_or_reject(call, message, plan)

        def skip_proposal(done: OnApplied) -> None:
            done(ApplyResult(0))

        # This is only a trial. The write is checked again once it has room.
        if steps := self._check(plan):
            finish(steps)
        info = self._authorize(call, (plan,))
        done = on_success(call, on_accepted)
        self._ask_policies(call, len(message), plan, info, skip_proposal, done)

    def _wait_or_reject(self, call: Call, message: bytes, plan: Any) -> None:
        replica = self.replica
        if replica.when_full is None:
            replica.reject_over_quota(call.fail)
            return
        # No history may be discarded for a write that fails anyway.
        check_sent_size(replica, message)
        self._check(plan)
        self._authorize(call, (plan,))
        retry = partial(self.serve, call, message, plan)
        write = Write(_cost(plan), len(message), retry, call.fail, call.cancelled)
        replica.when_full.wait(write)

    def _validate_and_admit(self, call: Call, message: bytes, plan: Any) -> None:
        steps = self._check(plan)
        if steps and len(message) > LARGE_TXN_BYTES:
            # In one go, this check would hold up all other clients.
            done = on_success(call, lambda _: self._admit(call, message, plan))
            self.replica.long_reads.run(steps, done, call.cancelled)
            return
        if steps:
            finish(steps)
        self._admit(call, message, plan)

    def _admit(self, call: Call, message: bytes, plan: Any) -> None:
        info = self._authorize(call, (plan,))
        (payload,) = self.payloads((message,), (plan,))
        if self.replica.alarms.any and self._is_blocked(plan):
            self._submit_if_disarmed(call, payload, plan, info)
        else:
            self.submit(call, payload, plan, info)

    def _is_blocked(self, plan: Any) -> bool:
        return self.replica.alarms.check_request(self._tag, plan) is errors.NO_SPACE

    def _submit_if_disarmed(
        self, call: Call, payload: bytes, plan: Any, info: AuthInfo | None
    ) -> None:
        """The client may have cleared the alarm through a member that is ahead of us."""

        def on_caught_up(error: ApiError | None) -> None:
            if error is not None:
                call.fail(error)
            elif self._is_blocked(plan):
                call.fail(errors.NO_SPACE.fresh())
            else:
                self.submit(call, payload, plan, info)

        self.replica.read(on_caught_up)

    def _has_space(self, size_max: int, plans: Sequence[Any]) -> bool:
        """Check the quota. Like etcd, ignore writes in flight, and so each other.

        Raises:
            ApiError: DISK_FULL, if the disk has no room for the rows that they replace.
        """
        replica = self.replica
        if replica.reserve.is_below_data:
            value_sizes = {put.key: len(put.value) for put in _puts(plans)}
            if len(value_sizes) > 1 and not replica.space.fits_displaced(value_sizes):
                raise errors.DISK_FULL.fresh()
        has_space = replica.has_space
        # A put takes at least four bytes, which gives an upper bound on the cost.
        if has_space(PUT_COST + size_max * (1 + PUT_COST // 4)):
            return True
        cost = max(map(_cost, plans))
        return not cost or has_space(cost)

    def _authorize(
        self, caller: Call | CallBatch, plans: Sequence[Any]
    ) -> AuthInfo | None:
        """Keep forbidden writes out of the log. Applying them checks once more."""
        auth = self.replica.auth
        if not auth.enabled:
            return None
        info = self.replica.authenticate(caller.metadata())
        if not auth.may_write_anything(info):
            for plan in plans:
                auth.check_call(info, self._tag, plan)
        return info


class _Replies(msgspec.Struct):
    """Implements ``GroupReplies``."""

    replica: Replica
    calls: CallBatch

    def finish(self, results: list[ApplyResult | ApiError]) -> None:
        applied = [result for result in results if type(result) is ApplyResult]
        if len(applied) < len(results):
            for done, result in zip(self.split(), results, strict=True):
                done(result)
            return
        self.calls.reply(self.replica.responses(applied))

    def split(self) -> list[OnApplied]:
        return [reply_callback(self.replica, call) for call in self.calls.split()]


class _GroupCalls(_Replies):
    """Implements ``policies.groups.GroupCalls``."""

    tag: int
    payloads: Sequence[bytes]
    plans: Sequence[Any]
    info: AuthInfo | None

    def propose(self, number: int, done: OnApplied) -> None:
        payload, plan = self.payloads[number], self.plans[number]
        self.replica.propose(self.tag, payload, plan, done, self.info)

    def maybe_propose_all(self, replies: GroupReplies) -> bool:
        return self.replica.propose_group(
            self.tag, self.payloads, self.plans, replies, self.info
        )

    def is_cancelled(self, number: int) -> bool:
        return self.calls.split()[number].cancelled()


def _puts(plans: Iterable[object]) -> Iterator[PutPlan]:
    """Yield the puts that change a value, in all branches of transactions."""
    for plan in plans:
        if type(plan) is PutPlan and not plan.ignore_value:
            yield plan
        elif isinstance(plan, TxnPlan | rpc_pb2.TxnRequest):
            txn = plan_txn(plan)
            yield from _puts([*txn.success, *txn.failure])


def _cost(plan: object) -> int:
    """Estimate the bytes that a request adds; a transaction by its larger branch."""
    if type(plan) is PutPlan:
        return PUT_COST + len(plan.key) + len(plan.value)
    if isinstance(plan, TxnPlan | rpc_pb2.TxnRequest):
        txn = plan_txn(plan)
        return max(sum(map(_cost, txn.success)), sum(map(_cost, txn.failure)))
    return LEASE_COST if type(plan) is rpc_pb2.LeaseGrantRequest else 0
