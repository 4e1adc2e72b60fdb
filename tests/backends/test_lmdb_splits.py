"""LMDB splits every page once keys are padded; see docs/design/page-splits.md."""

from contextlib import closing
from itertools import product
from struct import pack_into

import lmdb
import pytest

from revstore.plugin.manager import PluginManager
from revstore_conformance.backend.harness import KEYSPACES, read_all, write_pairs
from revstore_conformance.backend.skew import write_skewed
from revstore_lmdb.environment import ENGINES
from revstore_lmdb.padding import PADDING
from revstore_lmdb.pages import HEADER_BYTES, META_BYTES, META_PAGES
from tests.backends.lmdb_support import open_lmdb

SWEEP_BATCHES = 100_000
SWEEP_SEEDS = 10
NODE_BYTES = 10
"""A node's header and its pointer."""
LEFT, RIGHT = 1, -1
"""The half of a page that has the large rows, as a step for slicing."""
PAGES = [*product(ENGINES, (4096, 8192, 16384, 32768)), ("1.0", 65536)]
"""LMDB 0.9 uses pages of 32 KiB on a system whose pages are larger."""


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


def open_raw(path, engine, page_bytes):
    """LMDB takes the page size of an existing file from its meta pages."""
    options = {"lib_version": ENGINES[engine], "map_size": 1 << 30}
    lmdb.open(str(path), **options).close()
    file = path / "data.mdb"
    page = bytearray(file.read_bytes()[:META_BYTES].ljust(page_bytes, b"\0"))
    pack_into("=I", page, HEADER_BYTES[engine] + 24, page_bytes)
    with file.open("wb") as handle:
        for number in range(META_PAGES):
            pack_into("=Q", page, 0, number)
            handle.write(page)
    env = lmdb.open(str(path), **options)
    assert env.stat()["psize"] == page_bytes
    return env


def worst_leaves(page_bytes, room, padding, step):
    """Yield full leaves that are half tiny rows, and a last row for the other half."""
    tiny = NODE_BYTES + len(padding) + 2
    threshold = page_bytes // 128
    largest = room // 16 & ~1
    counts = range(threshold - 2, threshold + 6)
    for count, added in product(counts, range(-8, 6, 2)):
        sizes = [tiny] * count
        spare = room - tiny * count
        share = spare // 4 & ~1
        for index, more in enumerate((share, share, share, spare - 3 * share)):
            sizes[index] += more
        sizes.insert(2, largest + added)
        rows = [
            (padding + number.to_bytes(2), bytes(size - tiny))
            for number, size in enumerate(sizes[::step])
        ]
        last = rows.pop(2 if step == LEFT else -3)
        yield rows, last


def count_failed_splits(env, engine, padding, step):
    page_bytes = env.stat()["psize"]
    room = page_bytes - HEADER_BYTES[engine]
    failures = 0
    for rows, last in worst_leaves(page_bytes, room, padding, step):
        txn = env.begin(write=True)
        txn.cursor().putmulti(rows, append=True)
        assert txn.stat()["leaf_pages"] == 1
        try:
            txn.put(*last)
            assert txn.stat()["leaf_pages"] == 2
            assert list(txn.cursor()) == sorted([*rows, last])
        except lmdb.PageFullError:
            failures += 1
        txn.abort()
    return failures


@pytest.mark.parametrize(("engine", "page_bytes"), PAGES)
def test_worst_leaves_split(tmp_path, engine, page_bytes):
    """The padding is long enough for every page size, with two bytes to spare."""
    with open_raw(tmp_path, engine, page_bytes) as env:
        for padding, side in product((PADDING, PADDING[2:]), (LEFT, RIGHT)):
            assert count_failed_splits(env, engine, padding, side) == 0
        # On the left, a failure could crash the test.
        assert count_failed_splits(env, engine, b"..", RIGHT) > 0


@pytest.mark.parametrize("engine", ENGINES)
def test_split_that_crashed_lmdb(tmp_path, engine):
    """Without padding, the new row and the next 14 fill a page of 4 KiB exactly."""
    rows = [(b"b%c" % n, bytes(280)) for n in range(13)] + [(b"c" * 12, bytes(65000))]
    rows += [(b"d%c" % n, b"") for n in range(18)]
    with closing(open_lmdb(tmp_path, engine=engine)) as backend:
        write_pairs(backend, "rows", rows)
        write_pairs(backend, "rows", [(b"aa", bytes(242))])
        with backend.snapshot() as view:
            assert read_all(view, "rows") == [(b"aa", bytes(242)), *rows]
