"""Regression tests for LMDB and py-lmdb pitfalls."""

from __future__ import annotations

import errno
import mmap
import os
import resource
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import lmdb
import pytest

from revstore.errors import (
    CorruptionError,
    FormatError,
    LockedError,
    PoisonedError,
    StorageError,
)
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import BackendHarness, read_all, write_pairs
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.plugin import LmdbOptions, make_backend
from revstore_lmdb.writes import ascends

MIB = 1024 * 1024
VALUE = bytes(100)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LmdbBackend]:
    """A backend with one keyspace."""
    backend = LmdbBackend(tmp_path, ["rows"], LmdbOptions())
    yield backend
    backend.close()


def test_file_holds_at_most_two_versions_of_a_page(store: LmdbBackend) -> None:
    """Large batches reuse the pages that the batch before them replaced.

    LMDB reuses them one commit later, so the file grew to three times its data.
    """
    batch = WriteBatch()
    batch.keyspace("rows").puts = [(b"%05d" % number, VALUE) for number in range(9999)]
    for _ in range(6):
        with store.snapshot():  # as the store above does during a flush
            store.write(batch, Durability.ORDERED)
    stats = store.stats()
    assert stats.size_bytes < 2.2 * stats.size_in_use_bytes


def test_append_mode_drops_unsorted_keys(tmp_path: Path) -> None:
    """putmulti(append=True) silently stops at an unsorted key, so we check first."""
    with (
        lmdb.open(str(tmp_path), max_dbs=1) as env,
        env.begin(write=True) as txn,
        txn.cursor() as cursor,
    ):
        consumed, _ = cursor.putmulti([(b"b", b""), (b"a", b"")], append=True)
        assert consumed < 2 or [key for key, _ in cursor] == [b"b"]
    assert not ascends([b"c", b"c"])
    assert not ascends([b"d", b"c"])
    assert not ascends([b"", b"c"])
    assert not ascends([b"c" * 511])
    assert ascends([b"c", b"d"])


def test_environment_is_never_unsynced(store: LmdbBackend) -> None:
    """sync=False may corrupt the file at a power cut: only the meta page may lag."""
    flags = store._env.flags()
    assert flags["sync"]
    assert not flags["metasync"]
    assert not flags["writemap"]
    assert not flags["map_async"]


