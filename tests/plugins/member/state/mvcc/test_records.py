"""Tests for the encoding of rows and their keys."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.proto.kv_pb2 import KeyValue
from revstore.proto.varint import varint, varints
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.reads.query import bounds
from revstore_member.state.mvcc.rows import changes, records
from revstore_member.state.mvcc.rows.changes import Change

I64 = st.integers(1, 2**63 - 1)
LEASE = st.integers(-(2**63), 2**63 - 1)
KEY = st.binary(max_size=300)
VALUE = st.one_of(st.binary(max_size=300), st.just(b"v" * 3000))
TRICKY_KEY = st.lists(st.sampled_from([0, 1, 97, 254, 255]), max_size=5).map(bytes)
REVISION = st.integers(0, 2**62)


@pytest.mark.slow
@given(KEY, I64, I64, I64, VALUE, LEASE)
def test_rows_match_protobuf(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> None:
    """A row is identical to the serialized message, and its fields read back."""
    message = KeyValue(key=key, version=version, value=value, lease=lease)
    message.create_revision, message.mod_revision = create, mod
    row = records.encode_kv(key, create, mod, version, value, lease)
    assert row == message.SerializeToString()
    assert records.decode_key(row) == key
    assert records.decode_mod_revision(row, key) == mod
    assert records.decode_lease(row) == lease
    message.value = b""
    assert records.strip_value(row) == message.SerializeToString()


@pytest.mark.parametrize("bits", range(7, 64, 7))
def test_consecutive_varints(bits: int) -> None:
    """``varints`` matches ``varint`` from every offset, across changes of length."""
    for start in range(2**bits - 128, 2**bits + 1):
        expected = list(map(varint, range(start, start + 300)))
        assert varints(start, 300) == expected
        assert varints(start, 1) == expected[:1]


def test_next_version() -> None:
    """Incrementing an encoded version carries into every later byte."""
    for bits in range(7, 63, 7):
        for version in range(2**bits - 128, 2**bits + 130):
            assert records.next_version(varint(version)) == varint(version + 1)


@given(KEY)
def test_tombstone_contains_only_the_key(key: bytes) -> None:
    """A tombstone is a KeyValue with only the key set."""
    row = records.encode_tombstone(key)
    assert row == KeyValue(key=key).SerializeToString()
    assert records.decode_key(row) == key
    assert records.decode_mod_revision(row, key) == 0


@given(REVISION, st.integers(1, 2**40), TRICKY_KEY, REVISION, st.booleans())
def test_changes_round_trip(
    main: int, sub: int, key: bytes, replaced: int, flag: bool
) -> None:
    """Puts and deletions round-trip through CHANGES."""
    before = varint(replaced)
    row_key = tables.put_key(main, key)
    put = changes.decode_change(row_key, changes.put_value(before, sub, flag))
    assert put == Change(main, sub, False, key, replaced, flag)
    first = changes.decode_change(row_key, changes.FIRST_PUT)
    assert first == Change(main, 0, False, key, 0, False)
    row_key = tables.deletion_key(main, sub)
    deletion = changes.decode_change(row_key, changes.deletion_value(before, key))
    assert deletion == Change(main, sub, True, key, replaced, True)


@pytest.mark.slow
@given(st.lists(st.tuples(REVISION, st.booleans(), TRICKY_KEY), max_size=20))
def test_changes_sort_by_revision(rows: list[tuple[int, bool, bytes]]) -> None:
    """CHANGES row keys sort by (revision, deleted, suffix)."""
    by_key = sorted(rows, key=lambda row: tables.revision_prefix(*row[:2]) + row[2])
    assert by_key == sorted(rows)


@pytest.mark.slow
@given(st.lists(st.tuples(TRICKY_KEY, st.integers(0, 2**63 - 1)), max_size=20))
def test_versions_sort_by_key_then_revision(pairs: list[tuple[bytes, int]]) -> None:
    """VERSIONS rows sort by (key, revision) for arbitrary key bytes."""
    rows = sorted(tables.version_key(key, main) for key, main in pairs)
    assert [tables.split_version_key(row) for row in rows] == sorted(pairs)


@given(TRICKY_KEY, TRICKY_KEY, st.integers(0, 2**63 - 1))
def test_version_bound_separates_keys(key: bytes, other: bytes, main: int) -> None:
    """Rows for ``other`` sort at or after ``key``'s bound iff other >= key."""
    after = tables.version_key(other, main) >= tables.version_bound(key)
    assert after == (other >= key)


@given(st.lists(LEASE, max_size=20))
def test_lease_prefixes_sort_by_id(leases: list[int]) -> None:
    """Negative IDs sort before positive ones."""
    rows = sorted(tables.lease_key_prefix(lease) for lease in leases)
    assert [tables.decode_lease_prefix(row) for row in rows] == sorted(leases)


@pytest.mark.parametrize("lease", [-(2**63), -1, 0, 2**63 - 1])
def test_lease_keys_are_contiguous(lease: int) -> None:
    """A lease's key range covers its own rows and no others."""
    lo, hi = tables.lease_key_bounds(lease)
    row = tables.lease_key_prefix(lease) + b"\xff" * 9
    assert lo <= row
    assert hi is None or row < hi
    if lease < 2**63 - 1:
        assert hi == tables.lease_key_prefix(lease + 1)


def test_log_keys_match_etcd() -> None:
    """The layout is main (8 bytes), "_", sub (8 bytes), and "t" for a tombstone."""
    key = tables.log_key(5, 2000, True)
    assert key == bytes(7) + b"\x05_" + bytes(6) + b"\x07\xd0t"
    assert tables.split_log_key(key) == (5, 2000, True)
    assert tables.split_log_key(tables.log_key(1, 0, False)) == (1, 0, False)


def test_range_end_conventions() -> None:
    """An empty end means one key, a zero byte is unbounded, and end <= key is empty."""
    assert bounds(b"a", b"") == (b"a", b"a\x00")
    assert bounds(b"a", b"\x00") == (b"a", None)
    assert bounds(b"a", b"c") == (b"a", b"c")
    assert bounds(b"c", b"a") is None
    assert bounds(b"a", b"a") is None
