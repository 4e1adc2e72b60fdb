"""Regression tests for RocksDB and rocksdict 0.3.29 pitfalls.

The ``test_driver_...`` tests reproduce driver bugs. If one fails after an upgrade, its
workaround is no longer needed.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import rocksdict

from revstore.errors import CorruptionError, FormatError, PoisonedError, StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import contents, write_pairs
from revstore_rocksdb.backend import FORMAT_ROW, RocksdbBackend
from revstore_rocksdb.batches import POINT_DELETES_MAX
from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.engine import open_database
from revstore_rocksdb.plugin import make_backend
from tests.backends.rocksdb_support import ROWS, open_rocksdb, spy_on_driver
from tests.support.repository import REPOSITORY

MIB = 1024 * 1024
CACHE_CAPACITY = "rocksdb.block-cache-capacity"
WRITE_STALL = Exception("Result incomplete: Write stall")


@pytest.fixture
def store(tmp_path: Path) -> Iterator[RocksdbBackend]:
    with closing(open_rocksdb(tmp_path)) as backend:
        yield backend


def test_driver_snapshot_iterates_over_newest_data(tmp_path: Path) -> None:
    """Snapshot.items and iter ignore the snapshot; only Snapshot[key] honors it."""
    database = open_database(tmp_path, RocksdbOptions())
    database.put(b"a", b"old")
    snapshot = database.snapshot()
    pinned = database.iter()
    database.put(b"a", b"new")
    assert list(snapshot.items()) == [(b"a", b"new")]
    assert snapshot[b"a"] == b"old"
    pinned.seek(b"a")
    assert pinned.value() == b"old"
    del snapshot, pinned
    database.close()


def test_get_many_reads_from_the_snapshot(store: RocksdbBackend) -> None:
    """Multi-get reads the latest data, so it is used only while the view is current."""
    keys = [b"%d" % number for number in range(8)]
    write_pairs(store, "rows", [(key, b"old") for key in keys[:6]])
    with store.snapshot() as snapshot:
        expected = [b"old"] * 6 + [None, None]
        assert snapshot.get_many("rows", keys) == expected
        batch = WriteBatch()
        batch.delete("rows", keys[0])
        batch.put("rows", keys[1], b"new")
        batch.put("rows", keys[7], b"new")
        store.write(batch, Durability.ORDERED)
        assert snapshot.get_many("rows", keys) == expected
    with store.snapshot() as snapshot:
        expected = [None, b"new", *[b"old"] * 4, None, b"new"]
        assert snapshot.get_many("rows", keys) == expected


def test_failed_multi_get_falls_back_to_single_reads(store: RocksdbBackend) -> None:
    """After a multi-get error, keys are read one by one to find the real failure."""
    keys = [b"%d" % number for number in range(8)]
    write_pairs(store, "rows", [(key, b"value") for key in keys])
    with store.snapshot() as snapshot, spy_on_driver(store) as driver:
        driver.get.side_effect = Exception("Corruption: block checksum mismatch")
        assert snapshot.get_many("rows", keys) == [b"value"] * 8


@pytest.mark.parametrize("reverse", [False, True])
def test_view_outlives_its_snapshot(store: RocksdbBackend, reverse: bool) -> None:
    """Lookups through the iterator find the old rows, and do not disturb a scan."""
    keys = [b"%02d" % number for number in range(40)]
    old = {key: key[: int(key) % 2] for key in keys[1::3]}
    write_pairs(store, "rows", list(old.items()))
    with store.snapshot() as view:
        view.release_rows()
        write_pairs(store, "rows", [(key, b"new") for key in keys])
        list(store.compact())
        scanned = []
        for pairs in view.scan("rows", b"", None, reverse=reverse, chunk=3):
            scanned += pairs
            keys.reverse()
            assert view.get_many("rows", keys) == list(map(old.get, keys))
    assert scanned == sorted(old.items(), reverse=reverse)


@pytest.mark.parametrize("bytes_max", [20, 1 << 20])
@pytest.mark.parametrize("last", ["rows", "other"])
def test_scan_values_stops_at_any_bound(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last: str, bytes_max: int
) -> None:
    """Reading ahead past the end of the range or the data returns no extra rows."""
    monkeypatch.setattr("revstore_rocksdb.snapshot.BLOCK_BYTES_MAX", bytes_max)
    backend = RocksdbBackend(tmp_path, ("rows", "other"), RocksdbOptions())
    pairs = [(b"%02d" % number, b"value %d" % number) for number in range(70)]
    for name in ("rows", last):
        write_pairs(backend, name, pairs)
    with backend.snapshot() as snapshot:
        for end in range(len(pairs) + 1):
            hi = None if end == len(pairs) else pairs[end][0]
            scanned: list[tuple[bytes, bytes]] = []
            for key, values in snapshot.scan_values("rows", b"", hi, chunk=20):
                first = len(scanned)
                scanned += pairs[first : first + len(values)]
                assert (key, values[-1]) == scanned[-1], (last, end)
                assert values == [value for _, value in scanned[first:]], (last, end)
                assert len(values) <= (4 if bytes_max == 20 else 20), (last, end)
            assert scanned == pairs[:end], (last, end)
    backend.close()


def test_missing_key_is_distinguished_from_failure(store: RocksdbBackend) -> None:
    """Missing keys return None and I/O errors raise; the driver raises for both."""
    with store.snapshot() as snapshot:
        assert snapshot.get("rows", b"absent") is None
        reader = mock.MagicMock()
        reader.__getitem__.side_effect = Exception("IO error: disk on fire")
        snapshot._reader = reader  # type: ignore[attr-defined] # a private field
        with pytest.raises(StorageError, match="disk on fire"):
            snapshot.get("rows", b"absent")


def test_iterator_bounds_are_never_set() -> None:
    """The driver frees the upper bound and uses the lower bound as the upper."""
    package = REPOSITORY / "backends" / "revstore_rocksdb"
    assert (package / "snapshot.py").exists()
    for module in package.glob("*.py"):
        assert not re.search(r"set_iterate|(?<!keyspaces)\.items\(", module.read_text())


def test_stalled_write_is_retried(store: RocksdbBackend) -> None:
    """Stalling inside RocksDB would block every thread, so we wait outside it."""
    with spy_on_driver(store) as driver:
        driver.write.side_effect = [*[WRITE_STALL] * 3, mock.DEFAULT]
        write_pairs(store, "rows", [(b"a", b"v")])
    assert contents(store, ROWS)["rows"] == [(b"a", b"v")]
    assert store.stats().engine["stalls"] == 3
    assert [call.args[1].no_slowdown for call in driver.write.mock_calls] == [True] * 4


def test_closing_a_view_deletes_no_table_itself(tmp_path: Path) -> None:
    """It holds the GIL, so a leader would lose its role at the end of a large backup."""
    with closing(open_rocksdb(tmp_path)) as store:
        write_pairs(store, "rows", [(b"a", b"old")])
        list(store.compact())
        (table,) = tmp_path.glob("*.sst")
        with store.snapshot():
            write_pairs(store, "rows", [(b"a", b"new")])
            list(store.compact())
            assert table.exists()
    assert not table.exists()
    event = f'"table_file_deletion", "file_number": {int(table.stem)}}}'
    lines = (tmp_path / "LOG").read_text().splitlines()
    (thread,) = [int(line.split()[1]) for line in lines if event in line]
    assert thread != threading.get_ident()


def test_stall_times_out(tmp_path: Path) -> None:
    """A write that stays stalled fails instead of waiting forever."""
    store = open_rocksdb(tmp_path, stall_seconds_max=0)
    with closing(store), spy_on_driver(store) as driver:
        driver.write.side_effect = WRITE_STALL
        with pytest.raises(StorageError, match="stalled"):
            write_pairs(store, "rows", [(b"a", b"v")])
        with pytest.raises(PoisonedError):
            write_pairs(store, "rows", [(b"a", b"v")])


def test_sync_goes_through_flush_wal(store: RocksdbBackend) -> None:
    """A synced write would hold the GIL during fsync, whereas flush_wal releases it."""
    with spy_on_driver(store) as driver:
        # An ORDERED batch is synced just before the next batch is written.
        write_pairs(store, "rows", [(b"a", b"")], Durability.ORDERED)
        write_pairs(store, "rows", [(b"a", b"")], Durability.SYNC)
    calls = [call for call in driver.mock_calls if call[0] in ("write", "flush_wal")]
    assert calls == [mock.call.write(mock.ANY, mock.ANY), mock.call.flush_wal(True)] * 2
    assert not any(call.args[1].sync for call in driver.write.mock_calls)


def test_inverted_range_delete_is_skipped(store: RocksdbBackend) -> None:
    """RocksDB would turn an inverted range delete into a permanent error."""
    write_pairs(store, "rows", [(b"m", b"v")])
    batch = WriteBatch()
    batch.delete_range("rows", b"z", b"a")
    batch.delete_range("rows", b"a", b"a")
    store.write(batch, Durability.SYNC)
    write_pairs(store, "rows", [(b"a", b"v")], Durability.SYNC)
    assert contents(store, ROWS)["rows"] == [(b"a", b"v"), (b"m", b"v")]


def test_range_delete_strategy(store: RocksdbBackend) -> None:
    """A small range is deleted row by row, a large one with a range tombstone."""
    pairs = [(b"%04d" % number, b"v") for number in range(POINT_DELETES_MAX * 3)]
    write_pairs(store, "rows", pairs)
    small, large = mock.Mock(), mock.Mock()
    store._translator._add_range(small, b"\x010000", b"\x01%04d" % POINT_DELETES_MAX)
    store._translator._add_range(
        large, b"\x010000", b"\x01%04d" % (POINT_DELETES_MAX + 1)
    )
    assert small.mock_calls == [mock.call.delete(mock.ANY)] * POINT_DELETES_MAX
    assert large.mock_calls == [mock.call.delete_range(mock.ANY, mock.ANY)]


def test_close_releases_the_lock_despite_open_scans(tmp_path: Path) -> None:
    """A live iterator keeps the database locked, so close() releases them all."""
    backend = open_rocksdb(tmp_path)
    write_pairs(backend, "rows", [(b"%d" % number, b"v") for number in range(99)])
    snapshots = [backend.snapshot() for _ in range(3)]
    scans = [view.scan("rows", b"", None, chunk=2) for view in snapshots]
    for scan in scans:
        next(scan)
    snapshots[0].close()
    with pytest.raises(StorageError) as caught:
        next(scans[0])
    backend.close()
    open_rocksdb(tmp_path).close()
    assert caught.value.__traceback__, "even a live traceback must not hold the lock"


def test_newer_layout_is_rejected(tmp_path: Path) -> None:
    """A store with an unknown layout raises FormatError and is left unlocked."""
    make_backend(tmp_path, ROWS, None).close()
    database = open_database(tmp_path, RocksdbOptions())
    database.put(FORMAT_ROW, b"99")
    database.close()
    for _ in range(2):
        with pytest.raises(FormatError, match="newer revstore"):
            make_backend(tmp_path, ROWS, None)


def test_unreadable_files(tmp_path: Path) -> None:
    """Files that RocksDB cannot parse raise CorruptionError."""
    make_backend(tmp_path, ROWS, None).close()
    (tmp_path / "CURRENT").write_text("nonsense\n")
    with pytest.raises(CorruptionError):
        make_backend(tmp_path, ROWS, None)


def test_prefixes_are_stable(tmp_path: Path) -> None:
    """Keyspaces keep their prefixes when they are reopened in a different order."""
    backend = RocksdbBackend(tmp_path, ("b", "a"), RocksdbOptions())
    write_pairs(backend, "a", [(b"k", b"in a")])
    before = dict(backend._prefixes)
    backend.close()
    backend = RocksdbBackend(tmp_path, ("c", "a", "b"), RocksdbOptions())
    assert {name: backend._prefixes[name] for name in before} == before
    assert backend._prefixes["c"] not in before.values()
    expected = {"a": [(b"k", b"in a")], "b": [], "c": []}
    assert contents(backend, ("a", "b", "c")) == expected
    backend.close()


def test_old_logs_do_not_pile_up(tmp_path: Path) -> None:
    """Every open starts a new RocksDB info log; only a few are kept."""
    for _ in range(9):
        make_backend(tmp_path, ROWS, None).close()
    assert len(list(tmp_path.glob("LOG*"))) <= 5


def test_wrong_key_type_does_not_poison(store: RocksdbBackend) -> None:
    """A non-bytes key is the caller's error, not a backend failure."""
    batch = WriteBatch()
    batch.put("rows", "text", b"v")  # type: ignore[arg-type] # deliberate
    with pytest.raises(TypeError):
        store.write(batch, Durability.ORDERED)
    write_pairs(store, "rows", [(b"k", b"v")])


