"""Transactions: comparisons that select one of two lists of operations to run.

::

    store.txn(
        compare=[Compare.version("config", "=", 0)],
        success=[Put("config", "{}")],
        failure=[Get("config")],
    )
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Generic, Never, Self, SupportsIndex

import msgspec
from msgspec.structs import replace

from revstore.errors import UsageError
from revstore.proto import rpc_pb2
from revstore_library.store.arguments import (
    Span,
    make_explicit_span,
    make_span,
    prefix_span,
    to_number,
)
from revstore_library.store.conversion import Converter
from revstore_library.store.ttl_leases import check_ttl
from revstore_library.store.values import (
    DeleteResult,
    Key,
    PutResult,
    RangeResult,
    T,
    TxnResult,
    W_co,
    to_key,
)

OPERATORS = {
    "=": rpc_pb2.Compare.EQUAL,
    ">": rpc_pb2.Compare.GREATER,
    "<": rpc_pb2.Compare.LESS,
    "!=": rpc_pb2.Compare.NOT_EQUAL,
}


class Operation(msgspec.Struct, Generic[W_co], frozen=True):
    """A transaction operation: ``Put``, ``Get``, ``Delete`` or ``Txn``."""


class Put(Operation[W_co], frozen=True):
    """Set a key. It loses its deadline or lease, unless one of the options says so."""

    key: Key
    value: W_co
    """bytes or str, or any value that the store's codec accepts."""
    lease: SupportsIndex = 0
    prev_kv: bool = False
    ttl_s: float | None = None
    """Delete the key after this many seconds; see ``Store.put``."""
    keep_lease: bool = False
    """Leave the key's deadline or lease as it is. The key must exist."""


ExpiringPuts = list[tuple[rpc_pb2.PutRequest, float]]
"""The puts of a request that still need a lease, each with its ``ttl_s``."""


class Get(Operation[Never], frozen=True):
    """Read one key, a prefix or a range."""

    key: Key | None = None
    prefix: Key | None = None
    start: Key | None = None
    end: Key | None = None
    limit: int = 0
    revision: int = 0


class Delete(Operation[Never], frozen=True):
    """Delete one key, a prefix or a range."""

    key: Key | None = None
    prefix: Key | None = None
    start: Key | None = None
    end: Key | None = None
    prev_kv: bool = False


class Compare(msgspec.Struct, Generic[W_co], frozen=True):
    """A transaction condition; create one with a class method."""

    key: Key
    operator: str
    """One of ``=``, ``!=``, ``<`` and ``>``."""
    field: str
    operand: Any
    range_end: bytes = b""
    """Set by ``with_prefix`` and ``with_end``."""
    namespace: bytes | None = None
    """If set, the key lies under this prefix of the whole store, whichever namespace
    runs the transaction. The conditions of locks and jobs have it."""

    def __post_init__(self) -> None:
        if self.operator not in OPERATORS:
            known = " ".join(OPERATORS)
            raise UsageError(f"unknown operator {self.operator!r}; use one of {known}")

    @classmethod
    def version(cls, key: Key, operator: str, number: int) -> Compare[Never]:
        """Compare the key's version; 0 means that the key does not exist."""
        return Compare(key, operator, "version", number)

    @classmethod
    def create(cls, key: Key, operator: str, revision: int) -> Compare[Never]:
        """Compare ``create_revision``; 0 means that the key does not exist."""
        return Compare(key, operator, "create_revision", revision)

    @classmethod
    def mod(cls, key: Key, operator: str, revision: int) -> Compare[Never]:
        """Compare ``mod_revision``; 0 means that the key does not exist."""
        return Compare(key, operator, "mod_revision", revision)

    @classmethod
    def value(cls, key: Key, operator: str, value: T) -> Compare[T]:
        """Compare the value; always false if the key does not exist."""
        return Compare(key, operator, "value", value)

    @classmethod
    def lease(cls, key: Key, operator: str, lease: SupportsIndex) -> Compare[Never]:
        """Compare the lease that the key is attached to; 0 if there is none."""
        return Compare(key, operator, "lease", lease)

    def with_prefix(self) -> Self:
        """Return this condition for every key that starts with its key.

        If there is no such key, it is evaluated as for a key that does not exist.
        """
        key, range_end = make_span(None, self.key, None, None)
        return replace(self, key=key, range_end=range_end)

    def with_end(self, end: Key | None) -> Self:
        """Like ``with_prefix``, for all keys from its key to ``end``, exclusive.

        With None, the range has no end.
        """
        key, range_end = make_span(None, None, self.key, end)
        return replace(self, key=key, range_end=range_end)


Guard = Compare[T] | Sequence[Compare[T]]
"""Conditions that must be true when a transaction's function is committed."""

