"""Defragmentation reclaims space while the store serves reads and writes."""

from __future__ import annotations

import errno
import shutil
import tempfile
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import lmdb
import pytest

from revstore.errors import StorageError
from revstore.interfaces.backend import Backend, Durability, Snapshot, WriteBatch
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import defragment
from revstore_lmdb import directory as lmdb_directory
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.declarations import LmdbOptions
from revstore_rocksdb import compaction
from revstore_rocksdb.backend import RocksdbBackend
from revstore_rocksdb.declarations import RocksdbOptions

NAMES = ("one", "two")
Content = dict[str, dict[bytes, bytes]]
OpenBackend = Callable[[Path], Backend]


def open_lmdb(path: Path, map_bytes: int = 1 << 30) -> Backend:
    path.mkdir(exist_ok=True)
    return LmdbBackend(path, NAMES, LmdbOptions(map_bytes=map_bytes))


def open_rocksdb(path: Path) -> Backend:
    path.mkdir(exist_ok=True)
    return RocksdbBackend(path, NAMES, RocksdbOptions())


OPENERS = [open_lmdb, open_rocksdb]


def content(snapshot: Snapshot) -> Content:
    return {name: dict(read_all(snapshot, name)) for name in NAMES}


def latest(backend: Backend) -> Content:
    with backend.snapshot() as snapshot:
        return content(snapshot)


def write_random(
    backend: Backend, expected: Content, random: Random, count: int
) -> None:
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
        batch.keyspace(name).puts = list(puts.items())
        rows.update(puts)
    backend.write(batch, Durability.ORDERED)


@pytest.mark.slow
@pytest.mark.parametrize("open_backend", OPENERS)
@pytest.mark.parametrize("seed", range(3))
def test_reads_and_writes_between_steps(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    open_backend: OpenBackend,
    seed: int,
) -> None:
    """Writes between steps are kept, even after a crash at any step."""
    monkeypatch.setattr(defragment, "STEP_BYTES", 100_000)
    monkeypatch.setattr(compaction, "COMPACT_BYTES", 100_000)
    random = Random(seed)
    expected: Content = {name: {} for name in NAMES}
    backend = open_backend(tmp_path / "store")
    for _ in range(10):
        write_random(backend, expected, random, 300)
    old = backend.snapshot()
    before = {name: dict(rows) for name, rows in expected.items()}
    for step, _ in enumerate(backend.compact(), 1):
        if step < 30:
            write_random(backend, expected, random, 20)
        assert latest(backend) == expected, f"step {step}"
        if open_backend is open_lmdb and not step % 5:
            crashed = shutil.copytree(tmp_path / "store", tmp_path / f"crash-{step}")
            with closing(open_backend(crashed)) as recovered:
                assert latest(recovered) == expected, f"crash at step {step}"
    assert expected != before, "no step ran"
    assert content(old) == before
    old.close()
    write_random(backend, expected, random, 20)
    assert backend.verify() == []
    backend.close()
    with closing(open_backend(tmp_path / "store")) as reopened:
        assert latest(reopened) == expected


@pytest.mark.parametrize("open_backend", OPENERS)
def test_deleted_data_is_reclaimed(tmp_path: Path, open_backend: OpenBackend) -> None:
    """Defragmentation shrinks the files after most of the data is deleted."""
    backend = open_backend(tmp_path)
    random = Random(1)
    for _ in range(20):
        pairs = [(random.randbytes(16), random.randbytes(10_000)) for _ in range(50)]
        write_pairs(backend, "one", pairs, Durability.ORDERED)
    size_before = backend.stats().size_bytes
    batch = WriteBatch()
    batch.delete_range("one", b"\x10", None)
    backend.write(batch, Durability.ORDERED)
    list(backend.compact())
    assert backend.stats().size_bytes < size_before / 5
    on_disk = sum(path.stat().st_blocks * 512 for path in tmp_path.rglob("*"))
    assert on_disk < size_before / 4
    backend.close()


