"""Rules for the known differences from etcd 3.4.23; docs/reference/compatibility.md has details.

A rule maps an operation and etcd's response to the response expected from revstore. A
run fails if a rule is never used: either the difference is gone, or the run does not
exercise it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from google.protobuf.message import Message

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as rpc
from tests.support.differential.ops import TXN_OPS_MAX

DIFFERENCES = (
    "sort option",
    "twice in one revision",
    "hash revision",
    "hash at the compact revision",
    "negative hash revision",
    "negative watch",
    "progress with a future watch",
    "progress without watchers",
    "kept tombstone",
    "watch id reuse",
    "nested puts under NOSPACE",
    "order of errors",
    "alarm header",
    "range stream",
    "range stream sort",
)

ORDERS = frozenset(rpc.RangeRequest.SortOrder.values())
TARGETS = frozenset(rpc.RangeRequest.SortTarget.values())
SORT_UNSUPPORTED = "RangeStream does not support custom sort orders"
FILTERS_UNSUPPORTED = "RangeStream does not support revision filters"

REVISION_FILTERS = [
    f"{bound}_{kind}_revision" for kind in ("mod", "create") for bound in ("min", "max")
]


class Differences:
    """The rules, and how often each was used."""

    def __init__(self) -> None:
        self.used: Counter[str] = Counter()
        self.no_space = False
        """True while the NOSPACE alarm is active."""

    def use(self, name: str) -> None:
        """Count one use of a listed difference."""
        assert name in DIFFERENCES, name
        self.used[name] += 1

    def unused(self) -> list[str]:
        """Return the differences that were never exercised."""
        return [name for name in DIFFERENCES if not self.used[name]]

    def rejection(self, request: Message) -> ApiError | None:
        """Return revstore's expected error if the request must not go to etcd."""
        if not all(map(valid_sort, ranges(request))):
            self.use("sort option")
            return errors.INVALID_SORT_OPTION
        if isinstance(request, rpc.TxnRequest):
            if self.no_space and not has_put(request) and has_put(request, nested=True):
                self.use("nested puts under NOSPACE")
                return errors.NO_SPACE
            conflicts = not is_disjoint(request, etcd=False)
            etcd_misses_it = conflicts and is_disjoint(request, etcd=True)
            if etcd_misses_it and well_formed(request, TXN_OPS_MAX):
                self.use("twice in one revision")
                return errors.DUPLICATE_KEY
        return None

    def expected(self, request: Any, response: Any, revision: int) -> Any:
        """Convert etcd's response into the one expected from revstore."""
        if isinstance(response, rpc.HashKVResponse):
            self.use("hash revision")
            response.hash_revision = max(request.revision, 0) or revision
        if isinstance(response, rpc.AlarmResponse):
            self.use("alarm header")
            response.header.revision = revision
        return response

    def is_earlier_error(self, request: Any, response: Any, actual: Any) -> bool:
        """Return whether a transaction may fail with ``actual`` before etcd's error.

        tests/etcd/agreement checks the exact error, against etcd 3.7.
        """
        put_errors = (errors.LEASE_NOT_FOUND, errors.KEY_NOT_FOUND)
        if not isinstance(request, rpc.TxnRequest) or response not in put_errors:
            return False
        possible = list(possible_errors(request))
        if actual == response or actual not in possible:
            return False
        self.use("order of errors")
        return response in possible[possible.index(actual) :]

    def range_stream(self, request: rpc.RangeRequest, response: Any) -> Any:
        """Convert etcd's Range response into the one expected from RangeStream."""
        self.use("range stream")
        if not request.key:
            return response
        if not valid_sort(request):
            return errors.INVALID_SORT_OPTION
        order, target = request.sort_order, request.sort_target
        custom_sort = order == request.DESCEND or target != request.KEY
        if custom_sort or any(getattr(request, name) for name in REVISION_FILTERS):
            self.use("range stream sort")
            message = SORT_UNSUPPORTED if custom_sort else FILTERS_UNSUPPORTED
            return ApiError(errors.Code.UNIMPLEMENTED, message)
        return response

    def history_from(self, start: int, compacted: int, events: list[Any]) -> list[Any]:
        """Return the events that both servers must send to a watcher from ``start``."""
        if start != compacted or not events:
            return events
        kept = [
            event
            for event in events
            if event.kv.mod_revision != compacted or event.type != event.DELETE
        ]
        if len(kept) < len(events):
            self.use("kept tombstone")
        return kept


