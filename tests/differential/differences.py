"""Every known difference between revstore and etcd 3.4.23, with its reason.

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
from tests.differential.ops import TXN_OPS_MAX

DIFFERENCES = {
    "sort option": (
        "3.6 rejects unknown sort orders and targets with InvalidSortOption; 3.4.23 "
        "ignores an unknown order and crashes on an unknown target"
    ),
    "twice in one revision": (
        "a key that a branch puts may not lie in a range that it deletes; etcd's check "
        "misses deletes to the end of the key space and those of a later sibling"
    ),
    "hash revision": "3.6 reports the hashed revision in hash_revision",
    "hash at the compact revision": (
        "3.6 hashes the compacted revision, too, and remembers the hashes of the last "
        "compactions; 3.4.23 returns Compacted"
    ),
    "negative hash revision": (
        "a negative revision of HashKV means the current one, as it does for Range; "
        "etcd then hashes nothing at all"
    ),
    "negative watch": (
        "3.6 rejects a negative start revision without creating a watcher; 3.4.23 "
        "creates one and uses the number as is"
    ),
    "progress beside a future watch": (
        "3.6 responds to a progress request only once every watcher on the stream has "
        "started; 3.4.23 responds immediately"
    ),
    "kept tombstone": (
        "3.6 keeps a deletion at the compacted revision, so that a watch from there "
        "sees it; 3.4.23 removes it"
    ),
    "id of an ended watch": (
        "the id of a watcher canceled by compaction can be reused; etcd keeps it "
        "reserved, and still responds to a request to cancel it"
    ),
    "nested puts without space": (
        "puts in nested transactions need room, too, since 2026's patches (#22139)"
    ),
    "alarm header": "the Alarm response has had a header since 3.5",
    "range stream": "RangeStream is new in 3.7; it is compared with etcd's Range",
    "range stream sort": "RangeStream supports key order only, as in 3.7",
}
"""Name -> reason."""

ORDERS = frozenset(rpc.RangeRequest.SortOrder.values())
TARGETS = frozenset(rpc.RangeRequest.SortTarget.values())
CUSTOM_SORT = "RangeStream does not support custom sort orders"
REVISION_FILTER = "RangeStream does not support revision filters"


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

    def not_for_etcd(self, request: Message) -> ApiError | None:
        """Return revstore's expected error if etcd 3.4.23 must not get the request."""
        if (
            isinstance(request, rpc.RangeRequest)
            and request.key
            and not valid_sort(request)
        ):
            self.use("sort option")
            return errors.INVALID_SORT_OPTION
        if isinstance(request, rpc.TxnRequest):
            if not all(map(valid_sort, ranges(request))):
                self.use("sort option")
                return errors.INVALID_SORT_OPTION
            if self.no_space and not puts(request) and puts(request, nested=True):
                self.use("nested puts without space")
                return errors.NO_SPACE
            twice = admitted(request, etcd=True) and not admitted(request, etcd=False)
            if twice and well_formed(request, TXN_OPS_MAX):
                self.use("twice in one revision")
                return errors.DUPLICATE_KEY
        return None

    def for_etcd(self, request: Message) -> Message:
        """Translate a request that etcd would interpret differently."""
        if isinstance(request, rpc.HashKVRequest) and request.revision < 0:
            self.use("negative hash revision")
            return rpc.HashKVRequest()
        return request

    def expected(self, request: Message, response: Any, head: int) -> Any:
        """Convert etcd's response into the one expected from revstore."""
        if isinstance(request, rpc.HashKVRequest) and not isinstance(
            response, ApiError
        ):
            self.use("hash revision")
            response.hash_revision = max(request.revision, 0) or head
        if isinstance(response, rpc.AlarmResponse):
            self.use("alarm header")
            response.header.revision = head
        return response

    def compacted_hash(self, known: rpc.HashKVResponse, compacted: int) -> list[Any]:
        """Return the allowed responses to HashKV at a compacted revision.

        ``known`` is etcd's response from before the compaction. Compaction hashes are
        cached for a while; on a miss, the compact revision itself is rehashed.
        """
        self.use("hash at the compact revision")
        if known.hash_revision == compacted:
            return [known]
        return [known, errors.COMPACTED]

    def range_stream(self, request: rpc.RangeRequest, response: Any) -> Any:
        """Convert etcd's Range response into the one expected from RangeStream."""
        self.use("range stream")
        if not request.key:
            return response
        if not valid_sort(request):
            return errors.INVALID_SORT_OPTION
        custom = request.sort_order != rpc.RangeRequest.NONE and (
            request.sort_order != rpc.RangeRequest.ASCEND
            or request.sort_target != rpc.RangeRequest.KEY
        )
        if custom:
            self.use("range stream sort")
            return ApiError(errors.Code.UNIMPLEMENTED, CUSTOM_SORT)
        if any(
            (
                request.min_mod_revision,
                request.max_mod_revision,
                request.min_create_revision,
                request.max_create_revision,
            )
        ):
            self.use("range stream sort")
            return ApiError(errors.Code.UNIMPLEMENTED, REVISION_FILTER)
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


def ranges(txn: rpc.TxnRequest) -> Iterable[rpc.RangeRequest]:
    """Yield a transaction's range requests, including nested ones."""
    for op in (*txn.success, *txn.failure):
        if op.HasField("request_range"):
            yield op.request_range
        elif op.HasField("request_txn"):
            yield from ranges(op.request_txn)


def well_formed(txn: rpc.TxnRequest, ops_max: int) -> bool:
    """Return whether a transaction passes the checks before the duplicate key check."""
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


def puts(txn: rpc.TxnRequest, *, nested: bool = False) -> bool:
    """Return whether a transaction has a put, optionally searching nested ones."""
    return any(
        op.HasField("request_put") or (nested and puts(op.request_txn, nested=True))
        for op in (*txn.success, *txn.failure)
    )


Span = tuple[bytes, bytes]


def admitted(txn: rpc.TxnRequest, *, etcd: bool) -> bool:
    """Return whether no branch puts a key twice, or puts a key that it deletes.

    With ``etcd``, apply the weaker check of etcd's interval tree.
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
    own_puts: list[bytes] = []
    own_spans: list[Span] = []
    parts: list[tuple[set[bytes], list[Span]]] = []
    for op in branch:
        if op.HasField("request_delete_range"):
            delete = op.request_delete_range
            own_spans.append((delete.key, delete.range_end))
        elif op.HasField("request_put"):
            own_puts.append(op.request_put.key)
        elif op.HasField("request_txn"):
            puts, spans = _collect(op.request_txn.success, etcd=etcd)
            more_puts, more_spans = _collect(op.request_txn.failure, etcd=etcd)
            parts.append((puts | more_puts, spans + more_spans))
    if len(set(own_puts)) < len(own_puts):
        raise _DuplicateError
    parts = [(set(), own_spans), *parts, (set(own_puts), [])]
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
