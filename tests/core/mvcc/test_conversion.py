"""The conversion from data format 2, and scrubs of a store that keeps changing."""

from __future__ import annotations

import itertools
from contextlib import closing, suppress
from io import BytesIO
from random import Random
from unittest.mock import DEFAULT, patch

import pytest

from revstore.errors import CorruptionError, StorageError
from revstore.state.mvcc import checked, tables
from revstore.state.mvcc.meta_row import STATE_KEY, decode_state
from revstore.state.mvcc.scrub import Scrub
from revstore.state.mvcc.store import Store
from revstore.state.snapshot.install import Installation
from revstore_conformance.backend.harness import contents
from tests.core.mvcc import damaged
from tests.core.mvcc.damaged import answers, exports, reads
from tests.support.store import compact, memory_backend, put
from tests.support.stores import rows

KEYS = 30


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(checked, "CONVERT_ROWS", 10)
    monkeypatch.setattr(checked, "_CHUNK", 5)


def stored_state(engine):
    with engine.snapshot() as view:
        return decode_state(view.get(tables.META, STATE_KEY))


def old_store(engine):
    damaged.populate(engine, KEYS)
    rows.to_format_2(engine)
    return engine


def test_opening_neither_scans_nor_writes():
    """The previous version can still open a store that was never flushed."""
    engine = old_store(memory_backend())
    with engine.snapshot() as view:
        scan = patch.object(type(view), "scan", side_effect=AssertionError)
    with scan, patch.object(engine, "write", side_effect=AssertionError):
        assert Store(engine).get(damaged.key_of(KEYS - 1))
    assert stored_state(engine).format == 2


def test_malformed_old_row_is_not_sealed():
    """A row whose length is damaged is reported, and never gets a valid checksum."""
    store = Store(engine := old_store(memory_backend()))
    key, row = contents(engine, (tables.CURRENT,))[tables.CURRENT][0]
    rows.set_row(engine, tables.CURRENT, key, row[:-1])
    store.renew_snapshot()
    for use in (lambda: put(store, key), store.flush):
        with pytest.raises(CorruptionError, match=f"key {key!r}"):
            use()
    assert key in {finding.key for finding in damaged.check(engine)}


def test_idle_store_converts_itself():
    """Flushes stay due until all rows are as a new store would have written them."""
    damaged.populate(new := memory_backend(), KEYS)
    store, flushes = Store(engine := old_store(memory_backend())), 0
    while store.needs_flush(0) or store.needs_flush(10):
        store.flush()
        flushes += 1
        assert stored_state(engine).format == 3
    assert flushes > 5
    assert contents(engine, tables.KEYSPACES) == contents(new, tables.KEYSPACES)


@pytest.mark.slow
def test_crash_at_every_write():
    """Answers and exports are the same at every stage, and the conversion resumes."""
    engine = old_store(memory_backend())
    expected = answers({**reads(Store(engine), KEYS), **exports(engine)})
    for writes in itertools.count():
        store = Store(engine := old_store(memory_backend()))
        effects = [DEFAULT] * writes + [StorageError("power failure")]
        crash = patch.object(engine, "write", wraps=engine.write, side_effect=effects)
        with crash, suppress(StorageError):
            while not store.backend.is_verified:
                store.flush()
            break
        store = Store(engine)
        assert answers({**reads(store, KEYS), **exports(engine)}) == expected
        while not store.backend.is_verified:
            store.flush()
        assert not damaged.check(engine)
    assert writes > 10


@pytest.mark.slow
@pytest.mark.sample(every=4)
@pytest.mark.parametrize("seed", range(3))
def test_scrub_follows_writes(backend, seed):
    """Writes, compactions, the conversion and installs cause no false findings."""
    store, twin = Store(old_store(backend)), Store(old_store(memory_backend()))
    snapshot = b"".join(exports(backend)["snapshot"]())
    random, scrub, passes = Random(seed), Scrub(store.backend), 0
    for step in range(200):
        change_seed, is_compaction = random.random(), random.random() < 0.05
        for each in (store, twin):
            damaged.change(each, Random(change_seed), KEYS)
            if is_compaction and each.revision > each.compact_revision:
                compact(each)
        store.flush(sync=False)
        assert store.range(damaged.ALL) == twin.range(damaged.ALL)
        assert scrub.step(random.randint(1, 20)) == []
        if scrub.done:
            scrub.close()
            scrub, passes = Scrub(store.backend), passes + 1
        if step % 70 == 69:
            store.suspend()
            with closing(Installation(store.backend, BytesIO(snapshot))) as install:
                while not install.step():
                    assert scrub.step() == []
            store.reload()
            twin = Store(old_store(memory_backend()))
    assert passes > 2
    assert store.backend.is_verified
    assert not damaged.check(backend)
    store.close()


def test_scrub_steps_are_bounded_and_never_wait():
    """A step reads at most its rows, and nothing while a flush is writing."""
    damaged.populate(engine := memory_backend(), KEYS)
    store = Store(engine)
    scrub, write = Scrub(store.backend), engine.write
    with patch.object(engine, "write", lambda *args: (scrub.step(), write(*args))):
        put(store, b"k")
        store.flush()
    assert scrub.rows == 0
    while not scrub.done:
        before = scrub.rows
        scrub.step(7)
        assert scrub.rows - before <= 7
    assert scrub.rows == scrub.rows_total