def test_sync_level_syncs_the_meta_page(
    store: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without metasync a commit may be undone: SYNC adds a sync, ORDERED does not."""
    synced: list[bool] = []

    env = store._env

    def sync(force: bool) -> None:
        synced.append(force)
        env.sync(force)

    monkeypatch.setattr(store, "_env", mock.Mock(wraps=env, sync=sync))
    write_pairs(store, "rows", [(b"a", b"")], Durability.ORDERED)
    assert synced == []
    write_pairs(store, "rows", [(b"a", b"")], Durability.SYNC)
    assert synced == [True]


def test_directory_lock_excludes_other_processes(store: LmdbBackend) -> None:
    """LMDB lets several processes write to one file; the directory lock does not."""
    directory = store._directory
    code = textwrap.dedent(
        f"""
        from pathlib import Path
        from revstore.errors import LockedError
        from revstore_lmdb.plugin import make_backend
        try:
            make_backend(Path({str(directory)!r}), ["rows"], None)
        except LockedError:
            raise SystemExit(7)
        """
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 7
    with pytest.raises(LockedError, match="open already in this process"):
        make_backend(directory, ["rows"], None)


def test_lock_is_free_after_a_failed_open(tmp_path: Path) -> None:
    """An open that fails releases the directory, so that the next can succeed."""
    make_backend(tmp_path, ["rows"], None).close()
    (tmp_path / "data.mdb").write_bytes(b"no database" * 1000)
    for _ in range(2):
        with pytest.raises(CorruptionError, match="not an LMDB file"):
            make_backend(tmp_path, ["rows"], None)
    (tmp_path / "data.mdb").unlink()
    make_backend(tmp_path, ["rows"], None).close()
    (tmp_path / "format").unlink()
    with pytest.raises(CorruptionError, match="no file 'format'"):
        make_backend(tmp_path, ["rows"], None)


def test_newer_layout_is_rejected(tmp_path: Path) -> None:
    """A store with an unknown layout raises FormatError and says what to do."""
    make_backend(tmp_path, ["rows"], None).close()
    (tmp_path / "format").write_text("revstore-lmdb layout 99 engine 0.9\n")
    with pytest.raises(FormatError, match="newer revstore"):
        make_backend(tmp_path, ["rows"], None)


def test_other_lmdb_version_is_rejected(tmp_path: Path) -> None:
    """LMDB 0.9 and 1.0 use different formats; the error names the option to fix."""
    make_backend(tmp_path, ["rows"], LmdbOptions(engine="1.0")).close()
    with pytest.raises(FormatError, match="option engine"):
        make_backend(tmp_path, ["rows"], LmdbOptions(engine="0.9"))
    make_backend(tmp_path, ["rows"], LmdbOptions(engine="1.0")).close()


def test_too_many_readers_is_a_clear_error(tmp_path: Path) -> None:
    """MDB_READERS_FULL (default 126) names the option; closing one helps."""
    backend = make_backend(tmp_path, ["rows"], LmdbOptions(readers_max=3))
    held = [backend.snapshot() for _ in range(3)]
    with pytest.raises(StorageError, match="readers_max"):
        backend.snapshot()
    held.pop().close()
    backend.snapshot().close()
    backend.close()


def test_growth_keeps_old_and_new_readers(tmp_path: Path) -> None:
    """set_mapsize ends all read transactions, but our read views stay valid."""
    backend = make_backend(tmp_path, ["rows"], LmdbOptions(map_bytes=MIB))
    write_pairs(backend, "rows", [(b"a", b"old"), (b"k" * 900, b"long")])
    old = [backend.snapshot(), backend.snapshot()]
    write_pairs(backend, "rows", [(b"a", b"new")])
    recent = backend.snapshot()
    before = backend.stats().engine["map_bytes"]
    for number in range(8):
        pairs = [(b"b%d" % number, bytes(MIB))]
        write_pairs(backend, "rows", pairs)
        if number == 4:
            recent.close()
            recent = backend.snapshot()
    assert int(backend.stats().engine["map_bytes"]) > int(before)
    for view in old:
        assert read_all(view, "rows") == [(b"a", b"old"), (b"k" * 900, b"long")]
        assert view.get("rows", b"a") == b"old"
    assert recent.get("rows", b"a") == b"new"
    assert len(read_all(recent, "rows")) == 2 + 5
    assert list(tmp_path.glob("copy-*"))
    for view in old:
        view.close()
    assert not list(tmp_path.glob("copy-*")) or len(list(tmp_path.glob("copy-*"))) == 1
    backend.close()
    assert not list(tmp_path.glob("copy-*"))


@pytest.mark.parametrize("failure", ["disk", "address space", "map"])
def test_readers_after_failed_growth(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    """Readers continue or get LMDB's error. They used to hang."""
    backend = make_backend(tmp_path, ["rows"], LmdbOptions(map_bytes=MIB))
    write_pairs(backend, "rows", [(b"k", b"1")])
    old = backend.snapshot()
    write_pairs(backend, "rows", [(b"k", b"2")])
    new = backend.snapshot()

    def fail(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    if failure == "address space":
        monkeypatch.setattr(mmap, "mmap", fail)
    else:
        environment = FailingGrowth(backend, failure)
        monkeypatch.setattr(backend, "_env", environment)
    with pytest.raises(StorageError, match="No space left on device"):
        write_pairs(backend, "rows", [(b"large", bytes(2 * MIB))])
    assert [path.name for path in tmp_path.glob("copy-*")] == (
        ["copy-1"] * (failure == "map")
    )
    if failure == "map":
        assert old.get("rows", b"k") == b"1"
        with pytest.raises(StorageError):
            new.get("rows", b"k")
        with pytest.raises(StorageError):
            list(new.scan("rows", b"", None))
    else:
        assert [view.get("rows", b"k") for view in (old, new)] == [b"1", b"2"]
    monkeypatch.undo()
    backend.close()
    backend = make_backend(tmp_path, ["rows"], LmdbOptions(map_bytes=MIB))
    write_pairs(backend, "rows", [(b"large", bytes(2 * MIB))])
    assert backend.snapshot().get("rows", b"k") == b"2"
    backend.close()


class FailingGrowth:
    """An environment that fails to copy or grow."""

    def __init__(self, backend: Any, failure: str) -> None:
        self._env = backend._env
        self._failure = failure

    def __getattr__(self, name: str) -> Any:
        return getattr(self._env, name)

    def copy(self, path: str, **options: Any) -> None:
        """Leave a partial copy behind if the disk is full."""
        if self._failure == "disk":
            Path(path, "data.mdb").touch()
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._env.copy(path, **options)

    def set_mapsize(self, size: int) -> None:
        """Close the environment and fail, as LMDB does."""
        self._env.close()
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_growth_while_other_threads_read(tmp_path: Path) -> None:
    """Growing the map does not disturb reads on other threads."""
    backend = make_backend(tmp_path, ["rows"], LmdbOptions(map_bytes=MIB))
    pairs = [(b"%04d" % number, b"v%d" % number) for number in range(300)]
    write_pairs(backend, "rows", pairs)
    done = threading.Event()
    rounds = [0, 0]
    failures: list[BaseException] = []

    def read(reader: int) -> None:
        try:
            while not done.wait(0.001):
                with backend.snapshot() as snapshot:
                    for _ in range(3):
                        assert read_all(snapshot, "rows", hi=b"a") == pairs
                        assert snapshot.get("rows", b"0042") == b"v42"
                        assert snapshot.count("rows", b"0100", b"0200") == 100
                rounds[reader] += 1
        except BaseException as exc:
            failures.append(exc)

    threads = [threading.Thread(target=read, args=(reader,)) for reader in (0, 1)]
    for thread in threads:
        thread.start()
    map_bytes = {backend.stats().engine["map_bytes"]}
    for number in range(12):
        write_pairs(backend, "rows", [(b"big%d" % number, bytes(MIB))])
        map_bytes.add(backend.stats().engine["map_bytes"])
    deadline = time.monotonic() + 60
    while min(rounds) == 0 and not failures and time.monotonic() < deadline:
        threads[0].join(0.01)
    done.set()
    for thread in threads:
        thread.join()
    backend.close()
    assert failures == []
    assert min(rounds) > 0
    assert len(map_bytes) > 3


def test_limited_address_space(tmp_path: Path) -> None:
    """If a 1 TiB map is not available, the backend starts smaller and grows."""
    code = textwrap.dedent(
        f"""
        import resource
        from pathlib import Path
        from revstore.interfaces.backend import Durability, WriteBatch
        from revstore_lmdb.plugin import make_backend
        resource.setrlimit(resource.RLIMIT_AS, (1 << 31, resource.RLIM_INFINITY))
        backend = make_backend(Path({str(tmp_path)!r}), ["rows"], None)
        assert backend.stats().engine["map_bytes"] < 1 << 31
        batch = WriteBatch()
        batch.put("rows", b"key", b"value")
        backend.write(batch, Durability.SYNC)
        backend.close()
        """
    )
    assert resource.getrlimit(resource.RLIMIT_AS)[1] == resource.RLIM_INFINITY
    subprocess.run([sys.executable, "-c", code], check=True)


def test_engine_failure_poisons(
    store: LmdbBackend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A failed sync is not retried: the kernel may have dropped the pages."""

    sync = mock.Mock(side_effect=lmdb.DiskError("mdb_env_sync", 5))
    monkeypatch.setattr(store, "_env", mock.Mock(wraps=store._env, sync=sync))
    with pytest.raises(StorageError, match="fixing the cause") as caught:
        store.sync()
    assert not isinstance(caught.value, PoisonedError)
    compact = partial(next, store.compact())
    for call in (store.sync, store.snapshot, compact, store.verify):
        with pytest.raises(PoisonedError):
            call()


def test_keyspace_without_long_keys_has_no_layers(store: LmdbBackend) -> None:
    """Layers exist only while long keys do, and their ids are never used twice."""
    from revstore_lmdb import layers

    space = store._spaces["rows"]

    def entries() -> int:
        with store._env.begin() as txn:
            assert layers.has_layers(txn, space) == (
                txn.stat(space.layers)["entries"] > 1
            )
            return int(txn.stat(space.layers)["entries"])

    write_pairs(store, "rows", [(b"k" * 510, b"direct")])
    assert entries() == 0
    write_pairs(store, "rows", [(b"k" * 511, b"1"), (b"k" * 2000, b"2")])
    assert entries() == 1 + 1 + 3
    batch = WriteBatch()
    batch.delete("rows", b"k" * 2000)
    batch.delete("rows", b"k" * 1999)
    store.write(batch, Durability.ORDERED)
    assert entries() == 1 + 1
    batch = WriteBatch()
    batch.delete_range("rows", b"k" * 510 + b"\x00", None)
    store.write(batch, Durability.ORDERED)
    assert entries() == 1
    write_pairs(store, "rows", [(b"k" * 511, b"1")])
    with store._env.begin() as txn:
        marker = txn.get(b"k" * 510 + b"\x00", None, space.rows)
    assert marker is not None
    assert int.from_bytes(marker, "big") > 3


def test_verify_finds_a_broken_layer(store: LmdbBackend) -> None:
    """verify() reports a marker without a layer and a layer without a marker."""
    write_pairs(store, "rows", [(b"k" * 600, b"1"), (b"m" * 600, b"2")])
    space = store._spaces["rows"]
    with store._env.begin(write=True) as txn:
        marker = b"k" * 510 + b"\x00"
        layer = txn.get(marker, b"", space.rows)
        txn.delete(marker, db=space.rows)
    assert [f"keyspace rows: layer {layer.hex()} has no marker"] == store.verify()
    with store._env.begin(write=True) as txn:
        txn.put(marker, layer, db=space.rows)
        txn.delete(layer + b"k" * 90, db=space.layers)
    assert [f"keyspace rows: layer {layer.hex()} is empty"] == store.verify()


def test_unclosed_snapshot_frees_its_reader_slot(store: LmdbBackend) -> None:
    """A read view that is dropped without close() does not pin pages forever."""
    snapshot = store.snapshot()
    assert store._env.info()["num_readers"] == 1
    assert store.stats().engine["snapshots"] == 1
    del snapshot
    assert store.stats().engine["snapshots"] == 0
    assert "no active readers" in store._env.readers()


def test_stale_copies_are_removed_at_open(tmp_path: Path) -> None:
    """A process that died while the map grew leaves no copy behind."""
    (tmp_path / "copy-7").mkdir()
    (tmp_path / "copy-7" / "data.mdb").write_bytes(b"x")
    with BackendHarness("revstore_lmdb.plugin", tmp_path) as harness:
        harness.open(tmp_path)
        assert not list(tmp_path.glob("copy-*"))
