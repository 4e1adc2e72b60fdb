"""The etcdserverpb.KV service; see also ``range_stream``.

Writes are proposed using the original request bytes. Reads wait for a read barrier.
This is the hot path, so it avoids the overhead of ``RequestContext``.

Invariants:

1. Requests are validated and authorized up front, so rejecting them is cheap.
2. A read identifies the caller before its barrier and checks permissions after it. If
   users or roles change in between, it fails with AUTH_OLD_REVISION.
3. Long reads are spread over several loop iterations (``replica.read_scheduler``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from io import BytesIO
from typing import TypeVar

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.api.messages import (
    RequestContext,
    join_in_steps,
    on_success,
    reply_callback,
    reply_parts,
    reply_with,
    stream_method,
    unary_methods,
)
from revstore.api.plain_puts import SingleCall, maybe_propose_puts
from revstore.api.range_stream import RangeStreamer
from revstore.api.write_cost import PUT_COST, txn_cost
from revstore.common.steps import Steps, advance, finish, within
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import Call, CallBatch, Method, MethodKind
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import Tag, parse
from revstore.state.apply.comparisons import compares_ranges
from revstore.state.apply.kv import apply_range, make_query, single_key_body
from revstore.state.apply.requests import parse_txn
from revstore.state.apply.txn import (
    is_nested,
    is_read_only,
    is_serializable,
    read_txn,
    reads_single_keys,
)
from revstore.state.apply.validate import (
    check_delete_request,
    check_put_request,
    check_range_request,
    check_txn_in_steps,
    check_txn_request,
)
from revstore.state.auth.info import AuthInfo
from revstore.state.mvcc.query import totals_body
from revstore.state.mvcc.ranges import Totals
from revstore.state.mvcc.records import messages_field
from revstore.types import ApplyResult

T = TypeVar("T")

_parse_range = rpc_pb2.RangeRequest.FromString
_parse_put = rpc_pb2.PutRequest.FromString
_parse_delete = rpc_pb2.DeleteRangeRequest.FromString

PUT, DELETE_RANGE, TXN = int(Tag.PUT), int(Tag.DELETE_RANGE), int(Tag.TXN)

LARGE_TXN_BYTES = 8192
"""Transactions larger than this are validated in steps."""
BATCH_ROW_BYTES_MAX = 64 * 1024
"""Larger rows are answered one by one, so that they are not all in memory at once."""
PHYSICAL_POLL_S = 0.02
"""How often a physical compaction checks for progress."""


def _parse_key_only(message: bytes) -> bytes:
    """Return the key from a RangeRequest with no other fields; otherwise, ``b''``.

    Protobuf encodes field 1 as the byte 0x0a, followed by the length and the key.
    """
    size = len(message) - 2
    if 0 < size < 128 and message[1] == size and message[0] == 0x0A:
        return message[2:]
    return b""


def methods(replica: Replica) -> list[Method]:
    service, prefix = KvService(replica), "/etcdserverpb.KV/"
    puts = partial(maybe_propose_puts, replica, PUT)
    txns = partial(maybe_propose_puts, replica, TXN)
    return [
        Method(prefix + "Range", MethodKind.UNARY, service.range, batch=service.gets),
        Method(prefix + "Put", MethodKind.UNARY, service.put, batch=puts),
        Method(prefix + "DeleteRange", MethodKind.UNARY, service.delete_range),
        Method(prefix + "Txn", MethodKind.UNARY, service.txn, batch=txns),
        *unary_methods(replica, "etcdserverpb.KV", Compact=_compact),
        stream_method(prefix + "RangeStream", RangeStreamer, replica),
    ]


class KvService:
    __slots__ = ("_replica",)

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def put(self, call: Call, message: bytes) -> None:
        replica = self._replica
        if maybe_propose_puts(replica, PUT, SingleCall(call), (message,)):
            return
        try:
            request = _parse_put(message)
            if not replica.has_space(PUT_COST + len(message)):
                replica.reject_over_quota(call.fail)
                return
            check_put_request(request)
            info = None
            if replica.auth.enabled:
                info = replica.authenticate(call.metadata())
                replica.auth.check_put(info, request)
        except ApiError as error:
            call.fail(error)
        except DecodeError as error:
            call.fail(errors.bad_request(str(error)))
        else:
            done = reply_callback(replica, call)
            replica.propose(PUT, message, request, done, info)

    def delete_range(self, call: Call, message: bytes) -> None:
        replica = self._replica
        try:
            request = parse(_parse_delete, message)
            check_delete_request(request)
            info = None
            if replica.auth.enabled:
                info = replica.authenticate(call.metadata())
                replica.auth.check_delete(info, request)
        except ApiError as error:
            call.fail(error)
        else:
            done = reply_callback(replica, call)
            replica.propose(DELETE_RANGE, message, request, done, info)

    def range(self, call: Call, message: bytes) -> None:
        replica = self._replica
        try:
            key = _parse_key_only(message)
            if key and not replica.auth.enabled:
                # Most reads ask for one key and nothing else. Parsing and validating
                # such a request would account for a third of its cost.
                if replica.can_read_now():
                    call.reply(
                        replica.header() + single_key_body(replica.store.get(key))
                    )
                else:
                    replica.read(partial(self._read_keys, SingleCall(call), [key]))
                return
            request = _parse_range(message)
            check_range_request(request)
            info = None
            if replica.auth.enabled:
                info = replica.authenticate(call.metadata())
        except ApiError as error:
            call.fail(error)
        except StorageError as error:
            call.fail(errors.storage_failure(error))
        except DecodeError as error:
            call.fail(errors.bad_request(str(error)))
        else:
            if request.serializable:
                self._read_range(call, request, info, None)
            else:
                replica.read(partial(self._read_range, call, request, info))

    def gets(self, calls: CallBatch, messages: Sequence[bytes]) -> bool:
        """Read single keys after a shared barrier; see ``Method.batch``."""
        keys = list(map(_parse_key_only, messages))
        if self._replica.auth.enabled or not all(keys):
            return False
        self._replica.read(partial(self._read_keys, calls, keys))
        return True

    def _read_keys(
        self, calls: CallBatch, keys: list[bytes], error: ApiError | None
    ) -> None:
        """Read each call's key, after the barrier."""
        replica = self._replica
        # Authentication may have been enabled during the barrier.
        if error is None and not replica.auth.enabled:
            # After an error, read the keys one by one, so that only some calls fail.
            with suppress(ApiError, StorageError):
                if responses := self._read_small_rows(keys):
                    calls.reply(responses)
                    return
        for call, key in zip(calls.split(), keys, strict=True):
            self._read_range(call, rpc_pb2.RangeRequest(key=key), None, error)

    def _read_small_rows(self, keys: list[bytes]) -> list[bytes] | None:
        """Return each key's response, or None if one of them is large."""
        header, get = self._replica.header(), self._replica.store.get
        responses = []
        for key in keys:
            row = get(key)
            if row is not None and len(row) > BATCH_ROW_BYTES_MAX:
                return None
            responses.append(header + single_key_body(row))
        return responses

    def _read_range(
        self,
        call: Call,
        request: rpc_pb2.RangeRequest,
        info: AuthInfo | None,
        error: ApiError | None,
    ) -> None:
        """Read from the local store, after the barrier."""
        if error is not None:
            call.fail(error)
            return
        replica = self._replica
        try:
            auth = replica.auth
            if auth.enabled:
                auth.check_range(info, request.key, request.range_end)
            if request.range_end:
                self._reply_range(call, request)
                return
            result = apply_range(replica.store, request)
        except ApiError as failure:
            call.fail(failure)
        except StorageError as exc:
            call.fail(errors.storage_failure(exc))
        else:
            reply_with(replica, call, result)

    def _reply_range(self, call: Call, request: rpc_pb2.RangeRequest) -> None:
        """Respond to a range request, in steps if it is large."""
        replica = self._replica
        # Copy each block into the response while it is still in the CPU cache.
        response = BytesIO()
        response.write(replica.header())
        scan = replica.store.begin_range(
            make_query(request), lambda rows: response.write(messages_field(2, rows))
        )

        def encode(totals: Totals) -> list[bytes]:
            response.write(totals_body(*totals))
            return [response.getvalue()]

        if isinstance(scan, Totals):
            reply_parts(call, encode(scan))
        else:
            self._reply_after(call, scan, encode)

    def _reply_after(
        self, call: Call, steps: Steps[T], encode: Callable[[T], list[bytes]]
    ) -> None:
        """Run an authorized read, then respond with the parts from ``encode``."""
        replica = self._replica
        auth_revision = replica.auth.revision

        def respond() -> Steps[bytes]:
            parts = encode((yield from steps))
            if replica.auth.revision != auth_revision:
                raise errors.AUTH_OLD_REVISION.fresh()
            return (yield from join_in_steps(parts))

        # ``steps`` must be closed even if the read is canceled before it starts.
        work = within(closing(steps), respond())
        replica.read_scheduler.run(work, on_success(call, call.reply), call.cancelled)

    def txn(self, call: Call, message: bytes) -> None:
        replica = self._replica
        if maybe_propose_puts(replica, TXN, SingleCall(call), (message,)):
            return
        try:
            request = parse(parse_txn, message)
            # Each put takes at least four bytes, which gives an upper bound on the
            # cost. Compute the exact cost only if that bound exceeds the quota.
            if not replica.has_space(len(message) * (1 + PUT_COST // 4)):
                cost = txn_cost(request)
                if cost and not replica.has_space(cost):
                    replica.reject_over_quota(call.fail)
                    return
            if len(message) > LARGE_TXN_BYTES:
                steps = check_txn_in_steps(request, replica.max_txn_ops)
                if advance(steps):
                    done = partial(self._run_txn, call, message, request)
                    replica.read_scheduler.run(steps, done, call.cancelled)
                    return
            else:
                check_txn_request(request, replica.max_txn_ops)
        except ApiError as error:
            call.fail(error)
        else:
            self._run_txn(call, message, request, None)

    def _run_txn(
        self,
        call: Call,
        message: bytes,
        request: rpc_pb2.TxnRequest,
        validation_error: ApiError | None,
    ) -> None:
        """Authorize a validated transaction, then propose it or serve it as a read."""
        if validation_error is not None:
            call.fail(validation_error)
            return
        replica = self._replica
        try:
            info = None
            if replica.auth.enabled:
                info = replica.authenticate(call.metadata())
                replica.auth.check_txn(info, request)
        except ApiError as error:
            call.fail(error)
            return
        if not is_read_only(request):
            self._propose_txn(call, message, request, info)
        elif is_serializable(request):
            self._read_txn(call, request, info, None)
        else:
            replica.read(partial(self._read_txn, call, request, info))

    def _propose_txn(
        self,
        call: Call,
        message: bytes,
        request: rpc_pb2.TxnRequest,
        info: AuthInfo | None,
    ) -> None:
        replica = self._replica

        def propose(_: object = None) -> None:
            replica.propose(TXN, message, request, reply_callback(replica, call), info)

        # Searching thousands of nested operations for a comparison needs steps, too.
        is_large_tree = len(message) > LARGE_TXN_BYTES and is_nested(request)
        if is_large_tree or compares_ranges(request):
            # The scan is only an optimization, so its errors are ignored.
            scan = partial(replica.machine.prescans.scan, request)
            replica.read_scheduler.run(
                replica.store.read(scan), propose, call.cancelled
            )
        else:
            propose()

    def _read_txn(
        self,
        call: Call,
        request: rpc_pb2.TxnRequest,
        info: AuthInfo | None,
        error: ApiError | None,
    ) -> None:
        if error is not None:
            call.fail(error)
            return
        replica = self._replica
        try:
            if replica.auth.enabled:
                replica.auth.check_txn(info, request)
            if reads_single_keys(request):
                body = finish(read_txn(replica.store.begin_read(), request))
                reply_parts(call, [replica.header(), *body])
                return
            steps = replica.store.read(lambda txn: read_txn(txn, request))
        except ApiError as failure:
            call.fail(failure)
        else:
            header = replica.header()
            self._reply_after(call, steps, lambda body: [header, *body])


def _compact(context: RequestContext, request: rpc_pb2.CompactionRequest) -> None:
    replica, call, info = context.replica, context.call, context.require_admin()

    def reply(result: ApplyResult) -> None:
        if not request.physical or replica.store.removed_revision >= request.revision:
            reply_with(replica, call, result)
        elif replica.stopped:
            call.fail(errors.STOPPED)
        elif not call.cancelled():
            replica.schedule(partial(reply, result), PHYSICAL_POLL_S)

    done = on_success(call, reply)
    replica.propose(Tag.COMPACTION, context.payload, request, done, info)
