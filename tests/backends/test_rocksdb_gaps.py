"""Deleted rows do not slow RocksDB's reads down, however many there have been."""

import re
from contextlib import closing
from random import Random

import pytest

from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import read_all
from revstore_rocksdb import deleted_runs, engine, gaps
from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.declarations import RocksdbOptions

NAMES = ("before", "rows", "after")
ROUNDS = 120
ROUND_KEYS = 500
LIVE_KEYS = 5
READS = 10


class Steps:
    """Counts the entries that iterators skip. Each seek takes ``tick_s``."""

    def __init__(self, monkeypatch):
        make_options = engine.engine_options

        def with_statistics(*arguments):
            self._options = make_options(*arguments)
            self._options.enable_statistics()
            return self._options

        monkeypatch.setattr(engine, "engine_options", with_statistics)
        monkeypatch.setattr(gaps, "clock", self._now)
        self._now_s = 0.0
        self.tick_s = 0.0

    def _now(self):
        self._now_s += self.tick_s
        return self._now_s

    def total(self):
        """RocksDB adds an iterator's steps when it is destroyed."""
        text = self._options.get_statistics()
        return int(re.search(r"number\.iter\.skip COUNT : (\d+)", text)[1])


def open_store(path):
    return closing(RocksdbBackend(path, NAMES, RocksdbOptions()))


def write(store, puts=(), deletes=(), keyspace="rows"):
    batch = WriteBatch()
    batch.keyspace(keyspace).puts = [(key, b"v") for key in puts]
    batch.keyspace(keyspace).deletes = list(deletes)
    store.write(batch, Durability.ORDERED)


KEY_ORDERS = {
    "ascending": lambda random, number: b"m%08d" % number,
    "descending": lambda random, number: b"m%08d" % (10**7 - number),
    "queues": lambda random, number: b"m%d/%08d" % (number % 4, number),
    "random": lambda random, number: b"m" + random.randbytes(8),
}
READERS = {
    "first": lambda view: list(view.scan("rows", b"m", b"n", limit=1)),
    "last": lambda view: list(view.scan("rows", b"m", b"n", limit=1, reverse=True)),
    "all": lambda view: read_all(view, "rows"),
    "all in reverse": lambda view: read_all(view, "rows", reverse=True),
    "count": lambda view: view.count("rows", b"", None),
    "range before": lambda view: list(view.scan("rows", b"a", b"b")),
    "keyspace before": lambda view: read_all(view, "before"),
    "keyspace after": lambda view: read_all(view, "after", reverse=True),
}


@pytest.mark.slow
@pytest.mark.sample(every=7)
@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("order", KEY_ORDERS)
def test_work_does_not_grow_with_age(tmp_path, monkeypatch, order, reader):
    """Creating and deleting keys costs a reader as much late as it did early."""
    steps = Steps(monkeypatch)
    steps.tick_s = 0.001
    random = Random(1)
    live = []
    totals = []
    with open_store(tmp_path) as store:
        for start in range(0, ROUNDS * ROUND_KEYS, ROUND_KEYS):
            numbers = range(start, start + ROUND_KEYS)
            keys = [KEY_ORDERS[order](random, number) for number in numbers]
            write(store, puts=keys)
            write(store, deletes=live + keys[:-LIVE_KEYS])
            live = keys[-LIVE_KEYS:]
            with store.snapshot() as view:
                for _ in range(READS):
                    READERS[reader](view)
            totals.append(steps.total())
        with store.snapshot() as view:
            assert [key for key, _ in read_all(view, "rows")] == sorted(live)
    # Without cleanups, the second half would take three times the steps of the first.
    first_half = totals[ROUNDS // 2 - 1]
    assert totals[-1] - first_half <= 1.6 * first_half


@pytest.mark.parametrize("reader", READERS)
def test_a_gap_is_crossed_once_between_writes(tmp_path, monkeypatch, reader):
    """A second view of the same data pays only for noticing each gap."""
    steps = Steps(monkeypatch)
    keys = [b"m%05d" % number for number in range(6000)]
    deleted = [key for number, key in enumerate(keys) if number % 2000 != 1000]
    with open_store(tmp_path) as store:
        write(store, puts=keys)
        write(store, deletes=deleted)
        totals = [steps.total()]
        for _ in range(2):
            with store.snapshot() as view:
                READERS[reader](view)
            totals.append(steps.total())
    assert totals[1] - totals[0] > 1000
    assert totals[2] - totals[1] <= 4 * 2 * gaps.STEPS_MAX


def test_only_flushed_rows_get_a_range_tombstone(tmp_path):
    """An iterator would step over the others without counting them."""
    keys = [b"%05d" % number for number in range(4 * deleted_runs.RUN_ROWS_MIN)]
    half = len(keys) // 2
    with open_store(tmp_path) as store:
        write(store, puts=keys[:half])
        store._db.flush()
        write(store, puts=keys[half:])
        write(store, deletes=keys)
        deletes = engine.read_property(store._db, "num-deletes-active-mem-table")
        assert deletes == half + 2  # And the markers of two batches.
        with store.snapshot() as view:
            assert read_all(view, "rows") == []


@pytest.mark.parametrize("seed", range(4))
def test_gaps_never_hide_a_row(tmp_path, monkeypatch, seed):
    """Old and new views agree with a model, while every write covers all gaps."""
    monkeypatch.setattr(gaps, "STEPS_MAX", 2 + seed)
    monkeypatch.setattr(gaps, "FLUSH_S", 0.0)
    monkeypatch.setattr(gaps, "MERGE_S_PER_BYTE", 0.0)
    monkeypatch.setattr(gaps, "KEY_BYTES_MAX", 2000)
    monkeypatch.setattr(deleted_runs, "RUN_ROWS_MIN", 4)
    random = Random(seed)
    keys = [b"", *(b"%02d%b" % (n, tail) for n in range(15) for tail in (b"", b"\0"))]
    model = {name: set() for name in NAMES}
    views = []
    with open_store(tmp_path) as store:
        for _ in range(30):
            name = random.choice(NAMES)
            deletes = random.sample(keys, random.randrange(len(keys)))
            puts = random.sample(keys, random.choice((0, 1, 3, 20)))
            write(store, puts, deletes, name)
            model = {**model, name: model[name].difference(deletes).union(puts)}
            views.append((store.snapshot(), model))
            for view, rows in (views[-1], random.choice(views)) * 5:
                check_a_range(view, rows, random, keys)


def check_a_range(view, model, random, keys):
    name = random.choice(NAMES)
    lo = random.choice((b"", random.choice(keys)))
    hi = random.choice((None, random.choice(keys)))
    wanted = sorted(k for k in model[name] if lo <= k and (hi is None or k < hi))
    reverse = random.random() < 0.5
    chunks = view.scan(name, lo, hi, reverse=reverse, chunk=random.choice((1, 3, 99)))
    found = []
    for pairs in chunks:
        found += [key for key, _ in pairs]
        if random.random() < 0.3:  # This moves the iterator.
            assert view.count(name, lo, hi) == len(wanted)
    assert found == sorted(wanted, reverse=reverse)
