"""Parsers for the requests in log entries. Puts and transactions become ``plans``.

Invariants:

1. ``PARSERS`` read the log, and ``read_request`` reads a client's bytes. The bytes that
   it returns for the log give the same plan on every member (see ``wire``).
2. protobuf's parser fails at 100 nested messages, and each nested transaction adds two
   levels. ``parse_txn`` parses deeper transactions one level at a time.
3. The kernel accepts only small requests that are valid, and returns the same plans.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from google.protobuf.message import DecodeError

from revstore import errors
from revstore.common.kernels import Kernel
from revstore.proto import rpc_pb2, tags
from revstore.proto._pool import message_class
from revstore.proto.opaque import make_opaque
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore.proto.varint import varint
from revstore_member.state.apply import wire
from revstore_member.state.apply.wire import TXN_DEPTH_MAX
from revstore_member.state.plans import plan_put, plan_txn
from revstore_member.state.requests import Tag

if TYPE_CHECKING:
    from revstore_member.state.apply import decode_kernel


_DEEP_LEVELS = 25
"""Half of the nested transactions that protobuf's parser accepts."""
_TXN_SUCCESS = tags.tag(rpc_pb2.TxnRequest, "success")
_OP_TXN = tags.tag(rpc_pb2.RequestOp, "request_txn")

_KERNEL: Kernel[decode_kernel.Code] = Kernel("revstore_member.state.apply", "decode")
_KERNEL_TAGS = frozenset(map(int, (Tag.PUT, Tag.DELETE_RANGE, Tag.TXN)))


def maybe_decode_valid(tag: int, message: bytes, ops_max: int) -> Any:
    """Return a valid request's plan, or None if it must be parsed and validated."""
    if _KERNEL.code is None or tag not in _KERNEL_TAGS:
        return None
    plan = _KERNEL.code.decode(tag, message, ops_max)
    if type(plan) is str:
        _KERNEL.decline(plan)
        return None
    return plan


def decode_valid(
    tag: int, messages: Sequence[bytes], ops_max: int
) -> tuple[list[Any], Sequence[int]]:
    """Like ``maybe_decode_valid``; also return the positions that are left to fill.

    Kernel: ``decode_kernel.decode_all`` (tests/system/kernels/compare_writes.py).
    """
    if _KERNEL.code is None or tag not in _KERNEL_TAGS:
        return [None] * len(messages), range(len(messages))
    plans, declined = _KERNEL.code.decode_all(tag, messages, ops_max)
    for position in declined:
        _KERNEL.decline(str(plans[position]))
    return plans, declined


def read_request(tag: int, data: bytes, ops_max: int) -> tuple[bytes, Any]:
    """Parse a client's request; return the bytes to propose, and their plan.

    Kernel: ``decode_kernel.decode`` (tests/system/kernels/compare_writes.py).

    Raises:
        DecodeError: the bytes are not a request of this kind.
        ApiError: TOO_MANY_OPS.
    """
    message = _CLIENT_PARSERS[tag](data)
    payload = wire.encode(message)
    if type(message) is rpc_pb2.PutRequest:
        return payload, plan_put(message)
    if type(message) is not rpc_pb2.TxnRequest:
        return payload, message
    plan = plan_txn(message, ops_max)
    if plan.is_nested and _is_deep(payload):
        # The native library overlooks unknown fields below 31 nested transactions.
        message = _parse_by_level(payload)
        return message.SerializeToString(), plan_txn(message)
    return payload, plan


def _is_deep(txn: bytes) -> bool:
    """Return whether a transaction has about ``_DEEP_LEVELS`` levels or more.

    Walking a large tree would hold up the loop. So the parser is asked instead whether
    the transaction still fits below that many more levels.
    """
    if txn.count(_OP_TXN) < _DEEP_LEVELS:
        return False
    prefix = b""
    for tag in (_OP_TXN, _TXN_SUCCESS) * _DEEP_LEVELS:
        prefix = tag + varint(len(prefix) + len(txn)) + prefix
    try:
        rpc_pb2.TxnRequest.FromString(prefix + txn)
    except DecodeError:
        return True
    return False


def parse_txn(data: bytes) -> rpc_pb2.TxnRequest:
    """Parse a transaction with up to ``TXN_DEPTH_MAX`` nested levels.

    Raises:
        DecodeError: the bytes are not a transaction.
        ApiError: TOO_MANY_OPS if it is nested too deeply.
    """
    try:
        return rpc_pb2.TxnRequest.FromString(data)
    except DecodeError:
        return _parse_by_level(data)


def _parse_by_level(data: bytes) -> rpc_pb2.TxnRequest:
    request = rpc_pb2.TxnRequest()
    _fill(request, data, TXN_DEPTH_MAX)
    return request


def _fill(request: rpc_pb2.TxnRequest, data: bytes, levels: int) -> None:
    """Parse one level, then recurse into the nested transactions."""
    if levels < 0:
        raise errors.TOO_MANY_OPS.fresh()
    flat = _flat_txn_class().FromString(data)
    flat.DiscardUnknownFields()
    request.compare.MergeFrom(flat.compare)
    for branch in ("success", "failure"):
        for flat_op in getattr(flat, branch):
            op = getattr(request, branch).add()
            kind = flat_op.WhichOneof("request")
            if kind == "request_txn":
                op.request_txn.SetInParent()
                _fill(op.request_txn, flat_op.request_txn, levels - 1)
            elif kind is not None:
                getattr(op, kind).CopyFrom(getattr(flat_op, kind))


@cache
def _flat_txn_class() -> Any:
    """Return a class for a TxnRequest whose nested transactions are bytes."""
    descriptors = [rpc_pb2.TxnRequest.DESCRIPTOR, rpc_pb2.RequestOp.DESCRIPTOR]
    return make_opaque(descriptors, {"request_txn"})


def request_name(tag: int) -> str:
    """Return the name of a request's message type, such as ``PutRequest``."""
    message_type: Any = InternalRaftRequest.DESCRIPTOR.fields_by_number[
        tag
    ].message_type
    return str(message_type.name)


_KINDS: dict[int, Any] = {
    field.number: message_class(field.message_type)
    for field in InternalRaftRequest.DESCRIPTOR.fields
    if field.message_type is not None and field.name not in ("header", "v2")
}
_CLIENT_PARSERS = {tag: wire.client_parser(kind) for tag, kind in _KINDS.items()}
_CLIENT_PARSERS[Tag.TXN] = wire.client_parser(rpc_pb2.TxnRequest, parse_txn)

PARSERS: dict[int, Callable[[bytes], Any]] = {
    tag: partial(wire.parse, kind, kind.FromString) for tag, kind in _KINDS.items()
}
"""Parsers for logged requests, keyed by InternalRaftRequest field number."""
_parse_logged_put = PARSERS[Tag.PUT]
_parse_logged_txn = partial(wire.parse, rpc_pb2.TxnRequest, parse_txn)
PARSERS[Tag.PUT] = lambda data: plan_put(_parse_logged_put(data))
PARSERS[Tag.TXN] = lambda data: plan_txn(_parse_logged_txn(data))
