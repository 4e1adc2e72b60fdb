"""All reads process a limited number of rows per iteration of the loop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import pytest
from google.protobuf.message import Message

from revstore import errors
from revstore.interfaces.backend import Pair
from revstore.proto import rpc_pb2 as r
from revstore.state.mvcc.layers import COUNT_KEYS, PAGE_ROWS
from revstore_memory.backend import MemorySnapshot
from tests.api.member import FakeMember

KEYS = 10_000
ROWS_PER_ITERATION_MAX = 6 * PAGE_ROWS
"""The last step of one read and the first step of the next, with their lookups."""

ALL: dict[str, Any] = {"key": b"\0", "range_end": b"\0"}
LEASE = 7
ABSENT = 1 << 60


def ranges(count: int, **fields: Any) -> r.TxnRequest:
    """Return a transaction with several ranges over all keys."""
    request = r.RangeRequest(**ALL, **fields)
    return r.TxnRequest(success=[r.RequestOp(request_range=request)] * count)


def compares(count: int) -> r.TxnRequest:
    """Return a transaction with several comparisons of all keys."""
    compare = r.Compare(**ALL, target=0, result=1, version=0)  # type: ignore[arg-type]  # numbers for enums
    return r.TxnRequest(compare=[compare] * count)


READS: dict[str, tuple[str, Message]] = {
    "plain": ("KV/Range", r.RangeRequest(**ALL)),
    "limit": ("KV/Range", r.RangeRequest(**ALL, limit=1)),
    "keys only": ("KV/Range", r.RangeRequest(**ALL, keys_only=True)),
    "filter": ("KV/Range", r.RangeRequest(**ALL, min_mod_revision=ABSENT)),
    "old revision": ("KV/Range", r.RangeRequest(**ALL, revision=KEYS // 2)),
    "count of old": (
        "KV/Range",
        r.RangeRequest(**ALL, revision=KEYS // 2, count_only=True),
    ),
    "comparisons": ("KV/Txn", compares(3)),
    "ranges": ("KV/Txn", ranges(3)),
    "keys of a lease": (
        "Lease/LeaseTimeToLive",
        r.LeaseTimeToLiveRequest(ID=LEASE, keys=True),
    ),
    "hash of keys": ("Maintenance/HashKV", r.HashKVRequest()),
    "hash": ("Maintenance/Hash", r.HashRequest()),
}
for order in (0, 1, 2):
    for target in range(5):
        for limit in (0, 3, KEYS // 2):
            sort = r.RangeRequest(
                **ALL,
                sort_order=order,  # type: ignore[arg-type]  # numbers for enums
                sort_target=target,  # type: ignore[arg-type]  # numbers for enums
                limit=limit,
            )
            READS[f"order {order} of {target}, limit {limit}"] = ("KV/Range", sort)


class RowCounter:
    """Counts the rows that read views return."""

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
        """Return the number of rows since the last call."""
        read, self.read = self.read, 0
        return read


@pytest.fixture(scope="module")
def member() -> Iterator[FakeMember]:
    """Yield a member with many keys, half of which are flushed."""
    member = FakeMember()
    grant = r.LeaseGrantRequest(ID=LEASE, TTL=1000)
    member.call("Lease/LeaseGrant", grant, r.LeaseGrantResponse)
    for half in range(2):
        for number in range(half, KEYS, 2):
            txn = member.store.begin()
            txn.put(b"key%06d" % number, b"%d" % (number * 7919 % KEYS), LEASE)
            txn.commit()
        if not half:
            member.store.system_put("cluster", b"a", b"")
            member.store.flush()
    yield member
    member.close()


@pytest.mark.parametrize("name", READS)
def test_an_iteration_reads_few_rows(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """No iteration of the loop reads more than a few pages."""
    path, request = READS[name]
    if name == "hash":
        member.store.flush()
    rows = RowCounter(monkeypatch)
    call = member.begin(path, request)
    rows_max = rows.take()
    while member.turn():
        rows_max = max(rows_max, rows.take())
    assert rows_max <= max(ROWS_PER_ITERATION_MAX, COUNT_KEYS)
    assert call.result()


def test_a_large_transaction_is_validated_in_steps(member: FakeMember) -> None:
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
