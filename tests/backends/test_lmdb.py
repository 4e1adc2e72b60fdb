"""Regression tests for LMDB and py-lmdb pitfalls."""

from __future__ import annotations

import errno
import mmap
import os
import random
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import lmdb
import pytest

from revstore.errors import CorruptionError, FormatError, PoisonedError, StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import batch_size, long_keys
from revstore_lmdb.backend import LmdbBackend
from revstore_lmdb.padding import PADDING
from revstore_lmdb.reader_table import TABLE_FILE
from revstore_lmdb.writes import is_appendable
from tests.backends.lmdb_support import MIB, open_lmdb


@pytest.fixture
def store(tmp_path: Path) -> Iterator[LmdbBackend]:
    with closing(open_lmdb(tmp_path)) as backend:
        yield backend


@pytest.mark.parametrize("readahead", [True, False])
def test_readahead_option_reaches_the_engine(tmp_path, readahead):
    """LMDB reports the flag that the option sets."""
    with closing(open_lmdb(tmp_path, readahead=readahead)) as backend:
        assert backend._env.flags()["readahead"] is readahead


def test_file_holds_at_most_two_versions_of_a_page(store: LmdbBackend) -> None:
    """Each batch reuses the pages freed by the previous one.

    By default, LMDB waits for one more commit, which triples the size of the file.
    """
    pairs = [(b"%05d" % number, bytes(100)) for number in range(9999)]
    for _ in range(6):
        with store.snapshot():  # The MVCC store holds a snapshot during a flush.
            write_pairs(store, "rows", pairs, Durability.ORDERED)
    stats = store.stats()
    assert stats.size_bytes < 2.2 * stats.size_in_use_bytes


