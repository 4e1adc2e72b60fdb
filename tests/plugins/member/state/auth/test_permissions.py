"""Compares the union of granted ranges with a naive implementation."""

from __future__ import annotations

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.proto.auth_pb2 import Permission
from revstore_member.state.auth.permissions import (
    OPEN_END,
    Access,
    RangeSet,
    UserPermissions,
    is_grantable,
    named_range,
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
    spans = [named_range(lo, hi) for lo, hi in granted]
    spans = [(lo, hi) for lo, hi in spans if inside(lo, lo, hi)]
    requested = named_range(key, end if end > key or end == OPEN_END else b"")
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
    assert not finite.covers(*named_range(b"a", OPEN_END))
    assert open_ended.covers(*named_range(b"a", OPEN_END))
    assert not open_ended.covers(*named_range(b"\0", OPEN_END))


def test_adjacent_ranges_merge() -> None:
    """Adjacent grants cover a request that spans both, unless there is a gap."""
    assert RangeSet([(b"a", b"b"), (b"b", b"c")]).covers(b"a", b"c")
    assert not RangeSet([(b"a", b"b"), (b"b\0", b"c")]).covers(b"a", b"c")
    point = named_range(b"b", b"")
    assert RangeSet([(b"a", b"b"), point, (b"b\0", b"c")]).covers(b"a", b"c")


@pytest.mark.parametrize("is_legacy", [False, True])
def test_empty_range_requires_start_key(is_legacy) -> None:
    """An empty range needs a permission for its start key."""
    access = Access([(b"a", b"c")], is_legacy)
    assert access.allows(b"b", b"a")
    assert access.allows(b"b", b"b")
    assert not access.allows(b"c", b"a")


@pytest.mark.parametrize("is_legacy", [False, True])
def test_permission_from_the_empty_key(is_legacy) -> None:
    """Old versions of etcd stored such a permission, and etcd grants nothing for it."""
    assert Access([(b"", None)], is_legacy).allows(b"a", b"") == is_legacy


def test_permission_types() -> None:
    """READ, WRITE and READWRITE grant only the corresponding access."""
    types = {b"r": "READ", b"w": "WRITE", b"x": "READWRITE"}
    granted = [Permission(permType=kind, key=key) for key, kind in types.items()]
    permissions = UserPermissions(False, granted)
    assert list(filter(permissions.read.covers_key, types)) == [b"r", b"x"]
    assert list(filter(permissions.write.covers_key, types)) == [b"w", b"x"]


def test_permission_validation() -> None:
    """A permission needs a key and a non-empty range."""
    assert is_grantable(Permission(key=b"a"))
    assert is_grantable(Permission(key=b"b", range_end=OPEN_END))
    assert is_grantable(Permission(key=b"a", range_end=b"b"))
    assert not is_grantable(Permission(key=b"b", range_end=b"b"))
    assert not is_grantable(Permission(key=b"b", range_end=b"a"))
    assert not is_grantable(Permission(range_end=OPEN_END))