def test_driver_ignores_options_on_reopen(tmp_path: Path) -> None:
    """Options for an existing database only apply if passed per column family."""
    open_rocksdb(tmp_path).close()
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(rocksdict.Cache(48 * MIB))
    options = rocksdict.Options(raw_mode=True)
    options.set_block_based_table_factory(table)
    driver = rocksdict.Rdict(str(tmp_path), options)
    assert driver.property_int_value(CACHE_CAPACITY) == 8 * MIB
    driver.close()


def test_options_apply_on_reopen(tmp_path: Path) -> None:
    """An existing store gets the requested cache size; 8 MiB makes reads 25x slower."""
    for size in (64 * MIB, 32 * MIB, 128 * MIB):
        with closing(open_rocksdb(tmp_path, block_cache_bytes=size)) as store:
            assert store._db.property_int_value(CACHE_CAPACITY) == size


def test_background_error_while_opening(tmp_path: Path) -> None:
    """A compaction may find damage as soon as RocksDB opens, and closing then fails too."""
    with closing(open_rocksdb(tmp_path, compression="none")) as backend:
        for _ in range(2):
            pairs = [(b"%04d" % n, bytes(1000)) for n in range(100)]
            write_pairs(backend, "rows", pairs, Durability.SYNC)
            backend._db.flush()
    with min(tmp_path.glob("*.sst")).open("r+b") as table:
        table.seek(50_000)
        table.write(b"damage")

    def open_and_compact(*arguments: Any, **options: Any) -> rocksdict.Rdict:
        database = open_database(*arguments, **options)
        database.compact_range(None, None)
        return database

    with mock.patch("revstore_rocksdb.backend.open_database", open_and_compact):
        errors = []  # An error that is kept must not keep the directory locked.
        for _ in range(2):
            with pytest.raises(CorruptionError, match="checksum mismatch") as error:
                open_rocksdb(tmp_path)
            errors.append(error)
