"""LMDB stores batches whose pages it cannot split."""

import mmap
import random
import subprocess
import sys
from contextlib import closing
from unittest import mock

import lmdb
import pytest
from tests.backends.test_lmdb import open_lmdb
from tests.support.process import run_command

import revstore
from revstore.errors import StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_conformance.backend.batches import after_batch
from revstore_conformance.backend.harness import KEYSPACES, read_all, write_pairs
from revstore_conformance.backend.skew import write_skewed
from revstore_lmdb import commit, writes

SWEEP_BATCHES = 100_000
SWEEP_SEEDS = 10
LAST = b"zh2".ljust(244, b"-"), bytes(1200)
"""The row that makes the split of ``skewed_rows`` fail."""

needs_small_pages = pytest.mark.skipif(
    mmap.PAGESIZE != 4096, reason="the sizes are those for 4 KiB pages"
)


def skewed_rows():
    """Two rows fill a leaf, so one branch lists 17 tiny keys and 15 long ones."""
    rows = [(bytes((97 + n // 2, 49 + n % 2)), bytes(1500)) for n in range(34)]
    for letter in b"abcdefghijklmno":
        for digit, size in ((49, 248), (51, 244)):
            rows.append((bytes((122, letter, digit)).ljust(size, b"-"), bytes(1200)))
    return rows


def refuse_skewed_batches():
    """Behave like the releases that gave up after a failed split."""
    failure = lmdb.PageFullError("MDB_PAGE_FULL")
    return mock.patch.object(commit.Windows, "add", side_effect=failure)


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("name", "options"),
    [("lmdb", {}), ("lmdb", {"engine": "1.0"}), ("rocksdb", {}), ("memory", {})],
    ids=["lmdb", "lmdb-1.0", "rocksdb", "memory"],
)
def test_skewed_sweep(tmpfs_path, name, options, long_run):
    """Every backend stores tiny keys beside large ones; 100,000 batches in a long run."""
    count = SWEEP_BATCHES // SWEEP_SEEDS if long_run else 400
    for seed in range(SWEEP_SEEDS if long_run else 1):
        directory = tmpfs_path / str(seed)
        directory.mkdir()
        backend = PluginManager().make_backend(name, directory, KEYSPACES, options)
        with closing(backend):
            write_skewed(backend, seed, count)
            assert backend.verify() == []


@needs_small_pages
@pytest.mark.parametrize("engine", ["0.9", "1.0"])
def test_failed_split_in_a_large_store_rewrites_few_rows(tmp_path, engine):
    """The cost depends on the window, not on the size of the keyspace."""
    rows = skewed_rows() + [(b"~%0243d" % n, bytes(1200)) for n in range(3000)]
    # The first branch has passed its last child on, so it has room for one more.
    added = [(b"zc2".ljust(248, b"-"), bytes(1200)), LAST]
    with closing(open_lmdb(tmp_path, engine=engine)) as backend:
        write_pairs(backend, "rows", rows)
        with mock.patch.object(commit, "put_pair", wraps=writes.put_pair) as put:
            write_pairs(backend, "rows", added)
        assert 1 < put.call_count < 500
        with backend.snapshot() as view:
            assert read_all(view, "rows") == sorted(rows + added)
        assert backend.verify() == []


@needs_small_pages
def test_failed_split_during_defragmentation(tmp_path):
    """A batch that is replayed on the copy takes the same path."""
    with closing(open_lmdb(tmp_path)) as backend:
        write_pairs(backend, "rows", skewed_rows())
        steps = backend.compact()
        next(steps)
        with mock.patch.object(commit, "Windows", wraps=commit.Windows) as windows:
            write_pairs(backend, "rows", [LAST])
            list(steps)
        assert windows.call_count == 2
        with backend.snapshot() as view:
            assert read_all(view, "rows") == sorted([*skewed_rows(), LAST])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_windows_never_change_the_result(tmp_path, monkeypatch, seed):
    """Wherever and however often a batch fails, it has the effect that B-02 defines."""
    rng = random.Random(seed)
    stems = [b"", b"", b"", b"m" * 509, b"m" * 1100]

    def key():
        return rng.choice(stems) + rng.randbytes(rng.choice((0, 1, 2, 2)))

    def failing(function):
        def call(*arguments):
            function(*arguments)
            if failures:
                raise writes.NoRoomError(failures.pop(), lmdb.Error("no room"))

        return call

    def rewrite(self, *arguments):
        if self.bounds == [commit.EVERYTHING]:
            failures.clear()
        sizes.add(self.bounds == [commit.EVERYTHING] or -len(self.bounds))
        failing(real_rewrite)(self, *arguments)

    real_rewrite, failures, sizes = commit.Windows.rewrite, [], set()
    monkeypatch.setattr(commit, "WINDOW_ROWS", 4)
    monkeypatch.setattr(commit, "apply_changes", failing(writes.apply_changes))
    monkeypatch.setattr(commit.Windows, "rewrite", rewrite)
    expected = {"rows": {}}
    with closing(open_lmdb(tmp_path)) as backend:
        for number in range(120):
            batch = WriteBatch()
            changes, stored = batch.keyspace("rows"), sorted(expected["rows"]) or [b""]
            changes.puts = [(key(), b"%d" % n) for n in range(rng.randrange(60))]
            changes.deletes = rng.choices(stored, k=rng.randrange(5))
            for _ in range(rng.randrange(4)):
                at = rng.randrange(len(stored))
                hi = [*stored, None][min(at + rng.randint(0, 6), len(stored))]
                changes.delete_ranges.append((stored[at], hi))
            near = [b"", key(), *changes.deletes, *dict(changes.delete_ranges)]
            failures += rng.choices(near, k=rng.randint(1, 6))
            backend.write(batch, Durability.ORDERED)
            expected = after_batch(expected, batch)
            with backend.snapshot() as view:
                assert dict(read_all(view, "rows")) == expected["rows"], number
        assert backend.verify() == []
    assert {True, -1, -2} <= sizes


EXACT_FIT_SCRIPT = """
import ctypes, pathlib, sys, threading
from revstore.interfaces.backend import Durability, WriteBatch
from revstore.plugin.manager import PluginManager
from revstore_lmdb import writes
if sys.argv[2] == "always":
    # Whether LMDB's stray read crashes depends on the allocator, so force it.
    source = "def fail(*_): memmove(0, 8, 8)"
    scope = {"memmove": ctypes.memmove}
    exec(compile(source, writes.__file__, "exec"), scope)
    writes.NoRoomError.__init__ = scope["fail"]
backend = PluginManager().make_backend("lmdb", pathlib.Path(sys.argv[1]), ["log", "rows"])
batch = WriteBatch()
batch.keyspace("rows")
backend.write(batch, Durability.SYNC)
batch = WriteBatch()
batch.keyspace("log").puts = [(b"%03d" % n, bytes(1500)) for n in range(200)]
batch.put("rows", b"aa", bytes(242))
threading.Thread(target=backend.write, args=(batch, Durability.SYNC)).start()
"""


@needs_small_pages
@pytest.mark.slow
@pytest.mark.parametrize("crash", ["always", "naturally"])
def test_split_that_crashes_lmdb_succeeds_after_a_restart(tmp_path, crash):
    """The new row and the next 14 fill a page exactly; the last one's size is misread."""
    rows = [(b"b%c" % n, bytes(280)) for n in range(13)] + [(b"c" * 12, bytes(65000))]
    rows += [(b"d%c" % n, b"") for n in range(18)]
    plugins, names = PluginManager(), ["log", "rows"]
    with closing(plugins.make_backend("lmdb", tmp_path, names)) as backend:
        write_pairs(backend, "rows", rows)
    command = [sys.executable, "-c", EXACT_FIT_SCRIPT, str(tmp_path), crash]
    first = subprocess.run(command, capture_output=True, text=True)
    if crash == "always" or first.returncode:
        assert "failed page split" in first.stderr
        plugins.make_backend("lmdb", tmp_path, names).close()
        run_command(*command)
    with closing(plugins.make_backend("lmdb", tmp_path, names)) as backend:
        with backend.snapshot() as view:
            assert read_all(view, "rows") == [(b"aa", bytes(242)), *rows]
        assert backend.verify() == []
    assert not list(tmp_path.glob("rewrite-*"))


@needs_small_pages
@pytest.mark.slow
@pytest.mark.parametrize("way_out", ["upgrade", "migrate"])
def test_stuck_store_keeps_all_its_data(tmp_path, way_out):
    """A refused batch is not damage, and the advice in the error works."""
    directory = tmp_path / "data"
    with refuse_skewed_batches():
        with revstore.open(directory) as store:
            store.put_many(skewed_rows())
            store.sync()
            store.put(*LAST)
            with pytest.raises(StorageError, match=r"PAGE_FULL.*revstore migrate") as e:
                store.sync()
        assert "damaged" not in str(e.value)
        with pytest.raises(StorageError, match="revstore migrate"):  # noqa: SIM117
            with revstore.open(directory) as store:
                store.sync()
    if way_out == "migrate":
        old, directory = directory, tmp_path / "new"
        flags = "--data-dir", directory, "--backend", "rocksdb"
        run_command(sys.executable, "-m", "revstore", "migrate", old, *flags)
    with revstore.open(directory) as store:
        store.sync()
        found = [(pair.key, pair.value) for pair in store.range()]
    assert found == sorted([*skewed_rows(), LAST])
