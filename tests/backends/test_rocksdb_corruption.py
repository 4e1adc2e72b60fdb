"""Every call that meets a corrupt block raises, and lets go of the database."""

from __future__ import annotations

from contextlib import closing

import pytest

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_rocksdb import ingest
from tests.backends.rocksdb_support import open_rocksdb

KEYS = [b"%06d" % number for number in range(5000)]


@pytest.fixture
def store(tmp_path):
    """An open store with a corrupt block in the middle of its rows."""
    plain = {"compression": "none", "compression_last": "none"}
    with closing(open_rocksdb(tmp_path, **plain)) as backend:
        write_pairs(backend, "rows", [(key, bytes(100)) for key in KEYS])
        list(backend.compact())
    table = max(tmp_path.glob("*.sst"), key=lambda path: path.stat().st_size)
    with table.open("r+b") as file:
        file.seek(table.stat().st_size // 2)
        file.write(b"\xff" * 200)
    with closing(open_rocksdb(tmp_path, **plain)) as backend:
        yield backend


def assert_reopens(store, error):
    """A repair keeps the error while it opens a new store at the same path."""
    store.close()
    open_rocksdb(store.directory).close()
    assert error.__traceback__


def test_driver_takes_a_corrupt_block_for_the_end(store):
    """That is why our scans check the iterator's status."""
    assert len(list(store._db.items())) < len(KEYS)


def test_verify_reports_the_block(store):
    """It returns the problem instead of raising it."""
    assert "checksum" in " ".join(store.verify())
    store.close()
    open_rocksdb(store.directory).close()


READS = {
    "get": lambda view: [view.get("rows", key) for key in KEYS],
    "get_many": lambda view: view.get_many("rows", KEYS),
    "scan": lambda view: read_all(view, "rows"),
    "reverse_scan": lambda view: read_all(view, "rows", reverse=True),
    "scan_values": lambda view: list(view.scan_values("rows", b"", None, chunk=100)),
    "count": lambda view: view.count("rows", b"", None),
}


@pytest.mark.parametrize("holds_rows", [True, False])
@pytest.mark.parametrize("read", READS)
def test_failed_read(store, read, holds_rows):
    """A view that has released its rows looks keys up through its iterator."""
    view = store.snapshot()
    if not holds_rows:
        view.release_rows()
    with pytest.raises(CorruptionError) as caught:
        READS[read](view)
    assert_reopens(store, caught.value)


@pytest.mark.parametrize("way", ["keys", "ranges", "table"])
def test_failed_deletion(store, way, monkeypatch):
    """Each way to delete reads the rows first."""
    if way == "table":
        monkeypatch.setattr(ingest, "ROWS_MIN", len(KEYS))
    batch = WriteBatch()
    for key in KEYS:
        if way == "ranges":
            batch.delete_range("rows", key, key + b"\0")
        else:
            batch.delete("rows", key)
    with pytest.raises(CorruptionError) as caught:
        store.write(batch, Durability.ORDERED)
    assert_reopens(store, caught.value)


def test_failed_defragmentation(store):
    """The driver drops a merge's error, and raises it when the store is closed."""
    with pytest.raises(StorageError, match="could not be defragmented"):
        list(store.compact())
    with pytest.raises(CorruptionError) as caught:
        store.close()
    assert_reopens(store, caught.value)
