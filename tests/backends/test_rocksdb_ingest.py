"""Large RocksDB batches: ingested table files and runs of deleted rows."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from revstore.errors import PoisonedError, StorageError
from revstore.interfaces.backend import Durability, Snapshot, WriteBatch
from revstore_conformance.backend.harness import write_pairs
from revstore_rocksdb import backend, deleted_runs, ingest
from revstore_rocksdb.declarations import RocksdbOptions

NAMES = ("b", "a")
KEYS = [b"", *(b"%d%b" % (n, tail) for n in range(6) for tail in (b"", b"\0"))]
Model = dict[tuple[str, bytes], bytes]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ingest, "ROWS_MIN", len(KEYS))
    monkeypatch.setattr(deleted_runs, "RUN_ROWS_MIN", 2)


def open_store(path: Path) -> closing[backend.RocksdbBackend]:
    return closing(backend.RocksdbBackend(path, NAMES, RocksdbOptions()))


def assert_contents(snapshot: Snapshot, model: Model) -> None:
    for name in NAMES:
        values = [model.get((name, key)) for key in KEYS]
        assert snapshot.get_many(name, KEYS) == values
        scanned = [pair for part in snapshot.scan(name, b"", None) for pair in part]
        assert scanned == [
            (key, model[name, key]) for key in KEYS if (name, key) in model
        ]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("rows_min", [13, 25])
def test_mixed_batches_match_a_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows_min: int, seed: int
) -> None:
    """Ingested and ordinary batches agree with a dictionary; read views are isolated."""
    monkeypatch.setattr(ingest, "ROWS_MIN", rows_min)
    random = Random(seed)
    model: Model = {}
    with open_store(tmp_path) as store:
        for _ in range(40):
            batch, before = WriteBatch(), model.copy()
            for name in random.sample(NAMES, 2):
                for key in random.choices(KEYS, k=random.randrange(12)):
                    batch.delete(name, key)
                    model.pop((name, key), None)
                for key in random.choices(KEYS, k=random.randrange(8)):
                    model[name, key] = random.randbytes(random.randrange(3))
                    batch.put(name, key, model[name, key])
            with store.snapshot() as old:
                store.write(batch, Durability.ORDERED)
                assert_contents(old, before)
            with store.snapshot() as new:
                assert_contents(new, model)
    with open_store(tmp_path) as store, store.snapshot() as reopened:
        assert_contents(reopened, model)


def test_emptied_ranges_end_at_surviving_rows(tmp_path: Path) -> None:
    """A range tombstone never covers a row that the batch leaves alone."""
    with open_store(tmp_path) as store, mock.patch.object(store, "_mark_empty") as mark:
        write_pairs(store, "b", [(key, b"") for key in (*KEYS, b"2x")])
        batch = WriteBatch()
        batch.keyspace("b").deletes = KEYS
        store.write(batch, Durability.ORDERED)
    (ranges,) = mark.call_args.args
    unprefixed = [(first[1:], end[1:]) for first, end in ranges]
    assert unprefixed == [(b"", b"2\0\0"), (b"3", b"5\0\0")]


def test_failed_ingestion_changes_nothing(tmp_path: Path) -> None:
    """A failure poisons the backend and leaves neither rows nor a file behind."""
    failure = mock.patch.object(backend, "ingest_table", side_effect=OSError("full"))
    with open_store(tmp_path) as store, failure:
        for error in (StorageError, PoisonedError):
            with pytest.raises(error, match="full"):
                write_pairs(store, "a", [(key, b"") for key in KEYS])
    assert not (tmp_path / ingest.TABLE_FILE).exists()
    with open_store(tmp_path) as store, store.snapshot() as snapshot:
        assert_contents(snapshot, {})


@pytest.mark.slow
@pytest.mark.parametrize("rows", [5, 500])
def test_multi_get_overlaps_writes(tmp_path: Path, rows: int) -> None:
    """A multi-get shows its own view's rows, and hinders no write, ingestion or close."""
    keys = [b"%03d" % number for number in range(rows)]

    def read() -> None:
        while True:
            with store.snapshot() as view:
                values = view.get_many("a", keys * (2000 // rows))
                assert set(values) == {view.get("a", keys[0])}

    with ThreadPoolExecutor(1) as pool, open_store(tmp_path) as store:
        reading = pool.submit(read)
        for number in range(30):
            batch = WriteBatch()
            batch.keyspace("a").puts = [(key, b"%d" % number) for key in keys]
            store.write(batch, Durability.SYNC)
    with pytest.raises(StorageError, match="closed"):
        reading.result()