def valid_sort(request: rpc.RangeRequest) -> bool:
    """Return whether the sort options are known enum values."""
    return request.sort_order in ORDERS and request.sort_target in TARGETS


def ranges(request: Message) -> Iterable[rpc.RangeRequest]:
    """Yield the ranges in a request that have a key, including nested ones."""
    if isinstance(request, rpc.RangeRequest) and request.key:
        yield request
    elif isinstance(request, rpc.TxnRequest):
        for op in (*request.success, *request.failure):
            yield from ranges(op.request_range)
            yield from ranges(op.request_txn)


def possible_errors(txn: rpc.TxnRequest) -> Iterable[ApiError]:
    """Yield the errors that depend on the store, in the order of their checks."""
    for op in (*txn.success, *txn.failure):
        if op.request_range.revision:
            yield from (errors.FUTURE_REV, errors.COMPACTED)
        if op.request_put.lease:
            yield errors.LEASE_NOT_FOUND
        if op.request_put.ignore_value or op.request_put.ignore_lease:
            yield errors.KEY_NOT_FOUND
        yield from possible_errors(op.request_txn)


def well_formed(txn: rpc.TxnRequest, ops_max: int) -> bool:
    """Return whether a transaction passes all checks up to the duplicate key check."""
    ops = max(len(txn.compare), len(txn.success), len(txn.failure))
    if ops > ops_max or not all(compare.key for compare in txn.compare):
        return False
    for op in (*txn.success, *txn.failure):
        kind = op.WhichOneof("request")
        if kind == "request_txn":
            if not well_formed(op.request_txn, ops_max - ops):
                return False
        elif kind is None or not getattr(op, kind).key:
            return False
        put = op.request_put
        if (put.ignore_value and put.value) or (put.ignore_lease and put.lease):
            return False
    return True


def has_put(txn: rpc.TxnRequest, *, nested: bool = False) -> bool:
    """Return whether a transaction has a put, optionally searching nested ones."""
    return any(
        op.HasField("request_put") or (nested and has_put(op.request_txn, nested=True))
        for op in (*txn.success, *txn.failure)
    )


Span = tuple[bytes, bytes]


def is_disjoint(txn: rpc.TxnRequest, *, etcd: bool) -> bool:
    """Return whether no branch puts a key twice, or puts a key that it deletes.

    With ``etcd``, apply etcd's weaker interval tree check.
    """
    try:
        for branch in (txn.success, txn.failure):
            _collect(branch, etcd=etcd)
    except _DuplicateError:
        return False
    return True


class _DuplicateError(Exception):
    pass


def _collect(
    branch: Iterable[rpc.RequestOp], *, etcd: bool
) -> tuple[set[bytes], list[Span]]:
    """Return a branch's puts and deletes, including nested ones.

    The branch's own operations form one part, and each nested transaction forms
    another, whose branches are checked separately. No part may put a key that another
    deletes. etcd checks only the deletes of earlier parts, and orders the branch's own
    deletes first and its own puts last.
    """
    direct_puts: list[bytes] = []
    direct_spans: list[Span] = []
    parts: list[tuple[set[bytes], list[Span]]] = []
    for op in branch:
        if op.HasField("request_delete_range"):
            delete = op.request_delete_range
            direct_spans.append((delete.key, delete.range_end))
        elif op.HasField("request_put"):
            direct_puts.append(op.request_put.key)
        elif op.HasField("request_txn"):
            puts, spans = _collect(op.request_txn.success, etcd=etcd)
            more_puts, more_spans = _collect(op.request_txn.failure, etcd=etcd)
            parts.append((puts | more_puts, spans + more_spans))
    if len(set(direct_puts)) < len(direct_puts):
        raise _DuplicateError
    parts = [(set(), direct_spans), *parts, (set(direct_puts), [])]
    all_puts: set[bytes] = set()
    for index, (puts, _) in enumerate(parts):
        others = parts[:index] if etcd else parts[:index] + parts[index + 1 :]
        spans = [span for _, deletes in others for span in deletes]
        if puts & all_puts or any(_covered(key, spans, etcd=etcd) for key in puts):
            raise _DuplicateError
        all_puts |= puts
    return all_puts, [span for _, deletes in parts for span in deletes]


def _covered(key: bytes, spans: Iterable[Span], *, etcd: bool) -> bool:
    for start, end in spans:
        if not end:
            if key == start:
                return True
        elif key >= start and (key < end or (end == b"\x00" and not etcd)):
            return True
    return False
