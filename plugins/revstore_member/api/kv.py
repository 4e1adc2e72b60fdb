"""The etcdserverpb.KV service; see also ``writes``, ``reads`` and ``range_stream``.

This is the hot path, so it avoids the overhead of ``RequestContext``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common.histogram import Durations
from revstore.errors import ApiError
from revstore.interfaces.transport import Call, CallBatch, Method, MethodKind
from revstore.proto import rpc_pb2, tags
from revstore.types import ApplyResult
from revstore_member.api.messages import (
    RequestContext,
    on_success,
    reply_with,
    stream_method,
    unary_methods,
)
from revstore_member.api.range_stream import RangeStreamer
from revstore_member.api.reads import Reader, range_response, txn_response
from revstore_member.api.room import propose_with_room
from revstore_member.api.writes import LARGE_TXN_BYTES, Writes
from revstore_member.replica.replica import Replica
from revstore_member.state.apply import validate, wire
from revstore_member.state.apply.comparisons import compares_ranges
from revstore_member.state.apply.txn import is_serializable
from revstore_member.state.auth.info import AuthInfo
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.plans import STEP_OPS, TxnPlan, all_ranges, make_query
from revstore_member.state.requests import Tag

PHYSICAL_POLL_S = 0.02
"""How often a physical compaction checks for progress."""

_parse_range = wire.client_parser(rpc_pb2.RangeRequest)
_KEY_TAG = tags.RANGE_KEY[0]


def methods(replica: Replica, range_durations: Durations | None = None) -> list[Method]:
    ranges = Ranges(replica, range_durations)
    prefix = "/etcdserverpb.KV/"
    puts = Writes(replica, Tag.PUT, validate.check_put_request)
    deletes = Deletes(replica)
    return [
        Method(prefix + "Range", MethodKind.UNARY, ranges.serve, batch=ranges.batch),
        puts.method(prefix + "Put"),
        deletes.method(prefix + "DeleteRange"),
        Txns(replica).method(prefix + "Txn"),
        *unary_methods(replica, "etcdserverpb.KV", Compact=_compact),
        stream_method(prefix + "RangeStream", RangeStreamer, replica),
    ]


def decode_range(message: bytes) -> RangeQuery:
    """Parse and validate a RangeRequest. Raises: ApiError, DecodeError."""
    size = len(message) - 2
    # Most reads are a tag, a length and a key. Reading the twelve absent fields from a
    # message would take a sixth of their time.
    if 0 < size < 128 and message[1] == size and message[0] == _KEY_TAG:
        return RangeQuery(message[2:])
    query = make_query(_parse_range(message))
    validate.check_query(query)
    return query


class Ranges:
    """Serves Range calls."""

    def __init__(self, replica: Replica, durations: Durations | None) -> None:
        def authorize(info: AuthInfo | None, query: RangeQuery) -> None:
            replica.auth.check_range(info, query.key, query.end)

        self._replica = replica
        self._reader = Reader(replica, range_response, authorize, durations)

    def serve(self, call: Call, message: bytes) -> None:
        try:
            query = decode_range(message)
            info = self._replica.authenticate(call.metadata())
        except ApiError as error:
            call.fail(error)
        except DecodeError as error:
            call.fail(errors.bad_request(str(error)))
        else:
            self._reader.submit(call, query, info, query.serializable)

    def batch(self, calls: CallBatch, messages: Sequence[bytes]) -> bool:
        """Serve calls together, unless one would be rejected; see ``Method.batch``."""
        try:
            queries = list(map(decode_range, messages))
            info = self._replica.authenticate(calls.metadata())
        except (ApiError, DecodeError):
            return False
        serializable = {query.serializable for query in queries}
        return self._reader.maybe_submit_all(calls, queries, info, serializable)


class Deletes(Writes):
    """Serves DeleteRange calls. One that returns its range waits for room first."""

    def __init__(self, replica: Replica) -> None:
        super().__init__(replica, Tag.DELETE_RANGE, validate.check_delete_request)

    def submit(
        self, call: Call, payload: bytes, plan: Any, info: AuthInfo | None
    ) -> None:
        if plan.prev_kv:
            propose = partial(super().submit, call, payload, plan, info)
            propose_with_room(self.replica, call, (plan,), propose)
        else:
            super().submit(call, payload, plan, info)


class Txns(Writes):
    """Serves Txn calls. A transaction that only reads does not go through the log."""

    def __init__(self, replica: Replica) -> None:
        super().__init__(
            replica,
            Tag.TXN,
            lambda plan: validate.check_txn_request(plan, replica.max_txn_ops),
        )
        self._reader = Reader(replica, txn_response, replica.auth.check_txn)

    def submit(
        self, call: Call, payload: bytes, plan: TxnPlan, info: AuthInfo | None
    ) -> None:
        replica = self.replica
        propose = self._propose if plan.has_ranges else super().submit
        if plan.is_read_only:
            self._reader.submit(call, plan, info, is_serializable(plan))
        elif self._reads_skipped_revision(plan):
            call.fail(errors.COMPACTED)
        elif (plan.is_nested or plan.has_ranges) and self._may_prescan(payload, plan):
            # The scan is only an optimization, so its errors are ignored.
            scan = replica.store.read(partial(replica.machine.prescans.scan, plan))
            replica.long_reads.run(
                scan, lambda _: propose(call, payload, plan, info), call.cancelled
            )
        else:
            propose(call, payload, plan, info)

    def _propose(
        self, call: Call, payload: bytes, plan: TxnPlan, info: AuthInfo | None
    ) -> None:
        propose = partial(super().submit, call, payload, plan, info)
        propose_with_room(self.replica, call, (*plan.success, *plan.failure), propose)

    def _reads_skipped_revision(self, plan: TxnPlan) -> bool:
        """Once it is logged, such a transaction would take effect, as it does in etcd."""
        skips = self.replica.store.skips
        return bool(skips) and any(
            query.revision and skips.end_of(query.revision)
            for query in all_ranges(plan)
        )

    def _may_prescan(self, payload: bytes, plan: TxnPlan) -> bool:
        # Searching thousands of nested operations for a comparison needs steps, too.
        is_large_tree = plan.is_nested and len(payload) > LARGE_TXN_BYTES
        return self.replica.mode.uses_steps and (is_large_tree or compares_ranges(plan))

    def maybe_submit_all(
        self,
        calls: CallBatch,
        data: Sequence[bytes],
        plans: list[Any],
        info: AuthInfo | None,
    ) -> bool:
        reads = [plan for plan in plans if plan.is_read_only]
        if not reads:
            if self.replica.store.skips and any(
                map(self._reads_skipped_revision, plans)
            ):
                return False
            # A group keeps all its responses and replaced rows in memory at once.
            is_one_step = sum([plan.width for plan in plans]) <= STEP_OPS
            return is_one_step and super().maybe_submit_all(calls, data, plans, info)
        return len(reads) == len(plans) and self._reader.maybe_submit_all(
            calls, plans, info, set(map(is_serializable, plans))
        )


def _compact(context: RequestContext, request: rpc_pb2.CompactionRequest) -> None:
    replica = context.replica
    call = context.call
    info = context.require_admin()

    def reply(result: ApplyResult) -> None:
        # A client that has left needs no wait, but the security log needs the outcome.
        if not request.physical or call.cancelled():
            reply_with(replica, call, result)
        elif replica.stopped:
            call.fail(errors.STOPPED)
        elif replica.store.removed_revision >= request.revision:
            replica.reclaim_space(
                context.then(partial(reply_with, replica, call, result))
            )
        else:
            replica.schedule(partial(reply, result), PHYSICAL_POLL_S)

    done = on_success(call, reply)
    replica.propose(Tag.COMPACTION, context.encode(request), request, done, info)
