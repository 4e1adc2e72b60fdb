"""Compares the union of granted ranges with a naive implementation."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.proto.auth_pb2 import Permission
from revstore.state.auth.permissions import (
    OPEN_END,
    RangeSet,
    UserPermissions,
    granted_range,
    is_grantable,
    request_range,
)

POINTS = [bytes(key) for n in range(5) for key in itertools.product(range(3), repeat=n)]
"""Enough keys to probe the interior and the edges of any range over ``KEYS``."""

KEYS = st.binary(max_size=2).map(lambda raw: bytes(byte % 3 for byte in raw))
ENDS = st.one_of(KEYS, st.just(OPEN_END), st.just(b""))
HIGHEST_KEY = b"\xff" * 8


def inside(point: bytes, start: bytes, end: bytes | None) -> bool:
    return start <= point and (end is None or point < end)


@pytest.mark.slow
@given(granted=st.lists(st.tuples(KEYS, ENDS), max_size=6), key=KEYS, end=ENDS)
def test_coverage_matches_pointwise_check(
    granted: list[tuple[bytes, bytes]], key: bytes, end: bytes
) -> None:
    """A range is covered iff every key in it lies in some granted range."""
    ranges = [granted_range(Permission(key=lo, range_end=hi)) for lo, hi in granted]
    spans = [span for span in ranges if span is not None]
    requested = request_range(key, end)
    points = [*POINTS, HIGHEST_KEY]
    naive = all(
        any(inside(point, *span) for span in spans)
        for point in points
        if inside(point, *requested)
    )
    assert RangeSet(spans).covers(*requested) == naive, f"{spans} {requested}"
    assert RangeSet(spans).covers_key(key) == RangeSet(spans).covers(key, key + b"\0")


def test_open_ended_request() -> None:
    """An open-ended request requires an open-ended grant."""
    finite = RangeSet([(b"a", b"\xff" * 40)])
    open_ended = RangeSet([(b"a", b"c"), (b"b", None)])
    assert not finite.covers(*request_range(b"a", OPEN_END))
    assert open_ended.covers(*request_range(b"a", OPEN_END))
    assert not open_ended.covers(*request_range(b"\0", OPEN_END))


def test_adjacent_ranges_merge() -> None:
    """Adjacent grants cover a request that spans both, unless there is a gap."""
    assert RangeSet([(b"a", b"b"), (b"b", b"c")]).covers(b"a", b"c")
    assert not RangeSet([(b"a", b"b"), (b"b\0", b"c")]).covers(b"a", b"c")
    point = request_range(b"b", b"")
    assert RangeSet([(b"a", b"b"), point, (b"b\0", b"c")]).covers(b"a", b"c")


def test_empty_range_requires_start_key() -> None:
    """An empty range is checked as if it were just its start key."""
    assert request_range(b"c", b"a") == (b"c", b"c\0")
    assert request_range(b"c", b"c") == (b"c", b"c\0")
    assert not RangeSet([(b"a", b"c")]).covers(*request_range(b"c", b"a"))


def test_permission_types() -> None:
    """READ, WRITE and READWRITE grant only the corresponding access."""
    types = {b"r": "READ", b"w": "WRITE", b"x": "READWRITE"}
    granted = [Permission(permType=kind, key=key) for key, kind in types.items()]
    permissions = UserPermissions(False, granted)
    assert list(filter(permissions.read.covers_key, types)) == [b"r", b"x"]
    assert list(filter(permissions.write.covers_key, types)) == [b"w", b"x"]


def test_permission_validation() -> None:
    """A permission needs a key, a known type and a non-empty range."""
    assert is_grantable(Permission(key=b"a"))
    assert is_grantable(Permission(key=b"b", range_end=OPEN_END))
    assert is_grantable(Permission(key=b"a", range_end=b"b"))
    assert not is_grantable(Permission(key=b"b", range_end=b"b"))
    assert not is_grantable(Permission(key=b"b", range_end=b"a"))
    assert not is_grantable(Permission(range_end=OPEN_END))
    unknown = Permission.FromString(b"\x08\x07\x12\x01a")
    assert not is_grantable(unknown)