@pytest.mark.parametrize("writes", [0, 1, 3])
def test_lmdb_replays_few_batches_per_step(tmp_path, monkeypatch, writes):
    """Writes wait for a step, and each batch may take all that a slow disk allows."""
    monkeypatch.setattr(defragment, "STEP_BYTES", 20_000)
    commit = Mock(wraps=defragment.commit)
    monkeypatch.setattr(defragment, "commit", commit)
    random, expected = Random(1), {name: {} for name in NAMES}
    with closing(open_lmdb(tmp_path)) as backend:
        write_random(backend, expected, random, 300)
        steps = backend.compact()
        for _ in range(10):
            next(steps)
            write_random(backend, expected, random, 5)
        for _ in steps:
            assert commit.call_count <= writes + 1
            commit.reset_mock()
            for _ in range(writes):
                write_random(backend, expected, random, 5)
        assert 0 < commit.call_count <= writes + 1
        assert latest(backend) == expected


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


@pytest.mark.parametrize("steps_between", [1, 2, 3, 4])
def test_defragmentation_survives_resizes(tmp_path: Path, steps_between: int) -> None:
    """The map may grow after any step, and the data file is still replaced."""
    with closing(open_lmdb(tmp_path, map_bytes=1 << 20)) as backend:
        data_file = tmp_path / lmdb_directory.DATA_FILE
        inode = data_file.stat().st_ino
        expected = {}
        steps = backend.compact()
        for _ in range(3):
            for _ in range(steps_between):
                next(steps)
            size = backend.stats().engine["map_bytes"]
            pairs = [(b"%d" % size, bytes(size))]
            write_pairs(backend, "one", pairs, Durability.ORDERED)
            expected.update(pairs)
        list(steps)
        assert latest(backend)["one"] == expected
        assert data_file.stat().st_ino != inode
        assert not list(tmp_path.glob("copy-*"))


def test_copy_needs_free_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the copy does not fit, the error reports required and available space."""
    backend = open_lmdb(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=100))
    with pytest.raises(StorageError, match=r"needs 2 MiB .* 0 MiB are free"):
        next(backend.compact())
    backend.close()


def test_full_disk_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """LMDB reports a short write as a generic I/O error, so we probe for ENOSPC."""
    error = lmdb.DiskError("mdb_txn_commit: Input/output error")
    vars(error)["code"] = errno.EIO  # Real LMDB errors have this attribute.
    assert lmdb_directory.describe_failure(error, tmp_path) == str(error)
    raise_enospc = Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    monkeypatch.setattr(tempfile, "TemporaryFile", raise_enospc)
    assert lmdb_directory.describe_failure(error, tmp_path) == "No space left on device"


@pytest.mark.parametrize("engine", ["0.9", "1.0"])
def test_copy_may_outgrow_its_map(tmp_path: Path, engine: str) -> None:
    """The copy's pages are full, so writes that fit in the store's map can overflow its own."""
    pairs = [(b"%06d" % n, bytes(100)) for n in range(18_000)]
    options = LmdbOptions(map_bytes=1 << 20, engine=engine)
    with closing(LmdbBackend(tmp_path, NAMES, options)) as backend:
        for start in range(0, len(pairs), 200):
            write_pairs(backend, "one", pairs[start : start + 200], Durability.ORDERED)
            batch = WriteBatch()
            for key, _ in pairs[start : start + 200 : 20]:
                batch.delete("one", key)
            backend.write(batch, Durability.ORDERED)
        steps = backend.compact()
        next(steps)
        write_pairs(backend, "one", pairs[:15_000:20], Durability.ORDERED)
        list(steps)
        del pairs[15_000::20]
        assert latest(backend)["one"] == dict(pairs)
        assert backend.verify() == []


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
@pytest.mark.parametrize("goes_on", [False, True])
def test_full_disk_leaves_no_copy(tmp_path: Path, monkeypatch, goes_on: bool) -> None:
    """If batches cannot be spooled, the copy is deleted and the store closes cleanly."""
    monkeypatch.setattr(defragment, "BATCHES_FILE", "/dev/full")
    with closing(open_lmdb(tmp_path)) as backend:
        steps = backend.compact()
        next(steps)
        write_pairs(backend, "one", [(b"a", b"b")], Durability.ORDERED)
        if goes_on:
            with pytest.raises(StorageError, match="No space left"):
                list(steps)
    assert not list(tmp_path.glob("copy-*"))
    with closing(open_lmdb(tmp_path)) as backend:
        assert latest(backend)["one"] == {b"a": b"b"}
