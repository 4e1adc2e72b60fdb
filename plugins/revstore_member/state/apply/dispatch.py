"""The state machine: applies committed requests.

Invariants:

1. Applying is deterministic. It depends on the store and the request, not on a clock or
   on randomness. All members get the same result, even if it is an error.
2. Errors are raised before the first change. If a value that validation has overlooked
   breaks this rule, the entry has no effect and returns an error, identically on every
   member. A local fault never changes an entry's outcome; it is raised (``faults``).
3. Checks run in this order: alarms, permissions, then request-specific checks.
4. An entry has the effect that it has in etcd 3.7, unless the legacy ``rules`` are in
   force. If that is beyond revstore's limits, the member stops instead of diverging.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common import logs
from revstore.common.kernels import Kernel
from revstore.common.steps import Steps, finish
from revstore.errors import ApiError
from revstore.types import ApplyResult
from revstore_member.state.apply import entries, kv, recoveries, rules, txn
from revstore_member.state.apply.alarms import RANGE, Alarms
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.comparisons import Prescans
from revstore_member.state.apply.deferred_responses import Applied, DeferredResult
from revstore_member.state.apply.faults import is_deterministic, is_out_of_memory
from revstore_member.state.apply.requests import PARSERS, maybe_decode_valid
from revstore_member.state.apply.size_limits import size_error
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.auth.store import AUTH_APPLY, AuthStore
from revstore_member.state.lease import apply as lease_apply
from revstore_member.state.lease.lessor import Lessor
from revstore_member.state.mvcc.store import Store
from revstore_member.state.plans import STEP_OPS
from revstore_member.state.requests import Tag

if TYPE_CHECKING:
    from revstore_member.state.apply import apply_kernel


LOG = logs.get(__name__)

Apply = Callable[[Any], ApplyResult | Steps[Applied]]

NOTHING = ApplyResult(0)

_ANNOUNCEMENT = int(Tag.CLUSTER_MEMBER_ATTR_SET)
_KERNEL: Kernel[apply_kernel.Code] = Kernel("revstore_member.state.apply", "apply")
_KERNEL_TAGS = frozenset(
    map(int, (Tag.PUT, Tag.DELETE_RANGE, Tag.TXN, Tag.LEASE_GRANT))
)


class InProgress:
    """A partially applied request."""

    __slots__ = ("steps", "tag")

    def __init__(self, tag: int, steps: Steps[Applied]) -> None:
        self.tag = tag
        self.steps = steps


Outcome = Applied | ApiError | InProgress


class LoggedRequest(msgspec.Struct, gc=False):
    """A decoded log entry."""

    request_id: int
    tag: int
    request: Any
    """A result of ``PARSERS``. With tag 0, ``Oversized`` or the reason to skip it."""
    info: AuthInfo | None = None


class Oversized(msgspec.Struct):
    """A request that revstore would not propose, but etcd with raised limits would."""

    error: ApiError
    tag: int
    request: Any = None
    """None if it is nested too deeply to be parsed."""


def decode_entry(data: bytes) -> LoggedRequest:
    """Decode an entry. If this version would not propose it, its tag is 0.

    Kernel: ``entries_kernel.decode_run`` (tests/system/kernels/compare_writes.py).
    """
    request_id = 0
    try:
        entry = entries.decode(data)
        request_id = entry.request_id
        tag = entry.tag
        request = maybe_decode_valid(tag, entry.request, STEP_OPS)
        if request is None and tag:
            request = PARSERS[tag](entry.request)
    except DecodeError as exc:
        if is_out_of_memory(exc):
            raise
        LOG.error("skipped a log entry", reason=f"{exc}", bytes=len(data))
        return LoggedRequest(request_id, 0, errors.unreadable_entry(exc))
    except ApiError as exc:
        return LoggedRequest(request_id, 0, Oversized(exc, tag))
    info = AuthInfo(entry.username, entry.auth_revision) if entry.username else None
    if tag and (error := size_error(tag, request, len(data))):
        return LoggedRequest(request_id, 0, Oversized(error, tag, request), info)
    if tag == _ANNOUNCEMENT:
        rules.mark_author(request, data)
    return LoggedRequest(request_id, tag, request, info)


class StateMachine:
    """Applies requests to the store, leases, users, alarms and the membership."""

    def __init__(
        self,
        store: Store,
        lessor: Lessor,
        auth: AuthStore,
        alarms: Alarms,
        cluster: ClusterState,
    ) -> None:
        self.store = store
        self.lessor = lessor
        self.auth = auth
        self.alarms = alarms
        self.cluster = cluster
        self.prescans = Prescans(store)
        self._functions: dict[int, Apply] = {
            RANGE: partial(kv.apply_range, store),
            Tag.PUT: partial(kv.apply_put, store),
            Tag.DELETE_RANGE: partial(kv.apply_delete_range, store),
            Tag.TXN: lambda request: txn.apply_txn(store, request, self.prescans),
            Tag.COMPACTION: partial(kv.apply_compaction, store),
            Tag.LEASE_GRANT: partial(lease_apply.apply_grant, store, lessor),
            Tag.LEASE_REVOKE: partial(lease_apply.apply_revoke, store, lessor),
            Tag.ALARM: alarms.apply,
            Tag.LEASE_CHECKPOINT: self._checkpoint,
            Tag.CLUSTER_VERSION_SET: self._set_version,
            Tag.CLUSTER_MEMBER_ATTR_SET: self._set_attributes,
            Tag.DOWNGRADE_INFO_SET: self._set_downgrade,
        }
        for tag, function in AUTH_APPLY.items():
            self._functions[tag] = partial(function, auth)

    def _checkpoint(self, request: Any) -> ApplyResult:
        if request.recoveries:
            recoveries.apply_additions(self.store, request)
        return lease_apply.apply_checkpoint(self.store, self.lessor, request)

    def _set_version(self, request: Any) -> ApplyResult:
        self.cluster.set_version(request.ver)
        return NOTHING

    def _set_attributes(self, request: Any) -> ApplyResult:
        self.cluster.set_attributes(request)
        rules.apply_rules(self.store, self.auth, request)
        return NOTHING

    def _set_downgrade(self, request: Any) -> ApplyResult:
        self.cluster.set_downgrade(request)
        return NOTHING

    def apply(
        self, tag: int, request: Any, info: AuthInfo | None
    ) -> ApplyResult | ApiError:
        """Apply a request. Request errors are returned rather than raised.

        As in etcd, unknown request types are ignored.
        """
        return self.finish(self.begin(tag, request, info))

    def finish(self, outcome: Outcome) -> ApplyResult | ApiError:
        """Run all remaining steps of a request; return its result."""
        while isinstance(outcome, InProgress):
            outcome = self.resume(outcome)
        return finish(outcome.steps) if isinstance(outcome, DeferredResult) else outcome

    def begin(self, tag: int, request: Any, info: AuthInfo | None) -> Outcome:
        """Like ``apply``, but return ``InProgress`` for a long request."""
        results: list[ApplyResult | ApiError] = []
        self._apply_compiled(tag, (request,), info, results)
        return results[0] if results else self._begin(tag, request, info)

    def apply_all(
        self,
        tag: int,
        requests: Sequence[Any],
        info: AuthInfo | None,
        results: list[ApplyResult | ApiError],
    ) -> None:
        """Like ``apply``, for several requests of one kind and one user.

        ``results`` starts out empty. After a fault, it shows how many were applied.

        Kernel: ``apply_kernel.apply_all`` (tests/system/kernels/compare_writes.py).
        """
        while len(results) < len(requests):
            self._apply_compiled(tag, requests, info, results)
            if len(results) < len(requests):
                # Python takes only the declined request; the kernel gets the next ones.
                outcome = self._begin(tag, requests[len(results)], info)
                results.append(
                    outcome if type(outcome) is ApplyResult else self.finish(outcome)
                )

    def _apply_compiled(
        self,
        tag: int,
        requests: Sequence[Any],
        info: AuthInfo | None,
        results: list[ApplyResult | ApiError],
    ) -> None:
        """Let the kernel apply the next requests, until it declines one.

        It declines every request that fails, so any exception is a local fault.
        """
        code = _KERNEL.code
        store = self.store
        if code is None or tag not in _KERNEL_TAGS:
            return
        # The kernel checks no alarms, and would see rows that a tombstone hides.
        if self.alarms.any or store.expanding:
            _KERNEL.decline("alarm" if self.alarms.any else "range_tombstone")
            return
        is_allowed = None
        if not self.auth.may_write_anything(info):
            is_allowed = partial(self._is_allowed, info, tag)
        reason = code.apply_all(store, self.lessor, requests, is_allowed, results)
        if reason is not None:
            _KERNEL.decline(reason)

    def _is_allowed(self, info: AuthInfo | None, tag: int, request: Any) -> bool:
        try:
            self.auth.check_apply(info, tag, request)
        except Exception as exc:
            if not is_deterministic(exc, self.store):
                raise
            return False
        return True

    def _begin(self, tag: int, request: Any, info: AuthInfo | None) -> Outcome:
        """Check and start a request in Python (invariant 3)."""
        function = self._functions.get(tag)
        if function is None:
            if isinstance(request, Oversized):
                return self._reject_oversized(request, info)
            return request if isinstance(request, ApiError) else NOTHING
        try:
            if self.alarms.any and (error := self.alarms.check_request(tag, request)):
                return error
            if self.auth.enabled:
                self.auth.check_apply(info, tag, request)
            result = function(request)
        except Exception as exc:
            return self._handle_failure(tag, exc)
        if isinstance(result, ApplyResult):
            return result
        return self.resume(InProgress(tag, result))

    def _reject_oversized(self, entry: Oversized, info: AuthInfo | None) -> ApiError:
        """Return an error if all members skip the entry, or else raise (invariant 4)."""
        if self.auth.is_legacy:
            LOG.error("skipped a log entry", reason=f"{entry.error}")
            return entry.error
        if entry.request is not None:
            is_blocked = self.alarms.check_request(entry.tag, entry.request) is not None
            if is_blocked or not self._is_allowed(info, entry.tag, entry.request):
                return entry.error
        raise errors.StorageError(
            f"etcd has committed a request beyond revstore's limits ({entry.error}); "
            "remove this member, and see 'Limitations' in the migration guide"
        )

    def resume(self, work: InProgress) -> Outcome:
        """Run the next step of a request.

        Until it is finished no other request may be applied, and reads do not see its
        changes.
        """
        try:
            self.store.run_step(work.steps)
        except StopIteration as end:
            result: Applied = end.value
            return result
        except Exception as exc:
            return self._handle_failure(work.tag, exc)
        return work

    def abandon(self, work: InProgress) -> None:
        """Undo a partially applied request. Raises: StorageError."""
        work.steps.close()
        self.store.undo()

    def _handle_failure(self, tag: int, exc: Exception) -> ApiError:
        """Return the error for a request that raised an exception.

        Local failures, such as a full disk, are re-raised, because other members can
        still apply the entry.
        """
        if not is_deterministic(exc, self.store):
            raise exc
        if isinstance(exc, ApiError):
            # The traceback references the frames of all callers, and one of them will
            # hold the error: a reference cycle that keeps the request in memory.
            exc.__traceback__ = None
            return exc
        return self._undo(tag, exc)

    def apply_entry(self, data: bytes) -> tuple[int, ApplyResult | ApiError]:
        """Apply a log entry's payload; return its request ID and result."""
        entry = decode_entry(data)
        return entry.request_id, self.apply(entry.tag, entry.request, entry.info)

    def _undo(self, tag: int, exc: Exception) -> ApiError:
        """Roll back a request that failed partway through (invariant 2)."""
        LOG.error("a request failed and was rolled back", tag=tag, exc_info=exc)
        self.store.undo()
        self.lessor.reload()
        self.auth.reload()
        self.alarms.reload()
        self.cluster.reload()
        return errors.apply_failed(exc)
