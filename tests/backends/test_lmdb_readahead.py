"""Readahead follows the memory, and long reads fetch their own pages without it."""

import mmap
import os
import resource
import subprocess
import sys
from contextlib import closing, contextmanager
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from revstore.interfaces.backend import Durability
from revstore_bench import cache_limit
from revstore_bench.measure import drop_page_cache
from revstore_bench.processes import run_in_process
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import backend as backend_module
from revstore_lmdb import prefetch, readahead
from revstore_lmdb.page_map import WALK
from tests.backends.lmdb_support import MIB, open_lmdb
from tests.support.repository import REPOSITORY

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux"),
]

PAGE = mmap.PAGESIZE


@pytest.fixture
def memory(monkeypatch):
    """Pretend that the cache has ``memory.size`` bytes, and that no file is small."""
    memory = SimpleNamespace(size=0)
    monkeypatch.setattr(readahead, "cache_bytes_max", lambda: memory.size)
    monkeypatch.setattr(readahead, "MEMORY_CHECK_S", 0)
    monkeypatch.setattr(backend_module, "SMALL_FILE_BYTES", 0)
    return memory


def fill(path, value_bytes, total_bytes=6 * MIB, **options):
    """Write rows in random order, which scatters the leaves; return them sorted."""
    random = Random(value_bytes)
    count = total_bytes // value_bytes
    rows = [(b"%07d" % n, random.randbytes(value_bytes)) for n in range(count)]
    shuffled = random.sample(rows, count)
    with closing(open_lmdb(path, readahead=True, **options)) as backend:
        for part in range(20):
            write_pairs(backend, "rows", shuffled[part::20], Durability.ORDERED)
    return rows


@contextmanager
def disk_reads():
    """Count this thread's pages from the disk, and the faults that waited for one."""
    counts = SimpleNamespace()
    before = resource.getrusage(resource.RUSAGE_THREAD)
    yield counts
    after = resource.getrusage(resource.RUSAGE_THREAD)
    counts.pages = (after.ru_inblock - before.ru_inblock) * 512 // PAGE
    counts.faults = after.ru_majflt - before.ru_majflt


def open_cold(path, **options):
    drop_page_cache(path)
    with disk_reads() as reads:
        (path / "data.mdb").read_bytes()
    if not reads.pages:
        pytest.skip("the temporary directory is not on a disk")
    backend = open_lmdb(path, **options)
    drop_page_cache(path)
    return closing(backend)


def has_readahead(backend):
    """Ask the kernel about LMDB's map."""
    start = f"{backend._pages.address():08x}-"
    with open("/proc/self/smaps") as lines:
        next(line for line in lines if line.startswith(start))
        flags = next(line for line in lines if line.startswith("VmFlags"))
    return "rr" not in flags.split()


