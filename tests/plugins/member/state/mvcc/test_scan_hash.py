"""HashKV by scans: it needs no lookups, and agrees with the hash by lookups."""

import random
from contextlib import closing
from unittest.mock import patch

import google_crc32c
import pytest

from revstore.common import kernels
from revstore.errors import CorruptionError
from revstore_member.state.mvcc.checks import scan_hash
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CHANGES, put_key
from tests.support.kernels import needs_kernels
from tests.support.store import compact, delete, put, put_keys
from tests.support.stores.backends import open_backend
from tests.support.stores.rows import set_row

pytestmark = needs_kernels

KEYS = [b"key%d" % number for number in range(30)]


@pytest.fixture
def engine(tmp_path):
    with closing(open_backend("rocksdb", tmp_path)) as engine:
        yield engine


@pytest.fixture
def store(engine):
    with closing(Store(engine)) as store:
        yield store


def write(store, rng, revisions):
    for _ in range(revisions):
        kind = rng.random()
        if kind < 0.2:
            delete(store, rng.choice(KEYS))
        elif kind < 0.4:
            put_keys(store, *rng.sample(KEYS, 5))
        else:
            put(store, rng.choice(KEYS), rng.randbytes(rng.choice((0, 30, 9000))))


def by_lookups(store, revision=0):
    with kernels.suspended():
        return store.hash_kv(revision)


def without_lookups():
    return patch.object(CheckedView, "get_many", side_effect=AssertionError("a lookup"))


def with_reasons(store):
    """Return the hash, and the reasons for which the scans were declined."""
    before = kernels.declines.copy()
    result = store.hash_kv()
    declined = kernels.declines - before
    return result, [reason for name, reason in declined if name == "sums"]


@pytest.mark.parametrize("seed", range(4))
def test_hash_needs_no_lookups(store, seed):
    """At any revision, with a compaction and unflushed changes, scans give the hash."""
    rng = random.Random(seed)
    write(store, rng, 40)
    compact(store, rng.randint(2, store.revision))
    write(store, rng, 10)
    store.flushes.flush()
    write(store, rng, 5)
    for revision in range(store.compact_revision + 1, store.revision + 1, 3):
        expected = by_lookups(store, revision)
        with without_lookups():
            assert store.hash_kv(revision) == expected


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.slow
def test_rows_may_move_during_the_scans(store, seed):
    """Rows that are replaced or compacted between jobs count exactly once."""
    rng = random.Random(seed)
    write(store, rng, 40)
    store.flushes.flush()
    store.compact(store.revision - 10)
    write(store, rng, 3)
    expected = by_lookups(store)
    steps = store.hash_kv_steps(0, rows=6)
    while True:
        try:
            with without_lookups():
                next(steps)
        except StopIteration as end:
            result = end.value
            break
        write(store, rng, 2)
        store.compaction_step()
        store.flushes.flush()
    assert result == expected


def test_too_many_rows_are_looked_up(store):
    """The table is not built beyond its limit."""
    put_keys(store, *KEYS)
    store.flushes.flush()
    with patch.object(scan_hash, "ROWS_MAX", len(KEYS)):
        assert with_reasons(store) == (by_lookups(store), [])
    with patch.object(scan_hash, "ROWS_MAX", len(KEYS) - 1):
        assert with_reasons(store) == (by_lookups(store), ["limit"])


@pytest.mark.parametrize("other", [b"b", b"longer"])
def test_keys_with_one_crc_are_not_confused(store, other):
    """All keys that end with their own CRC have the same CRC."""
    keys = [k + google_crc32c.value(k).to_bytes(4, "little") for k in (b"a", other)]
    assert len(set(map(google_crc32c.value, keys))) == 1
    put_keys(store, *keys)
    store.flushes.flush()
    result, reasons = with_reasons(store)
    assert result == by_lookups(store)
    assert len(reasons) == 1


def test_lost_change_is_left_to_the_lookups(engine):
    """A row without a change declines the scans, so that the lookups find the damage."""
    with closing(Store(engine)) as store:
        put(store, b"key")
        delete(store, b"key")
        lost = put(store, b"key")
        put(store, b"key")
        store.flushes.flush()
        set_row(engine, CHANGES, put_key(lost, b"key"), None)
        with pytest.raises(CorruptionError, match="the row is missing"):
            store.hash_kv()
