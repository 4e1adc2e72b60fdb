"""Damaged rows give right answers or a clear error, never a wrong answer."""

from __future__ import annotations

import mmap
import struct
from contextlib import closing
from itertools import repeat
from random import Random
from unittest.mock import patch

import msgspec
import pytest

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Snapshot
from revstore_conformance.backend.harness import contents, write_pairs
from revstore_lmdb.padding import PADDING
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks import checked_view
from revstore_member.state.mvcc.checks.scrub import check_view
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY
from revstore_member.state.mvcc.rows.records import encode_kv
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import CURRENT, META, REPLACED
from tests.plugins.member.state.mvcc import damaged
from tests.plugins.member.state.mvcc.damaged import (
    answers,
    exports,
    failures,
    key_of,
    reads,
)
from tests.support.store import ALL, memory_backend, put
from tests.support.stores.backends import open_backend
from tests.support.stores.rows import set_row

KEYS = 24
LMDB_KEYS = 150


@pytest.fixture
def large(monkeypatch):
    """Treat every keyspace as too large to be compared with its tally when read."""
    monkeypatch.setattr(checked_view, "AUDIT_ROWS_MAX", -1)


@pytest.fixture
def engine():
    damaged.populate(backend := memory_backend(), KEYS)
    return backend


def read_all(engine, keys=KEYS):
    with closing(Store(engine)) as store:
        results = answers({**reads(store, keys), **exports(store.backend)})
        errors = [r for r in results.values() if isinstance(r, CorruptionError)]
        assert store.backend.damage is next(iter(errors), None)
        return results


def sample_rows(engine, random, count):
    for name, pairs in contents(engine, tables.ROW_KEYSPACES).items():
        for key, stored in random.sample(pairs, min(count, len(pairs))):
            yield name, key, stored


def flip(data, bit):
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def assert_contained(engine, expected, keys=KEYS):
    """No answer is wrong, nothing is exported, and both kinds of scrub object."""
    try:
        results = read_all(engine, keys)
    except CorruptionError as refusal:
        # No answer is safe without the record of restores, so a store reads it at once.
        if repr(tables.CLUSTER) not in str(refusal):
            raise
        results = answers(exports(checked(engine)))
    errors = failures(results, expected)
    assert "backup" in errors
    assert damaged.scrub(engine)
    assert damaged.check(engine)
    return errors


@pytest.mark.slow
@pytest.mark.usefixtures("large")
def test_flipped_values(engine, long_run):
    """A flipped bit in any keyspace is found, and the error names the keyspace."""
    expected, random = read_all(engine), Random(1)
    for name, key, stored in sample_rows(engine, random, 100 if long_run else 6):
        set_row(engine, name, key, flip(stored, random.randrange(8 * len(stored))))
        errors = assert_contained(engine, expected)
        assert repr(name) in str(errors["snapshot"])
        set_row(engine, name, key, stored)


@pytest.mark.slow
def test_lost_rows_in_a_small_store(engine):
    """A small keyspace is compared with its tally before anything is read from it."""
    expected = read_all(engine)
    for name, key, stored in sample_rows(engine, Random(2), 4):
        set_row(engine, name, key, None)
        assert_contained(engine, expected)
        set_row(engine, name, key, stored)


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("kind", ["lost", "outdated", "returned"])
def test_intact_rows_that_do_not_add_up(engine, kind):
    """A scrub finds rows that are lost, old or back, and they are never exported."""
    key = key_of(KEYS)
    with closing(Store(engine)) as store:
        put(store, key, b"old")
        store.flushes.flush()
        old = dict(contents(engine, (CURRENT,))[CURRENT])[key]
        if kind == "returned":
            damaged.delete(store, key)
        else:
            put(store, key, b"new")
        store.flushes.flush()
    set_row(engine, CURRENT, key, None if kind == "lost" else old)
    assert all(type(a) is CorruptionError for a in answers(exports(engine)).values())
    assert [finding.keyspace for finding in damaged.scrub(engine)] == [CURRENT]
    named = {finding.key for finding in damaged.check(engine)} - {None}
    assert named == (set() if kind == "returned" else {key})


