"""Every read processes a bounded number of rows per loop iteration."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any

import pytest
from google.protobuf.message import Message

from revstore import errors
from revstore.interfaces.backend import Pair
from revstore.proto import rpc_pb2 as r
from revstore_member.state.mvcc.reads.past_counts import STEP_CHANGES
from revstore_member.state.mvcc.writes.layers import COUNT_KEYS, PAGE_ROWS
from revstore_memory.backend import MemorySnapshot
from tests.support.members.fake import FakeMember

KEYS = 10_000
ROWS_PER_ITERATION_MAX = 6 * PAGE_ROWS
"""Covers one read's last step and the next read's first step, including lookups."""

ALL: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}
LEASE = 7
FUTURE_REVISION = 1 << 60

RANGE = r.RequestOp(request_range=r.RangeRequest(**ALL))
COMPARE = r.Compare(**ALL, target="VERSION", result="GREATER", version=0)


RANGES: list[dict[str, Any]] = [
    {},
    {"limit": 1},
    {"keys_only": True},
    {"min_mod_revision": FUTURE_REVISION},
    {"revision": KEYS // 2},
    {"revision": KEYS // 2, "count_only": True},
]
SORTS: list[dict[str, Any]] = [
    {"sort_order": order, "sort_target": target, "limit": limit}
    for order, target, limit in product(range(3), range(5), (0, 3, KEYS // 2))
]
READS: list[tuple[str, Message]] = [
    *[("KV/Range", r.RangeRequest(**ALL, **fields)) for fields in RANGES],
    ("KV/Txn", r.TxnRequest(compare=[COMPARE] * 3)),
    ("KV/Txn", r.TxnRequest(success=[RANGE] * 3)),
    ("Lease/LeaseTimeToLive", r.LeaseTimeToLiveRequest(ID=LEASE, keys=True)),
    ("Maintenance/HashKV", r.HashKVRequest()),
]
FLUSHED_READS: list[tuple[str, Message]] = [
    *READS,
    ("Maintenance/Hash", r.HashRequest()),
    *[("KV/Range", r.RangeRequest(**ALL, **fields)) for fields in SORTS],
]


class RowCounter:
    """Counts the rows returned by backend snapshots."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.read = 0
        scan, get_many = MemorySnapshot.scan, MemorySnapshot.get_many

        def counting_scan(*args: Any, **options: Any) -> Iterator[list[Pair]]:
            for pairs in scan(*args, **options):
                self.read += len(pairs)
                yield pairs

        def counting_get_many(
            snapshot: MemorySnapshot, keyspace: str, keys: Sequence[bytes]
        ) -> list[bytes | None]:
            self.read += len(keys)
            return get_many(snapshot, keyspace, keys)

        monkeypatch.setattr(MemorySnapshot, "scan", counting_scan)
        monkeypatch.setattr(MemorySnapshot, "get_many", counting_get_many)

    def take(self) -> int:
        """Return the number of rows read since the last call."""
        read, self.read = self.read, 0
        return read


@pytest.fixture(scope="module")
def member(request: pytest.FixtureRequest) -> Iterator[FakeMember]:
    """Yield a member with many keys, half or all of which are flushed."""
    member = FakeMember()
    grant = r.LeaseGrantRequest(ID=LEASE, TTL=1000)
    member.call("Lease/LeaseGrant", grant, r.LeaseGrantResponse)
    for half in range(2):
        for number in range(half, KEYS, 2):
            txn = member.store.begin()
            txn.put(b"key%06d" % number, b"%d" % (number * 7919 % KEYS), LEASE)
            txn.commit()
        if not half or request.param == "all":
            member.store.system.put("cluster", b"a", b"")
            member.store.flushes.flush()
    yield member
    member.close()


@pytest.mark.parametrize(
    ("member", "path", "message"),
    [("half", *read) for read in READS] + [("all", *read) for read in FLUSHED_READS],
    indirect=["member"],
    # Beside direct parameters, pytest would build a member for each case.
    scope="module",
)
def test_rows_per_iteration(
    member: FakeMember,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
    path: str,
    message: Message,
) -> None:
    """No loop iteration reads more than a few pages."""
    limit = max(ROWS_PER_ITERATION_MAX, COUNT_KEYS)
    if (
        getattr(message, "count_only", False)
        and request.node.callspec.params["member"] == "all"
    ):
        # Below the flushed revision, each step of a count also reads changes.
        limit = ROWS_PER_ITERATION_MAX + 2 * STEP_CHANGES
    rows = RowCounter(monkeypatch)

    def run_in_reader(work, done) -> None:
        on_loop = rows.read
        member.run_in_thread(work, done)
        rows.read = on_loop

    monkeypatch.setattr(member, "run_in_reader", run_in_reader)
    call = member.begin(path, message)
    rows_max = rows.take()
    while member.turn():
        rows_max = max(rows_max, rows.take())
    assert rows_max <= limit
    assert call.result()


@pytest.mark.parametrize("member", ["all"], indirect=True)
def test_large_txn_is_validated_in_steps(member: FakeMember) -> None:
    """Other requests can run before a duplicate in the last branch is found."""
    request = r.TxnRequest()
    for outer in range(40):
        inner = request.success.add().request_txn
        for number in range(40):
            inner.success.add().request_put.key = b"%d.%d" % (outer % 39, number)
    call = member.begin("KV/Txn", request)
    iterations = 0
    while member.turn():
        iterations += 1
    assert iterations >= 40
    assert call.outcome == errors.DUPLICATE_KEY