def grow(backend, size):
    while backend.guard.size_bytes < size:
        key = b"%09d" % backend.guard.size_bytes
        write_pairs(backend, "rows", [(key, bytes(MIB // 4))], Durability.ORDERED)


@pytest.mark.parametrize("map_bytes", [MIB, 1 << 40])
def test_readahead_follows_the_file_and_the_memory(tmp_path, memory, map_bytes):
    """The choice also survives a new map and a new file."""
    memory.size = 3 * MIB
    with closing(open_lmdb(tmp_path, map_bytes=map_bytes)) as backend:
        grow(backend, 2 * MIB)
        assert has_readahead(backend)
        grow(backend, 6 * MIB)
        assert not has_readahead(backend)
        list(backend.compact())
        size = backend.stats().size_bytes
        for share, expected in [(0.9, False), (1.1, False), (1.3, True), (1.1, True)]:
            memory.size = size * share
            backend.stats()
            assert has_readahead(backend) is expected


@pytest.mark.parametrize(
    ("option", "size", "expected"),
    [(True, 0, True), (False, 1 << 40, False), (None, None, True)],
)
def test_an_option_or_unknown_memory_fixes_it(tmp_path, memory, option, size, expected):
    """Nothing is chosen then."""
    memory.size = size
    with closing(open_lmdb(tmp_path, readahead=option)) as backend:
        grow(backend, MIB)
        assert has_readahead(backend) is expected


def test_no_file_stays_open(tmp_path, memory):
    """Each map's prefetcher is closed with it."""
    before = set(os.listdir("/proc/self/fd"))
    with closing(open_lmdb(tmp_path, map_bytes=MIB)) as backend:
        grow(backend, 5 * MIB)
    assert set(os.listdir("/proc/self/fd")) <= before


def test_gets_and_overwrites_read_no_neighbors(tmp_path, memory):
    """Each reads its leaf, and at most one branch."""
    rows = Random(1).sample(fill(tmp_path, 500), 100)
    with open_cold(tmp_path) as backend:
        with backend.snapshot() as view, disk_reads() as gets:
            assert all(view.get("rows", key) == value for key, value in rows[:50])
        with disk_reads() as puts:
            write_pairs(backend, "rows", rows[50:], Durability.ORDERED)
    assert 40 < gets.pages <= 100
    assert 40 < puts.pages <= 120


def scan(view, rows, **options):
    blocks = view.scan("rows", rows[0][0], rows[-1][0] + b"\0", **options)
    assert sorted(row for block in blocks for row in block) == rows


def scan_reverse(view, rows):
    scan(view, rows, reverse=True)


def scan_pages(view, rows):
    for start in range(0, len(rows), 100):
        page = rows[start : start + 100]
        blocks = view.scan("rows", page[0][0], None, limit=len(page))
        assert [row for block in blocks for row in block] == page


def get_many(view, rows):
    keys, values = zip(*Random(1).sample(rows, len(rows)), strict=True)
    assert view.get_many("rows", keys) == list(values)


def lend_rows(view, rows):
    end = rows[-1][0] + b"\0"
    if not view.lend_rows("rows", [rows[0][0]], end, len(rows), lambda *_: True):
        scan(view, rows)


def scan_keys(view, rows):
    assert view.scan_keys("rows", rows[0][0], None, len(rows)) == [k for k, _ in rows]


def count(view, rows):
    assert view.count("rows", rows[0][0], rows[-1][0] + b"\0") == len(rows)


READS = [scan, scan_reverse, scan_pages, get_many, lend_rows, scan_keys, count]


@pytest.mark.parametrize("engine", ["0.9", "1.0"])
@pytest.mark.parametrize("value_bytes", [500, 9000])
def test_long_reads_fetch_their_pages_and_no_others(
    tmp_path, memory, engine, value_bytes
):
    """They read as much as without readahead, but wait for few pages singly."""
    rows = fill(tmp_path, value_bytes, engine=engine)
    rows = rows[len(rows) // 3 : -len(rows) // 3]
    for read in READS if WALK.code else set(READS) - {lend_rows}:
        counts = {}
        for option in (False, None):
            with (
                open_cold(tmp_path, engine=engine, readahead=option) as backend,
                backend.snapshot() as view,
                disk_reads() as counts[option],
            ):
                read(view, rows)
                if read is lend_rows and option is False:
                    scan(view, rows)  # What it has lent was not read.
        assert counts[None].pages <= 1.1 * counts[False].pages + 5, read
        assert counts[None].faults <= counts[False].faults / 5 + 5, read


@pytest.mark.skipif(WALK.code is None, reason="needs the kernels")
def test_a_count_reads_no_large_values(tmp_path, memory):
    """LMDB's own cursor would read a page of each."""
    rows = fill(tmp_path, 9000)
    with (
        open_cold(tmp_path) as backend,
        backend.snapshot() as view,
        disk_reads() as reads,
    ):
        count(view, rows[1:-1])
    assert reads.pages < len(rows) / 10


def test_a_large_value_is_fetched_at_once(tmp_path, memory):
    """Otherwise, its get would wait for each of its pages in turn."""
    key, value = fill(tmp_path, MIB // 2)[3]
    with (
        open_cold(tmp_path) as backend,
        backend.snapshot() as view,
        disk_reads() as reads,
    ):
        assert view.get("rows", key) == value
    assert reads.faults <= 5
    assert reads.pages <= len(value) // PAGE + 5


def test_an_open_view_starts_to_fetch_its_pages(tmp_path, memory):
    """A backup that began with readahead does not slow down when that ends."""
    rows = fill(tmp_path, 500)
    memory.size = 1 << 40
    with open_cold(tmp_path) as backend, backend.snapshot() as view:
        memory.size = 0
        backend.stats()
        assert view.lend_trees(["rows"], lambda *_: True) is None
        with disk_reads() as reads:
            scan(view, rows)
    assert reads.faults < reads.pages / 5


@pytest.mark.parametrize("task", ["compact", "verify"])
def test_maintenance_does_not_read_page_by_page(tmp_path, memory, task):
    """Afterwards, readahead is off again."""
    (path := tmp_path / "store").mkdir()
    rows = fill(path, 500)
    with open_cold(path) as backend:
        backend.stats()
        with disk_reads() as reads:
            if task == "compact":
                list(backend.compact())
            else:
                assert backend.verify() == []
        assert reads.faults < reads.pages / 5
        with backend.snapshot() as view:
            assert not has_readahead(backend)
            assert read_all(view, "rows") == rows


@pytest.fixture
def requests(monkeypatch):
    """Record the prefetcher's requests instead of making them."""
    requests = []

    def record(handle, offset, size, advice):
        if advice == os.POSIX_FADV_WILLNEED:
            requests.append((offset, size))

    monkeypatch.setattr(os, "posix_fadvise", record)
    return requests


def test_adjacent_pages_share_a_request(tmp_path, memory, requests):
    """A defragmented file is read in large pieces."""
    rows = fill(tmp_path, 500)
    with closing(open_lmdb(tmp_path)) as backend:
        list(backend.compact())
        requests.clear()
        with backend.snapshot() as view:
            scan(view, rows)
    sizes = [size for _, size in requests]
    assert sum(sizes) >= 500 * len(rows)
    assert sum(sizes) / len(sizes) > prefetch.REQUEST_BYTES_MAX / 2


@pytest.mark.parametrize("engine", ["0.9", "1.0"])
def test_damage_cannot_derail_the_prefetcher(tmp_path, memory, requests, engine):
    """Whatever a page holds, a call returns, and asks for a bounded part of the file."""
    rows = fill(tmp_path, 3000, 2 * MIB, engine=engine)
    keys = [b"......" + key for key, _ in rows[::7]]
    with closing(open_lmdb(tmp_path, engine=engine)) as backend:
        with backend.snapshot() as view:
            tree = view._shape("rows")
        layout = backend._pages.layout
    path = tmp_path / "data.mdb"
    size = path.stat().st_size
    random = Random(1)
    with (
        closing(prefetch.Prefetcher(path, layout)) as prefetcher,
        path.open("r+b", buffering=0) as file,
    ):
        leaves = list(prefetcher._leaves_between(tree.root, tree.depth, b"", None, 1))
        for _ in range(300):
            start = random.choice([tree.root, random.choice(leaves)]) * PAGE
            original = os.pread(file.fileno(), PAGE, start)
            # The header and the pointers come first, and the nodes last.
            at = random.choice([random.randrange(60), PAGE - random.randrange(8, 200)])
            loop = tree.root.to_bytes(6, sys.byteorder)
            damage = random.choice([random.randbytes(4), b"\xff" * 8, bytes(8), loop])
            os.pwrite(file.fileno(), damage, start + at)
            shape = tree._replace(depth=random.choice([tree.depth] * 5 + [0, 9, 60000]))
            for fetch, arguments in [
                (prefetcher.fetch_range, (b"", None, 1 << 40)),
                (prefetcher.fetch_keys, (keys,)),
            ]:
                requests.clear()
                fetch(shape, *arguments)
                assert all(0 < length <= size - offset for offset, length in requests)
                assert sum(length for _, length in requests) <= 2 * size
            os.pwrite(file.fileno(), original, start)


def pages_per_get(limit, path, keys):
    with (
        limit.enforced(),
        closing(open_lmdb(path)) as backend,
        backend.snapshot() as view,
        disk_reads() as reads,
    ):
        assert all(view.get("rows", key) for key in keys)
    return reads.pages / len(keys)


def test_a_real_cgroup_is_noticed(tmp_path, monkeypatch):
    """Nothing of the backend is patched here."""
    monkeypatch.syspath_prepend(REPOSITORY)  # The child imports this module.
    if cache_limit.is_simulated():
        pytest.skip("this user cannot create a cgroup")
    keys = [key for key, _ in Random(1).sample(fill(tmp_path, 1000, 24 * MIB), 500)]
    with open_cold(tmp_path):
        pass
    drop_page_cache(tmp_path)
    with closing(cache_limit.create_limit(16 * MIB, tmp_path)) as limit:
        assert 0.5 < run_in_process(partial(pages_per_get, limit, tmp_path), keys) < 2


def test_a_small_store_imports_none_of_this(tmp_path):
    """Each module slows down the start."""
    program = (
        "import revstore, sys\n"
        "with revstore.open(sys.argv[1]) as store: store.put('a', 'b')\n"
        "print(*sys.modules)"
    )
    output = subprocess.check_output(
        [sys.executable, "-c", program, tmp_path], text=True
    )
    assert "revstore_lmdb.backend" in output
    assert "readahead" not in output
    assert "prefetch" not in output
