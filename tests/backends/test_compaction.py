"""Defragmentation reclaims space while the store serves reads and writes."""

from __future__ import annotations

import errno
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace

import lmdb
import pytest

from revstore.errors import StorageError
from revstore.interfaces.backend import Backend, Durability, Snapshot, WriteBatch
from revstore_lmdb import directory as lmdb_directory
from revstore_lmdb import rewrite
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.plugin import LmdbOptions
from revstore_rocksdb import backend as rocksdb_backend
from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.plugin import RocksdbOptions

NAMES = ("one", "two")
Content = dict[str, dict[bytes, bytes]]


def open_lmdb(path: Path, map_bytes: int = 1 << 30) -> Backend:
    path.mkdir(exist_ok=True)
    return LmdbBackend(path, NAMES, LmdbOptions(map_bytes=map_bytes))


def open_rocksdb(path: Path) -> Backend:
    path.mkdir(exist_ok=True)
    return RocksdbBackend(path, NAMES, RocksdbOptions())


OPENERS = [open_lmdb, open_rocksdb]


def content(snapshot: Snapshot) -> Content:
    return {
        name: {key: row for part in snapshot.scan(name, b"", None) for key, row in part}
        for name in NAMES
    }


def change(backend: Backend, expected: Content, random: Random, count: int) -> None:
    """Apply a random batch to both the backend and ``expected``."""
    batch = WriteBatch()
    for name in NAMES:
        rows = expected[name]
        if random.random() < 0.3:
            lo, hi = sorted(b"%04d" % random.randrange(3000) for _ in range(2))
            batch.delete_range(name, lo, hi)
            for key in [key for key in rows if lo <= key < hi]:
                del rows[key]
        puts: dict[bytes, bytes] = {}
        for _ in range(count):
            key = b"%04d" % random.randrange(3000)
            if random.random() < 0.05:
                key += b"k" * random.choice([510, 1100])
            if random.random() < 0.3:
                batch.delete(name, key)
                rows.pop(key, None)
            else:
                puts[key] = random.randbytes(random.choice([0, 40, 300, 5000]))
        for key, value in puts.items():
            batch.put(name, key, value)
        rows.update(puts)
    backend.write(batch, Durability.ORDERED)


@pytest.mark.parametrize("open_backend", OPENERS)
@pytest.mark.parametrize("seed", range(3))
def test_reads_and_writes_between_steps(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    open_backend: Callable[[Path], Backend],
    seed: int,
) -> None:
    """Writes between steps are kept, even after a crash at any step."""
    monkeypatch.setattr(rewrite, "STEP_BYTES", 100_000)
    monkeypatch.setattr(rocksdb_backend, "COMPACT_BYTES", 100_000)
    random = Random(seed)
    expected: Content = {name: {} for name in NAMES}
    backend = open_backend(tmp_path / "store")
    for _ in range(10):
        change(backend, expected, random, 300)
    old = backend.snapshot()
    before = {name: dict(rows) for name, rows in expected.items()}
    steps = 0
    for _ in backend.compact():
        steps += 1
        if steps < 30:
            change(backend, expected, random, 20)
        with backend.snapshot() as view:
            assert content(view) == expected, f"seed {seed}, step {steps}"
        if open_backend is open_lmdb and not steps % 5:
            crashed = tmp_path / f"crash-{steps}"
            shutil.copytree(tmp_path / "store", crashed)
            recovered = open_backend(crashed)
            with recovered.snapshot() as view:
                assert content(view) == expected, f"seed {seed}, crash at {steps}"
            recovered.close()
    assert steps
    assert content(old) == before
    old.close()
    change(backend, expected, random, 20)
    assert backend.verify() == []
    backend.close()
    backend = open_backend(tmp_path / "store")
    with backend.snapshot() as view:
        assert content(view) == expected
    backend.close()


@pytest.mark.parametrize("open_backend", OPENERS)
def test_deleted_data_is_reclaimed(
    tmp_path: Path, open_backend: Callable[[Path], Backend]
) -> None:
    """Defragmentation shrinks the files after most of the data is deleted."""
    backend = open_backend(tmp_path)
    random = Random(1)
    for _ in range(20):
        batch = WriteBatch()
        for _ in range(50):
            batch.put("one", random.randbytes(16), random.randbytes(10_000))
        backend.write(batch, Durability.ORDERED)
    full = backend.stats().size_bytes
    batch = WriteBatch()
    batch.delete_range("one", b"\x10", None)
    backend.write(batch, Durability.ORDERED)
    for _ in backend.compact():
        pass
    stats = backend.stats()
    assert stats.size_bytes < full / 5
    on_disk = sum(path.stat().st_blocks * 512 for path in tmp_path.rglob("*"))
    assert on_disk < full / 4
    backend.close()


def test_abandoned_defragmentation_cleans_up(tmp_path: Path) -> None:
    """Stopping between steps leaves the store unchanged and removes the copy."""
    backend = open_lmdb(tmp_path)
    backend.write(WriteBatch(), Durability.ORDERED)
    files = {path.name for path in tmp_path.iterdir()}
    steps = backend.compact()
    next(steps)
    with pytest.raises(StorageError, match="already"):
        next(backend.compact())
    steps.close()
    assert {path.name for path in tmp_path.iterdir()} == files
    steps = backend.compact()
    next(steps)
    backend.close()
    with pytest.raises(StorageError, match="closed"):
        next(steps)


def test_map_growth_aborts_defragmentation(tmp_path: Path) -> None:
    """LMDB cannot grow its map under the copy's reader; the store stays usable."""
    backend = open_lmdb(tmp_path, map_bytes=1 << 20)
    steps = backend.compact()
    next(steps)
    batch = WriteBatch()
    batch.put("one", b"large", bytes(2 << 20))
    backend.write(batch, Durability.ORDERED)
    with pytest.raises(StorageError, match="the map grew"):
        next(steps)
    for _ in backend.compact():
        pass
    with backend.snapshot() as snapshot:
        assert snapshot.get("one", b"large") == bytes(2 << 20)
    backend.close()


def test_copy_needs_free_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the copy does not fit, the error reports the needed and free space."""
    backend = open_lmdb(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=100))
    with pytest.raises(StorageError, match=r"needs 0 MiB .* 0 MiB are free"):
        next(backend.compact())
    backend.close()


def test_full_disk_is_reported_as_no_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LMDB itself reports a short write as an I/O error."""
    error = lmdb.DiskError("mdb_txn_commit: Input/output error")
    vars(error)["code"] = errno.EIO  # Real LMDB errors have this attribute.
    assert lmdb_directory.explain(error, tmp_path) == str(error)

    def full(**_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(tempfile, "TemporaryFile", full)
    assert lmdb_directory.explain(error, tmp_path) == "No space left on device"
