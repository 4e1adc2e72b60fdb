"""Tests for paginated range reads."""

from __future__ import annotations

from bisect import bisect_left
from copy import deepcopy
from random import Random
from typing import Any, cast
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.proto import kv_pb2, rpc_pb2
from revstore_library.store import calls
from revstore_library.store.calls import FIRST_PAGE_ROWS, TARGET_PAGE_BYTES, paginate

DESCEND = rpc_pb2.RangeRequest.DESCEND
EVERYTHING = rpc_pb2.RangeRequest(key=b"\x00", range_end=b"\x00")


class FakeKeyspace:
    """Serves range requests; its revision advances with each one."""

    def __init__(self, keys: list[bytes], value: bytes = b"") -> None:
        self.keys, self.value = sorted(set(keys)), value
        self.requests: list[rpc_pb2.RangeRequest] = []
        self.counted = 0

    def respond(self, request: rpc_pb2.RangeRequest) -> rpc_pb2.RangeResponse:
        self.requests.append(deepcopy(request))
        start, end = request.key, request.range_end or request.key + b"\x00"
        stop = None if end == b"\x00" else bisect_left(self.keys, end)
        matches = self.keys[bisect_left(self.keys, start) : stop]
        self.counted += len(matches)
        if request.sort_order == DESCEND:
            matches.reverse()
        returned = matches[: request.limit] if request.limit else matches
        return rpc_pb2.RangeResponse(
            header={"revision": 41 + len(self.requests)},
            kvs=[kv_pb2.KeyValue(key=key, value=self.value) for key in returned],
            count=len(matches),
            more=len(returned) < len(matches),
        )

    def read_pages(self, request: rpc_pb2.RangeRequest) -> list[bytes]:
        pages = (
            call.decode(self.respond(cast(Any, call.request)))
            for call in paginate(request)
        )
        return [pair.key for _, page in pages for pair in page]


@pytest.mark.slow
@settings(max_examples=100)
@given(
    keys=st.lists(st.binary(min_size=1, max_size=3), max_size=200),
    reverse=st.booleans(),
    limit=st.integers(0, 210),
    low=st.binary(min_size=1, max_size=2),
    high=st.one_of(st.just(b"\x00"), st.just(b""), st.binary(min_size=1, max_size=2)),
)
def test_pagination_matches_single_request(
    keys: list[bytes], reverse: bool, limit: int, low: bytes, high: bytes
) -> None:
    """Together, the pages contain the same keys as an unpaginated request."""
    keyspace = FakeKeyspace(keys)
    request = rpc_pb2.RangeRequest(key=low, range_end=high, limit=limit)
    if reverse:
        request.sort_order = DESCEND
    expected = [pair.key for pair in keyspace.respond(request).kvs]
    assert keyspace.read_pages(request) == expected
    with patch.multiple(calls, FIRST_PAGE_ROWS=1, PAGE_ROWS_MAX=2, LONG_RANGE_ROWS=0):
        assert keyspace.read_pages(request) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "make_key",
    [
        lambda number: b"key/%09d" % number,
        lambda number: Random(number).randbytes(16),
        lambda number: b"pod/" + Random(number).randbytes(16).hex().encode(),
        lambda number: b"team-%d/%s/%d" % (number % 37, b"long" * 20, number),
    ],
    ids=["decimal", "binary", "hexadecimal", "nested"],
)
def test_long_range_is_linear(make_key: Any) -> None:
    """etcd counts to the end of each request, and so would count a key 200 times."""
    keyspace = FakeKeyspace(list(map(make_key, range(20_000))))
    with patch.multiple(calls, FIRST_PAGE_ROWS=50, PAGE_ROWS_MAX=50, LONG_RANGE_ROWS=0):
        assert keyspace.read_pages(EVERYTHING) == keyspace.keys
    assert keyspace.counted < 25 * 20_000
    assert len(keyspace.requests) < 3 * 400


@pytest.mark.parametrize(
    ("page_bytes", "growth"), [(0, 2), (3 * TARGET_PAGE_BYTES, 0.5)]
)
def test_later_pages(page_bytes: int, growth: float) -> None:
    """The page size adapts, and every page is read at the first page's revision."""
    value = bytes(page_bytes // FIRST_PAGE_ROWS)
    keyspace = FakeKeyspace([b"%04d" % number for number in range(500)], value)
    keyspace.read_pages(EVERYTHING)
    first, second, *rest = keyspace.requests
    assert (first.limit, first.revision) == (FIRST_PAGE_ROWS, 0)
    assert (second.limit, second.revision) == (FIRST_PAGE_ROWS * growth, 42)
    assert {request.revision for request in rest} == {42}
