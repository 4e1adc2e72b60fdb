"""etcdserverpb.KV: Range, Put, DeleteRange, Txn, Compact; see also ``range_stream``.

A call is parsed, validated and authorized, and then proposed or read after a read
barrier. The payload of a proposal is the client's own bytes.

Invariants:

1. Requests are validated and authorized before anything waits, so that invalid ones are
   cheap.
2. A read checks permissions after its barrier, with the identity from before it. If
   users or roles have changed meanwhile, it returns AUTH_OLD_REVISION.
3. A read that may take long goes on in later turns of the loop
   (``replica.read_scheduler``).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.api.messages import (
    answer_to,
    identify,
    identify_admin,
    reply_after,
    reply_parts,
    reply_with,
)
from revstore.api.quota import PUT_COST, txn_cost
from revstore.api.range_stream import RangeStreamer
from revstore.common.steps import Steps, advance, finish
from revstore.errors import ApiError, StorageError
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import Tag, parse
from revstore.state.apply.kv import apply_range, query_of, single_body
from revstore.state.apply.puts import PlainPut, read_put, read_txn_put
from revstore.state.apply.requests import parse_txn
from revstore.state.apply.txn import (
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
_parse_compact = rpc_pb2.CompactionRequest.FromString

PUT, DELETE_RANGE, TXN, COMPACTION = (
    int(Tag.PUT),
    int(Tag.DELETE_RANGE),
    int(Tag.TXN),
    int(Tag.COMPACTION),
)

LARGE_TXN_BYTES = 8192
"""Size from which a nested transaction is validated in steps."""
PHYSICAL_POLL_S = 0.02
"""Polling interval of a physical compaction."""


def only_key(message: bytes) -> bytes:
    """The key of a RangeRequest that has no other field, else nothing.

    Field 1 in protobuf's encoding is the byte 0x0a, the length and the key.
    """
    size = len(message) - 2
    if 0 < size < 128 and message[1] == size and message[0] == 0x0A:
        return message[2:]
    return b""


def methods(replica: Replica) -> list[Method]:
    """Return the methods of the service."""
    service = KvService(replica)
    unary = {
        "Range": service.range,
        "Put": service.put,
        "DeleteRange": service.delete_range,
        "Txn": service.txn,
        "Compact": service.compact,
    }
    found = [
        Method(path=f"/etcdserverpb.KV/{name}", kind=MethodKind.UNARY, unary=function)
        for name, function in unary.items()
    ]
    found.append(
        Method(
            path="/etcdserverpb.KV/RangeStream",
            kind=MethodKind.SERVER_STREAM,
            stream=partial(RangeStreamer, replica),
        )
    )
    return found


class KvService:
    """The unary methods, as ``UnaryFunction``."""

    __slots__ = ("_replica",)

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def put(self, call: Call, message: bytes) -> None:
        """Put."""
        plain = read_put(message)
        if plain is not None and self._propose_plain(call, PUT, message, plain):
            return
        replica = self._replica
        try:
            request = _parse_put(message)
            if not replica.has_space(PUT_COST + len(message)):
                replica.reject_for_space(call.fail)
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
            done = partial(self._answer, call)
            replica.propose(PUT, message, request, done, info)

    def _propose_plain(
        self, call: Call, tag: int, message: bytes, put: PlainPut
    ) -> bool:
        """Propose a put without parsing it; return False if it may be refused."""
        replica = self._replica
        if replica.auth.enabled or not replica.has_space(PUT_COST + len(message)):
            return False
        replica.propose(tag, message, put, partial(self._answer, call))
        return True

    def _answer(self, call: Call, result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            call.fail(result)
        else:
            call.reply(self._replica.header(result.revision) + result.body)

    def delete_range(self, call: Call, message: bytes) -> None:
        """DeleteRange."""
        replica = self._replica
        try:
            request = parse(_parse_delete, message)
            check_delete_request(request)
            info = identify(replica, call)
            if info is not None or replica.auth.enabled:
                replica.auth.check_delete(info, request)
        except ApiError as error:
            call.fail(error)
        else:
            done = partial(self._answer, call)
            replica.propose(DELETE_RANGE, message, request, done, info)

    def range(self, call: Call, message: bytes) -> None:
        """Range."""
        replica = self._replica
        try:
            key = only_key(message)
            if key and not replica.auth.enabled:
                # Most reads ask for one key and nothing else. Parsing and validating
                # such a request would take a third of the time.
                if replica.can_read_now():
                    call.reply(replica.header() + single_body(replica.store.get(key)))
                else:
                    replica.read(partial(self._read_key, call, key))
                return
            request = _parse_range(message)
            check_range_request(request)
            info = None
            if replica.auth.enabled:
                info = replica.authenticate(call.metadata())
        except ApiError as error:
            call.fail(error)
        except DecodeError as error:
            call.fail(errors.bad_request(str(error)))
        else:
            if request.serializable:
                self._read_range(call, request, info, None)
            else:
                replica.read(partial(self._read_range, call, request, info))

    def _read_key(self, call: Call, key: bytes, error: ApiError | None) -> None:
        """Read one key after the barrier."""
        replica = self._replica
        # Authentication may have been enabled during the barrier.
        if error is not None or replica.auth.enabled:
            self._read_range(call, rpc_pb2.RangeRequest(key=key), None, error)
            return
        try:
            row = replica.store.get(key)
        except ApiError as failure:
            call.fail(failure)
        else:
            call.reply(replica.header() + single_body(row))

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
                self._answer_range(call, request)
                return
            result = apply_range(replica.store, request)
        except ApiError as refused:
            call.fail(refused)
        else:
            reply_with(replica, call, result)

    def _answer_range(self, call: Call, request: rpc_pb2.RangeRequest) -> None:
        """Respond to a range request, in steps if it is long. Raises: ApiError."""
        replica = self._replica
        store = replica.store
        parts: list[bytes] = []
        begun = store.begin_range(
            query_of(request), lambda rows: parts.append(messages_field(2, rows))
        )
        if isinstance(begun, Totals):
            body = b"".join((*parts, totals_body(*begun)))
            reply_with(replica, call, ApplyResult(store.revision, body))
        else:
            self._reply_after(
                call, begun, lambda totals: [*parts, totals_body(*totals)]
            )

    def _reply_after(
        self, call: Call, steps: Steps[T], body: Callable[[T], list[bytes]]
    ) -> None:
        """Read keys at the current revision and respond.

        Permissions were checked before. If users or roles change meanwhile, the answer
        is AUTH_OLD_REVISION.
        """
        replica = self._replica
        revision, permissions = replica.store.revision, replica.auth.revision

        def parts(result: T) -> list[bytes]:
            if replica.auth.revision != permissions:
                raise errors.AUTH_OLD_REVISION.fresh()
            return [replica.header(revision), *body(result)]

        reply_after(replica, call, steps, parts)

    def txn(self, call: Call, message: bytes) -> None:
        """Txn."""
        plain = read_txn_put(message)
        if plain is not None and self._propose_plain(call, TXN, message, plain):
            return
        replica = self._replica
        try:
            request = parse(parse_txn, message)
            # A put takes at least four bytes, so most requests need no exact cost.
            if not replica.has_space(len(message) * (1 + PUT_COST // 4)):
                cost = txn_cost(request)
                if cost and not replica.has_space(cost):
                    replica.reject_for_space(call.fail)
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
        invalid: ApiError | None,
    ) -> None:
        """Authorize a validated transaction, and propose or read it."""
        if invalid is not None:
            call.fail(invalid)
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
            replica.propose(TXN, message, request, partial(self._answer, call), info)

        if any(compare.range_end for compare in request.compare):
            # The scan only saves time later, so its errors are ignored.
            scan = partial(replica.machine.prescans.scan, request.compare)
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
        except ApiError as refused:
            call.fail(refused)
        else:
            self._reply_after(call, steps, list)

    def compact(self, call: Call, message: bytes) -> None:
        """Compact. With ``physical``, wait until the space can be reused."""
        replica = self._replica
        try:
            request = parse(_parse_compact, message)
            info = identify_admin(replica, call)
        except ApiError as error:
            call.fail(error)
            return
        done = answer_to(replica, call)
        if request.physical:
            done = partial(self._compacted, call)
        replica.propose(COMPACTION, message, request, done, info)

    def _compacted(self, call: Call, result: ApplyResult | ApiError) -> None:
        if isinstance(result, ApiError):
            call.fail(result)
        else:
            self._compact_step(call, result)

    def _compact_step(self, call: Call, result: ApplyResult) -> None:
        """Run one step and schedule the next until the compaction is complete."""
        replica = self._replica
        if replica.stopped:
            call.fail(errors.STOPPED)
            return
        try:
            more = replica.store.compaction_step()
        except StorageError as error:
            text = f"revstore: compaction failed, restart the member: {error}"
            call.fail(ApiError(errors.Code.UNAVAILABLE, text))
            return
        if not replica.store.compaction_pending():
            reply_with(replica, call, result)
        elif not call.cancelled():
            # Without ``more`` it waits for a flush or for a reader of an old revision.
            delay = 0.0 if more else PHYSICAL_POLL_S
            replica.schedule(partial(self._compact_step, call, result), delay)