@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("others", [[], [b"\0"], [b""], [b"m" * 600]])
def test_whole_scans_of_lent_rows_add_up(tmp_path, others):
    """A whole scan on LMDB returns every row, and fails if any is lost or outdated."""
    keys = sorted([*others, b"a", b"b", b"c", b"x", b"y", b"z"])

    def scan():
        with checked_view.checked_view(engine.snapshot()) as view:
            return [
                key for run in view.scan(CURRENT, b"", None, chunk=2) for key, _ in run
            ]

    with closing(open_backend("lmdb", tmp_path)) as engine:
        backend = checked(engine)
        write_pairs(backend, CURRENT, [(key, b"old") for key in keys])
        old = dict(contents(engine, (CURRENT,))[CURRENT])
        write_pairs(backend, CURRENT, [(key, b"new") for key in keys])
        for key, stored in contents(engine, (CURRENT,))[CURRENT]:
            assert scan() == keys
            for wrong in (None, old[key]):
                set_row(engine, CURRENT, key, wrong)
                with pytest.raises(CorruptionError):
                    scan()
            set_row(engine, CURRENT, key, stored)


def test_damaged_value_fails_only_its_key(engine):
    """Other keys stay readable, and the owner is told once which key is damaged."""
    (key, stored), (other, _) = contents(engine, (CURRENT,))[CURRENT][:2]
    set_row(engine, CURRENT, key, flip(stored, 3))
    store, reported = Store(engine), []
    store.backend.damage_found.add(reported.append)
    assert store.get(other)
    for read in (store.get, lambda key: put(store, key)):
        with pytest.raises(CorruptionError, match=f"key {key!r}.*checksum"):
            read(key)
    assert len(reported) == 1


def test_row_from_another_keyspace_is_rejected(engine):
    """An intact row is only valid in its own keyspace."""
    key, stored = contents(engine, (REPLACED,))[REPLACED][0]
    set_row(engine, CURRENT, key, stored)
    assert key in {finding.row_key for finding in damaged.check(engine)}


@pytest.mark.slow
def test_every_bit_of_the_meta_row(engine):
    """No flip makes the META row pass for another state or another format."""
    row = dict(contents(engine, (META,))[META])[STATE_KEY]
    for stored in (*(flip(row, bit) for bit in range(8 * len(row))), b"", None):
        set_row(engine, META, STATE_KEY, stored)
        with pytest.raises(CorruptionError, match="meta row"):
            Store(engine)


def test_check_without_the_meta_row(engine):
    """All other rows can still be saved."""
    expected = contents(checked(engine), (CURRENT,))[CURRENT]
    set_row(engine, META, STATE_KEY, None)
    with engine.snapshot() as view:
        parts = list(check_view(view))
    assert [f.keyspace for part in parts for f in part.findings] == [META]
    assert [r for p in parts if p.keyspace == CURRENT for r in p.rows] == expected


def test_check_reads_around_an_unreadable_page(engine):
    """The rows on both sides of an engine error are saved."""
    rows = contents(checked(engine), (CURRENT,))[CURRENT]
    bad_key = rows.pop(5)[0]
    with engine.snapshot() as view:
        scan = view.scan

        def failing_scan(keyspace, *args, **kwargs):
            for pairs in scan(keyspace, *args, **kwargs):
                if keyspace == CURRENT and bad_key in dict(pairs):
                    raise CorruptionError("bad page")
                yield pairs

        with patch.object(view, "scan", failing_scan):
            parts = list(check_view(view))
    assert sorted(r for p in parts if p.keyspace == CURRENT for r in p.rows) == rows
    assert any("bad page" in str(f) for part in parts for f in part.findings)


@pytest.mark.parametrize("is_intact", [True, False])
def test_endless_scan_ends(engine, is_intact):
    """An engine that goes round in circles cannot hang a read or a check."""
    key, stored = contents(engine, (CURRENT,))[CURRENT][0]
    chunk = [(key, stored if is_intact else b"bad")]
    with engine.snapshot() as view:
        scan = view.scan

        def cycle(keyspace, *args, limit=0, **kwargs):
            if keyspace != CURRENT:
                return scan(keyspace, *args, limit=limit, **kwargs)
            return repeat(chunk, limit) if limit else repeat(chunk)

        with patch.object(view, "scan", cycle):
            assert any(part.findings for part in list(check_view(view)))
            checked_rows = checked_view.checked_view(view)
            checked_rows._audited.add(CURRENT)
            with pytest.raises(CorruptionError):
                list(checked_rows.scan(CURRENT, b"", None))


