"""Loading in bulk: the sorter, the rows that it leads to, and the checks on the way."""

import errno
import os
import tracemalloc
from contextlib import closing
from random import Random
from tempfile import TemporaryFile

import pytest

from revstore.common.steps import finish
from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Durability
from revstore_conformance.backend.harness import contents
from revstore_member.state.mvcc import tables
from revstore_member.state.mvcc.bulk import refill
from revstore_member.state.mvcc.bulk.batches import RowBatch
from revstore_member.state.mvcc.bulk.export_import import StoreView
from revstore_member.state.mvcc.bulk.log_loader import LogLoader
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.reads import sorter
from revstore_member.state.mvcc.rows.meta_row import StoreState
from revstore_member.state.mvcc.store import Store
from tests.support.store import memory_backend
from tests.support.stores.bolt import in_batches
from tests.support.stores.changes import change

DERIVED = [n for n in tables.ROW_KEYSPACES if n not in tables.SYSTEM_KEYSPACES]


@pytest.fixture(autouse=True)
def files(monkeypatch):
    """The sorters' files, under limits that a small store reaches."""
    opened = []

    def open_file(**options):
        opened.append(TemporaryFile(**options))  # noqa: SIM115 - the sorter closes it
        return opened[-1]

    monkeypatch.setattr(sorter, "TemporaryFile", open_file)
    monkeypatch.setattr(sorter, "RUN_BYTES", 50_000)
    monkeypatch.setattr(sorter, "BATCH_BYTES", 5000)
    monkeypatch.setattr(sorter, "MERGED_RUNS_MAX", 4)
    monkeypatch.setattr(sorter, "_TRUNCATE_BYTES", 5000)
    monkeypatch.setattr(refill, "BATCH_BYTES", 50_000)
    yield opened
    assert all(file.closed for file in opened)


@pytest.mark.parametrize("seed", range(3))
def test_loaded_rows_equal_flushed_rows(backend, tmp_path, seed):
    """Every keyspace and its tally, with leases, deletions, and unusual keys."""
    random, progress = Random(seed), []
    sizes = random.choices((1, 2, 15, 16, 17, 600 if seed else 32), k=12)
    keys = sorted({bytes(random.choices(b"\0\0\0a\xff", k=size)) for size in sizes})
    with closing(Store(memory_backend())) as source:
        for _ in range(60):
            change(source, random, keys)
            txn = source.begin()
            txn.put(b"often", b"", 0)
            txn.commit()
        source.flushes.flush()
        view = StoreView(source.layers.snapshot)
        log = [pair for rows in view.log_batches() for pair in rows.pairs()]
        with LogLoader(backend, tmp_path, progress.append) as loader:
            for rows in in_batches(log, 7):
                loader.add(rows)
            loader.finish(view.state)
        assert contents(checked(backend), DERIVED) == contents(source.backend, DERIVED)
    assert sum(progress) == RowBatch.of(log).size_bytes


@pytest.mark.parametrize("batches", [["ba"], ["aa"], ["b", "a"], ["ab", "bc"]])
def test_unsorted_rows_are_rejected(batches):
    """They would replace each other, and falsify the tally."""
    finish((rows := refill.Refill(memory_backend())).clear())
    *good, bad = (RowBatch.of([(k.encode(), b"") for k in keys]) for keys in batches)
    for batch in good:
        rows.add(tables.CURRENT, batch)
    with pytest.raises(CorruptionError, match="out of order"):
        rows.add(tables.CURRENT, bad)


def test_followers_see_a_refill():
    """A scrub that was under way can go on counting."""
    backend, added = checked(memory_backend()), []

    class Follower:
        def on_write(self, keyspace, delta):
            added.extend(delta.added)

    backend.followers = [Follower()]
    finish((rows := refill.Refill(backend)).clear())
    rows.add(tables.CURRENT, RowBatch.of([(b"a", b"1"), (b"b", b"2")]))
    rows.finish(StoreState(), Durability.SYNC)
    with backend.snapshot() as view:
        assert view.ledger.tally(tables.CURRENT) == (len(added), sum(added))


def add_megabytes(rows, count):
    random = Random(0)
    for _ in range(100 * count):
        rows.add(RowBatch.of([(random.randbytes(8), bytes(1992)) for _ in range(5)]))


@pytest.mark.slow
def test_sorter_is_bounded(tmp_path, files):
    """Memory and open files stay few, and the files shrink as they are read."""
    tracemalloc.start()
    try:
        with sorter.Sorter(tmp_path) as rows:
            add_megabytes(rows, 5)
            left = 5_000_000
            for batch in rows.batches():
                left -= batch.size_bytes
                sizes = [os.fstat(f.fileno()).st_size for f in files if not f.closed]
                assert len(sizes) <= 12
                assert sum(sizes) < left + 300_000
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()
    assert not left
    assert not list(tmp_path.iterdir())


def test_damaged_temporary_file(tmp_path, files):
    """Its rows would otherwise be stored with valid checksums."""
    with sorter.Sorter(tmp_path) as rows:
        add_megabytes(rows, 1)
        file = files[-1].fileno()
        os.pwrite(file, b"x", os.fstat(file).st_size - 1)
        with pytest.raises(StorageError, match="was damaged"):
            list(rows.batches())


def test_unusable_scratch_directory(tmp_path):
    """The error names the directory and the cause."""
    text = f"sorted in .*gone.*{os.strerror(errno.ENOENT)}"
    with (
        sorter.Sorter(tmp_path / "gone") as rows,
        pytest.raises(StorageError, match=text),
    ):
        add_megabytes(rows, 1)