@pytest.mark.parametrize("pages", [240, 300, 500, 1000, 3000])
def test_batch_rows_copy_the_allowed_pages(
    store: LmdbBackend, monkeypatch: pytest.MonkeyPatch, pages: int
) -> None:
    """Whatever the tree's size, a batch of the suggested size leaves the same waste."""
    monkeypatch.setattr(batch_size, "COPIED_PAGES_MAX", 200)
    value = bytes(mmap.PAGESIZE // 32 - 16)
    pairs = [(b"%06d" % number, value) for number in range(31 * pages)]
    write_pairs(store, "rows", pairs, Durability.ORDERED)
    size_before = store.stats().size_bytes
    changed = random.Random(pages).sample(pairs, store.batch_rows("rows"))
    write_pairs(store, "rows", changed, Durability.ORDERED)
    copied = (store.stats().size_bytes - size_before) // mmap.PAGESIZE
    assert 180 <= copied <= 230, "200 leaves, plus branches and chance"


def test_batch_rows_are_limited_for_small_trees() -> None:
    """The suggestion starts at its limit, and shrinks as the tree grows."""
    sizes = [batch_size.rows_per_batch(pages) for pages in range(100_000)]
    assert sizes == sorted(sizes, reverse=True)
    assert sizes[0] == batch_size.ROWS_MAX
    assert sizes[-1] > batch_size.COPIED_PAGES_MAX


def test_append_mode_drops_unsorted_keys(tmp_path: Path) -> None:
    """putmulti(append=True) silently stops at an unsorted key, so we check first."""
    with lmdb.open(str(tmp_path)) as env, env.begin(write=True) as txn:
        cursor = txn.cursor()
        cursor.putmulti([(b"b", b""), (b"a", b"")], append=True)
        assert [key for key, _ in txn.cursor()] == [b"b"]
    for keys in ([b"c", b"c"], [b"d", b"c"], [b"", b"c"], [b"c" * 505]):
        assert not is_appendable([(key, b"") for key in keys])
    assert is_appendable([(b"c", b""), (b"d", b"")])


def test_data_pages_are_always_synced(store: LmdbBackend) -> None:
    """sync=False can corrupt the file on power loss; only the meta page may lag."""
    flags = store._env.flags()
    assert flags["sync"]
    assert not any(flags[name] for name in ("metasync", "writemap", "map_async"))


def test_sync_level_syncs_the_meta_page(store: LmdbBackend) -> None:
    """Without metasync a commit can be lost, so SYNC adds an explicit sync."""
    with mock.patch.object(store, "_env", wraps=store._env) as env:
        write_pairs(store, "rows", [(b"a", b"")], Durability.ORDERED)
        env.sync.assert_not_called()
        write_pairs(store, "rows", [(b"a", b"")], Durability.SYNC)
        env.sync.assert_called_once_with(True)


def open_in_subprocess(path: Path, before: str = "", after: str = "") -> str:
    """Open ``backend`` in a new process, between two snippets; return all output."""
    code = f"""
import pathlib, resource
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_lmdb.plugin import make_backend
{before}
backend = make_backend(pathlib.Path({str(path)!r}), ["rows"], None)
{textwrap.dedent(after)}
"""
    process = subprocess.run([sys.executable, "-c", code], capture_output=True)
    assert process.returncode >= 0, "the process was killed by a signal"
    return (process.stdout + process.stderr).decode()


def test_lock_is_released_after_a_failed_open(tmp_path: Path) -> None:
    """A failed open releases the directory lock."""
    open_lmdb(tmp_path).close()
    (tmp_path / "data.mdb").write_bytes(b"no database" * 1000)
    for _ in range(2):
        with pytest.raises(CorruptionError, match="a meta page is missing"):
            open_lmdb(tmp_path)
    (tmp_path / "data.mdb").unlink()
    with pytest.raises(CorruptionError, match="mdb is missing"):
        open_lmdb(tmp_path)
    (tmp_path / "format").unlink()
    open_lmdb(tmp_path).close()
    (tmp_path / "format").unlink()
    with pytest.raises(CorruptionError, match="format is missing"):
        open_lmdb(tmp_path)


def test_newer_layout_is_rejected(tmp_path: Path) -> None:
    """A store with an unknown layout raises FormatError and says what to do."""
    open_lmdb(tmp_path).close()
    (tmp_path / "format").write_text("revstore-lmdb layout 99 engine 0.9\n")
    with pytest.raises(FormatError, match="newer revstore"):
        open_lmdb(tmp_path)


def test_other_lmdb_version_is_rejected(tmp_path: Path) -> None:
    """LMDB 0.9 and 1.0 use different formats; the error names the option to fix."""
    open_lmdb(tmp_path, engine="1.0").close()
    with pytest.raises(FormatError, match="engine option"):
        open_lmdb(tmp_path, engine="0.9")
    open_lmdb(tmp_path, engine="1.0").close()


def test_too_many_readers_gives_a_clear_error(tmp_path: Path) -> None:
    """The error says which limit to raise; closing a reader frees a slot."""
    backend = open_lmdb(tmp_path, readers_max=3)
    held = [backend.snapshot() for _ in range(3)]
    with pytest.raises(StorageError, match="readers_max"):
        backend.snapshot()
    held.pop().close()
    backend.snapshot().close()
    backend.close()


def test_slow_readers_cannot_use_up_the_views(tmp_path: Path) -> None:
    """At the limit, the oldest view that a client paces makes room, and writes work."""
    with closing(open_lmdb(tmp_path, readers_max=3)) as backend:
        needed, slow, scans = backend.snapshot(), [], []
        write_pairs(backend, "rows", [(b"%d" % n * 600, b"") for n in range(30)])
        for _ in range(40):
            slow.append(backend.snapshot())
            slow[-1].allow_cutoff()
            scans.append(slow[-1].scan("rows", b"", None))
            next(scans[-1])
            write_pairs(backend, "rows", [(b"k", b"v")])
            assert backend.stats().engine["snapshots"] <= 3
        assert [view.get("rows", b"k") for view in (needed, *slow[-2:])] == [
            None,
            b"v",
            b"v",
        ]
        with pytest.raises(StorageError, match="too many slow reads"):
            slow[-3].get("rows", b"k")


def test_readers_survive_map_resize(tmp_path: Path) -> None:
    """set_mapsize invalidates read transactions, but our read views stay valid."""
    backend = open_lmdb(tmp_path, map_bytes=MIB)
    write_pairs(backend, "rows", [(b"a", b"old"), (b"k" * 900, b"long")])
    old = [backend.snapshot(), backend.snapshot()]
    write_pairs(backend, "rows", [(b"a", b"new")])
    recent = backend.snapshot()
    before = backend.stats().engine["map_bytes"]
    for number in range(8):
        write_pairs(backend, "rows", [(b"b%d" % number, bytes(MIB))])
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
    assert len(list(tmp_path.glob("copy-*"))) <= 1
    backend.close()
    assert not list(tmp_path.glob("copy-*"))


@pytest.mark.parametrize("failure", ["disk", "address space", "map"])
def test_readers_after_failed_resize(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    """Readers either keep working or get an error; they never hang."""
    backend = open_lmdb(tmp_path, map_bytes=MIB)
    write_pairs(backend, "rows", [(b"k", b"1")])
    old = backend.snapshot()
    write_pairs(backend, "rows", [(b"k", b"2")])
    new = backend.snapshot()
    env: Any = backend._env

    def fail(target: Any, *_: object, **__: object) -> None:
        if failure == "disk":
            Path(target).touch()  # Leave a partial copy behind.
        elif failure == "map":
            env.close()  # LMDB does this when set_mapsize fails.
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    if failure == "address space":
        monkeypatch.setattr(mmap, "mmap", fail)
    else:
        monkeypatch.setattr(backend, "_env", spy := mock.Mock(wraps=env))
        setattr(spy, "copy" if failure == "disk" else "set_mapsize", fail)
    with pytest.raises(StorageError, match="No space left on device"):
        write_pairs(backend, "rows", [(b"large", bytes(2 * MIB))])
    copies = [path.name for path in tmp_path.glob("copy-*")]
    assert copies == (["copy-1"] if failure == "map" else [])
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
    backend = open_lmdb(tmp_path, map_bytes=MIB)
    write_pairs(backend, "rows", [(b"large", bytes(2 * MIB))])
    assert backend.snapshot().get("rows", b"k") == b"2"
    backend.close()


def test_resize_while_other_threads_read(tmp_path: Path) -> None:
    """Resizing the map does not affect reads on other threads."""
    backend = open_lmdb(tmp_path, map_bytes=MIB)
    pairs = [(b"%04d" % number, b"v%d" % number) for number in range(300)]
    write_pairs(backend, "rows", pairs)
    done, started = threading.Event(), threading.Barrier(3, timeout=60)

    def read() -> None:
        started.wait()
        while True:
            with backend.snapshot() as snapshot:
                for _ in range(3):
                    assert read_all(snapshot, "rows", hi=b"a") == pairs
                    assert snapshot.get("rows", b"0042") == b"v42"
                    assert snapshot.count("rows", b"0100", b"0200") == 100
            if done.wait(0.001):
                return

    map_bytes = {backend.stats().engine["map_bytes"]}
    with closing(backend), ThreadPoolExecutor(2) as pool, ExitStack() as stack:
        stack.callback(done.set)
        readers = [pool.submit(read), pool.submit(read)]
        started.wait()
        for number in range(12):
            write_pairs(backend, "rows", [(b"big%d" % number, bytes(MIB))])
            map_bytes.add(backend.stats().engine["map_bytes"])
    assert [reader.exception() for reader in readers] == [None, None]
    assert len(map_bytes) > 3


@pytest.mark.skipif(sys.platform != "linux", reason="macOS refuses such a limit")
def test_limited_address_space(tmp_path: Path) -> None:
    """If a 1 TiB map is not available, the backend maps less and resizes later."""
    limit = "resource.setrlimit(resource.RLIMIT_AS, (1 << 31, resource.RLIM_INFINITY))"
    write = """
        assert backend.stats().engine["map_bytes"] < 1 << 31
        batch = WriteBatch()
        batch.put("rows", b"key", b"value")
        backend.write(batch, Durability.SYNC)
        backend.close()
        print("ok")
    """
    assert open_in_subprocess(tmp_path, limit, write) == "ok\n"


def test_failed_sync_poisons_the_backend(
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
    """Layers exist only while long keys do, and their IDs are never reused."""
    space = store._spaces["rows"]

    def entries() -> int:
        with store._env.begin() as txn:
            count: int = txn.stat(space.layers)["entries"]
            assert long_keys.has_layers(txn, space) == (count > 1)
            return count

    write_pairs(store, "rows", [(b"k" * 504, b"direct")])
    assert entries() == 0
    write_pairs(store, "rows", [(b"k" * 505, b"1"), (b"k" * 2000, b"2")])
    assert entries() == 1 + 1 + 3
    batch = WriteBatch()
    batch.delete("rows", b"k" * 2000)
    batch.delete("rows", b"k" * 1999)
    store.write(batch, Durability.ORDERED)
    assert entries() == 1 + 1
    batch = WriteBatch()
    batch.delete_range("rows", b"k" * 504 + b"\x00", None)
    store.write(batch, Durability.ORDERED)
    assert entries() == 1
    write_pairs(store, "rows", [(b"k" * 505, b"1")])
    with store._env.begin() as txn:
        marker = txn.get(PADDING + b"k" * 504 + b"\x00", None, space.rows)
    assert marker is not None
    assert int.from_bytes(marker, "big") > 3


def test_verify_finds_a_broken_layer(store: LmdbBackend) -> None:
    """verify() reports a marker without a layer and a layer without a marker."""
    write_pairs(store, "rows", [(b"k" * 600, b"1"), (b"m" * 600, b"2")])
    space = store._spaces["rows"]
    with store._env.begin(write=True) as txn:
        marker = PADDING + b"k" * 504 + b"\x00"
        layer = txn.get(marker, b"", space.rows)
        txn.delete(marker, db=space.rows)
    assert [f"keyspace rows: layer {layer.hex()} has no marker"] == store.verify()
    with store._env.begin(write=True) as txn:
        txn.put(marker, layer, db=space.rows)
        txn.delete(layer + b"k" * 96, db=space.layers)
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
    """Copies left by a crash during a map resize are cleaned up."""
    (tmp_path / "copy-7").mkdir()
    (tmp_path / "copy-7" / "data.mdb").write_bytes(b"x")
    with closing(open_lmdb(tmp_path)):
        assert not list(tmp_path.glob("copy-*"))


@pytest.mark.parametrize("has_memory_files", [True, False])
def test_link_from_a_crash_is_not_followed(tmp_path, monkeypatch, has_memory_files):
    """It may lead to any file by now. Without memfd, the table is an ordinary file."""
    if not has_memory_files:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    directory, other = tmp_path / "lmdb", tmp_path / "other"
    directory.mkdir()
    other.write_text("intact")
    (directory / TABLE_FILE).symlink_to(other)
    with closing(open_lmdb(directory)) as backend:
        assert backend.stats().size_bytes
        assert not os.path.lexists(directory / TABLE_FILE)
    assert other.read_text() == "intact"