def test_history_that_points_to_itself(engine):
    """A search for an old row ends even if its rows have valid checksums."""
    with closing(Store(engine)) as store:
        put(store, b"k")
        revision = put(store, b"k")
        store.flushes.flush()
    row = encode_kv(b"k", revision, revision, 2, b"", 0)
    write_pairs(checked(engine), REPLACED, [(tables.put_key(revision, b"k"), row)])
    store = Store(engine)
    with pytest.raises(CorruptionError, match="not older"):
        store.get(b"k", revision - 1)
    assert store.backend.damage


def test_engine_exceptions_become_storage_errors(engine):
    """Callers never see an engine's own exception types."""
    store = Store(engine)
    view = store.layers.snapshot.engine
    failing = patch.object(view, "scan", side_effect=ValueError("closed file"))
    with failing, pytest.raises(StorageError, match="closed file"):
        store.range(ALL)


def test_engine_with_its_own_checksums():
    """Rows are stored as they are, and a scrub still notices a lost one."""
    engine = memory_backend()
    engine.capabilities = msgspec.structs.replace(engine.capabilities, checksums=True)
    damaged.populate(engine, KEYS)
    rows = contents(engine, (CURRENT,))[CURRENT]
    assert [row for _, row in rows] == Store(engine).range(ALL).kvs
    assert not damaged.scrub(engine)
    set_row(engine, CURRENT, rows[0][0], None)
    assert damaged.scrub(engine)


def test_fast_seeks_match_the_defaults(backend):
    """An engine's ``get_neighbors`` and ``scan_keys`` agree with plain scans."""
    probes = [b"", b"\0", b"a", b"b", b"b" * 504, b"b" * 505, b"b" * 900, b"c", b"\xff"]
    for key in (None, b"b", b"", b"c", b"b" * 600, b"b" * 505):
        if key is not None:
            write_pairs(backend, CURRENT, [(key, b"value of " + key)])
        with backend.snapshot() as view:
            for lo in probes:
                expected = Snapshot.get_neighbors(view, CURRENT, lo)
                assert view.get_neighbors(CURRENT, lo) == expected
                for hi in (*probes, None):
                    keys = Snapshot.scan_keys(view, CURRENT, lo, hi, 2)
                    assert view.scan_keys(CURRENT, lo, hi, 2) == keys


def lmdb_key_offsets(data, page_flags):
    """Yield the position of the last byte of each user key in branch or leaf pages."""
    for start in range(2 * mmap.PAGESIZE, len(data), mmap.PAGESIZE):
        flags, lower = struct.unpack_from("<HH", data, start + 10)
        if flags == page_flags:
            for (node,) in struct.iter_unpack("<H", data[start + 16 : start + lower]):
                key_at = start + node + 8 + len(PADDING)
                if data.startswith(b"/k/", key_at):
                    yield key_at + len(key_of(0)) - 1


@pytest.mark.slow
@pytest.mark.usefixtures("large")
@pytest.mark.parametrize("page_flags", [1, 2], ids=["branch", "leaf"])
def test_flipped_lmdb_keys(tmp_path, page_flags, long_run):
    """A damaged key misleads LMDB's search, but no key is reported absent."""
    with closing(open_backend("lmdb", tmp_path)) as engine:
        damaged.populate(engine, LMDB_KEYS)
        expected = read_all(engine, LMDB_KEYS)
    (path,) = tmp_path.rglob("data.mdb")
    data, random, noticed = path.read_bytes(), Random(3), 0
    offsets = list(lmdb_key_offsets(data, page_flags))
    for _ in range(300 if long_run else 15):
        offset = random.choice(offsets) - random.randrange(4)
        path.write_bytes(flip(data, 8 * offset + random.randrange(8)))
        with closing(open_backend("lmdb", tmp_path)) as engine:
            if failures(read_all(engine, LMDB_KEYS), expected):
                assert damaged.scrub(engine), offset
                assert damaged.check(engine), offset
                noticed += 1
    assert noticed >= 5
