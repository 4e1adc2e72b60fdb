"""Claims room for large responses before they are complete (``Call.claim_room``).

A read that gets no room is dropped and starts again later, so that it holds no memory
and pins no revision while it waits. A write cannot start again, so it estimates its
response, and waits before it is proposed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from typing import TypeVar

from revstore.common.steps import Steps, within
from revstore.errors import ApiError
from revstore.interfaces.transport import SMALL_RESPONSE_BYTES, Call, OnRoom
from revstore.proto.rpc_pb2 import DeleteRangeRequest
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.reads.query import RangeQuery
from revstore_member.state.mvcc.reads.ranges import Totals
from revstore_member.state.plans import Op

T = TypeVar("T")

MEASURED_BYTES_MAX = 1024 * 1024
"""A write's ranges are read in advance only up to this size."""
UNMEASURED_BYTES = 64 * 1024 * 1024
"""The claim of a write whose ranges are larger, so that few of them run at once."""
FRAMING_BYTES = 4096
"""An allowance for the parts of a write's response that are not measured."""


class RowBytes:
    """The size of the rows that a read has collected so far."""

    __slots__ = ("count",)

    def __init__(self) -> None:
        self.count = 0

    def add(self, rows: list[bytes]) -> None:
        self.count += sum(map(len, rows))


def has_room(call: Call, size: int, on_room: OnRoom) -> bool:
    """Return True if a response may go on; otherwise ``on_room`` is called later."""
    return size <= SMALL_RESPONSE_BYTES or call.claim_room(size, on_room)


def while_room(
    call: Call, steps: Steps[T], size: RowBytes, on_room: OnRoom
) -> Steps[T | None]:
    """Run a read, but drop it and return None once it outgrows its room."""

    def run() -> Steps[T | None]:
        while has_room(call, size.count, on_room):
            try:
                job = next(steps)
            except StopIteration as end:
                result: T = end.value
                return result
            yield job
        return None

    # ``steps`` must be closed even if the read is canceled before it starts.
    return within(closing(steps), run())


def propose_with_room(
    replica: Replica, call: Call, ops: Iterable[Op], propose: Callable[[], None]
) -> None:
    """Propose a write once there is room for the ranges that its operations return."""
    queries = [query for op in ops if (query := _returned_range(op))]
    if not queries or not replica.mode.uses_steps:
        propose()
        return

    def on_room(error: ApiError | None) -> None:
        if error is None:
            propose()
        else:
            call.fail(error)

    def claim(size: int | ApiError) -> None:
        if isinstance(size, ApiError) or has_room(call, size, on_room):
            propose()

    replica.long_reads.run(_estimate(replica, queries), claim, call.cancelled)


def _returned_range(op: Op) -> RangeQuery | None:
    """Return the query for an operation's rows, if there may be many."""
    if type(op) is DeleteRangeRequest and op.range_end and op.prev_kv:
        return RangeQuery(op.key, op.range_end)
    if type(op) is RangeQuery and op.end and not op.count_only and op.limit != 1:
        # Sorting and filtering would scan the whole range for a rough estimate.
        return RangeQuery(op.key, op.end, op.limit, op.revision, keys_only=op.keys_only)
    return None


def _estimate(replica: Replica, queries: list[RangeQuery]) -> Steps[int]:
    """Return the room to claim. An error, such as COMPACTED, is left to the write."""
    size = RowBytes()
    for query in queries:
        scan = replica.store.begin_range(query, size.add)
        if not isinstance(scan, Totals):
            with closing(scan):
                yield from _read_rows(scan, size)
        if size.count > MEASURED_BYTES_MAX:
            return UNMEASURED_BYTES
        if query is not queries[-1]:
            yield
    # Each row also takes a tag and a length.
    return size.count + size.count // 4 + FRAMING_BYTES


def _read_rows(scan: Steps[Totals], size: RowBytes) -> Steps[None]:
    """Run a scan until it has enough rows, or goes on only to count keys."""
    before = -1
    while before < size.count <= MEASURED_BYTES_MAX:
        yield
        before = size.count
        next(scan, None)