TARGETS = {
    "version": rpc_pb2.Compare.VERSION,
    "create_revision": rpc_pb2.Compare.CREATE,
    "mod_revision": rpc_pb2.Compare.MOD,
    "value": rpc_pb2.Compare.VALUE,
    "lease": rpc_pb2.Compare.LEASE,
}


class Txn(Operation[W_co], frozen=True):
    """A nested transaction."""

    compare: Sequence[Compare[W_co]] = ()
    success: Sequence[Operation[W_co]] = ()
    failure: Sequence[Operation[W_co]] = ()


def fill_request(
    request: rpc_pb2.TxnRequest,
    txn: Txn[Any],
    converter: Converter[Any],
    expiring: ExpiringPuts,
) -> None:
    """Encode a transaction into ``request``, and add to ``expiring``.

    Raises: UsageError, CodecError.
    """
    # Fill messages in place, because protobuf constructors copy their arguments.
    for compare in txn.compare:
        if not isinstance(compare, Compare):
            raise UsageError(
                f"{compare!r} is not a Compare; a transaction's conditions come first, "
                "so pass its operations as success=[...]"
            )
        operand, field = compare.operand, compare.field
        operand = (
            converter.dump(operand) if field == "value" else to_number(operand, field)
        )
        message = request.compare.add()
        message.key = to_key(compare.key)
        if compare.range_end:
            message.range_end = compare.range_end
        message.result, message.target = OPERATORS[compare.operator], TARGETS[field]
        setattr(message, field, operand)
        if compare.namespace:
            span = message.key, message.range_end
            message.key, message.range_end = prefix_span(compare.namespace, span)
    for op in txn.success:
        _fill_op(request.success.add(), op, converter, expiring)
    for op in txn.failure:
        _fill_op(request.failure.add(), op, converter, expiring)


def _fill_op(
    message: rpc_pb2.RequestOp,
    op: Operation[Any],
    converter: Converter[Any],
    expiring: ExpiringPuts,
) -> None:
    if isinstance(op, Put):
        put = message.request_put
        put.key, put.value = to_key(op.key), converter.dump(op.value)
        put.lease, put.prev_kv = to_number(op.lease, "lease"), op.prev_kv
        if op.ttl_s is not None or op.keep_lease:
            _fill_lifetime(put, op, expiring)
    elif isinstance(op, Txn):
        message.request_txn.SetInParent()
        fill_request(message.request_txn, op, converter, expiring)
    elif isinstance(op, Delete):
        delete = message.request_delete_range
        delete.key, delete.range_end = _span(op)
        delete.prev_kv = op.prev_kv
    elif isinstance(op, Get):
        get = message.request_range
        get.key, get.range_end = _span(op)
        get.limit = to_number(op.limit, "limit")
        get.revision = to_number(op.revision, "revision")
    else:
        raise UsageError(f"{op!r} is not an operation; use Put, Get, Delete or Txn")


def _fill_lifetime(
    put: rpc_pb2.PutRequest, op: Put[Any], expiring: ExpiringPuts
) -> None:
    if put.lease or (op.keep_lease and op.ttl_s is not None):
        raise UsageError("pass only one of ttl_s=, lease= and keep_lease=")
    if op.ttl_s is None:
        put.ignore_lease = True
    else:
        check_ttl(op.ttl_s)
        expiring.append((put, op.ttl_s))


def _span(op: Get | Delete) -> Span:
    return make_explicit_span(op.key, op.prefix, op.start, op.end)


def put_result(
    converter: Converter[T], response: rpc_pb2.PutResponse, revision: int = 0
) -> PutResult[T]:
    prev = converter.pair(response.prev_kv) if response.HasField("prev_kv") else None
    return PutResult(revision or response.header.revision, prev)


def delete_result(
    converter: Converter[T], response: rpc_pb2.DeleteRangeResponse, revision: int = 0
) -> DeleteResult[T]:
    prevs = tuple(map(converter.pair, response.prev_kvs))
    return DeleteResult(revision or response.header.revision, response.deleted, prevs)


def txn_result(
    converter: Converter[Any], response: rpc_pb2.TxnResponse, revision: int = 0
) -> TxnResult[Any]:
    """Decode a response. Nested results get the outermost transaction's revision."""
    revision = revision or response.header.revision
    results: list[PutResult | DeleteResult | RangeResult | TxnResult] = []
    for op in response.responses:
        kind = op.WhichOneof("response")
        if kind == "response_put":
            results.append(put_result(converter, op.response_put, revision))
        elif kind == "response_delete_range":
            results.append(delete_result(converter, op.response_delete_range, revision))
        elif kind == "response_range":
            selected = op.response_range
            pairs = tuple(map(converter.pair, selected.kvs))
            results.append(RangeResult(pairs, selected.count, selected.more))
        else:
            results.append(txn_result(converter, op.response_txn, revision))
    return TxnResult(response.succeeded, revision, tuple(results))
