"""How LMDB places the pages of small commits on a disk that limits its requests."""

from __future__ import annotations

import shutil
from contextlib import closing
from mmap import ACCESS_READ, PAGESIZE, mmap
from random import Random
from types import SimpleNamespace

import pytest

from revstore.common import native
from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import backend as backend_module
from revstore_lmdb import disk_limit, free_pages
from tests.backends.lmdb_support import MIB, open_lmdb

pytestmark = pytest.mark.slow

KEYS, ROWS, COMMITS = 4000, 100, 80
SLOW_COMMIT_S, FAST_COMMIT_S = 0.25, 0.0005


@pytest.fixture(autouse=True)
def disk(monkeypatch):
    """Each batch takes ``commit_s`` of a virtual clock, and the disk has ``free``."""
    disk = SimpleNamespace(now=0.0, commit_s=SLOW_COMMIT_S, free=1 << 40)
    commit = backend_module.commit

    def timed_commit(*args):
        disk.now += disk.commit_s
        commit(*args)
        return disk.commit_s

    monkeypatch.setattr(backend_module, "commit", timed_commit)
    monkeypatch.setattr(native, "perf_counter", lambda: disk.now)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: disk)
    monkeypatch.setattr(free_pages, "STORE_BYTES_MIN", MIB)
    monkeypatch.setattr(free_pages, "SPACER_BYTES", MIB // 2)
    monkeypatch.setattr(free_pages, "OTHER_FILES_BYTES", MIB)
    return disk


class Workload:
    """Overwrites random rows."""

    def __init__(self, backend):
        self.backend, self.random = backend, Random(1)
        self.rows = {b"%06d" % number: bytes(1500) for number in range(KEYS)}
        self.keys = list(self.rows)
        write_pairs(backend, "rows", sorted(self.rows.items()))

    def commit(self, count=1):
        for _ in range(count):
            keys = sorted(self.random.sample(self.keys, ROWS))
            pairs = [(key, self.random.randbytes(1500)) for key in keys]
            self.rows.update(pairs)
            # A member reads the last commit until the next one has ended.
            with self.backend.snapshot():
                write_pairs(self.backend, "rows", pairs)

    def requests(self, count):
        """Make commits, and count the runs of adjacent pages that they have written."""
        runs, after = 0, self.read_page_ends()
        for _ in range(count):
            self.commit()
            before, after = after, self.read_page_ends()
            changed = {end for end, _ in after - before}
            runs += sum(end - PAGESIZE not in changed for end in changed)
        return runs

    def read_page_ends(self):
        """A leaf ends with a random value, which tells it from the page's last use."""
        with (
            self.backend.guard.path.open("rb") as file,
            mmap(file.fileno(), 0, access=ACCESS_READ) as data,
        ):
            ends = range(PAGESIZE, len(data) + 1, PAGESIZE)
            return {(end, data[end - 32 : end]) for end in ends}

    def check(self):
        with self.backend.snapshot() as view:
            assert dict(read_all(view, "rows")) == self.rows
        assert self.backend.verify() == []


@pytest.fixture
def workload(tmp_path):
    with closing(open_lmdb(tmp_path)) as backend:
        yield Workload(backend)


def bloat(backend):
    stats = backend.stats()
    return stats.size_bytes / stats.size_in_use_bytes


def test_passes_save_requests_at_a_bounded_size(tmp_path, disk):
    """The same commits take far fewer requests than on a fast disk."""
    requests = {}
    for disk.commit_s in (SLOW_COMMIT_S, FAST_COMMIT_S):
        (path := tmp_path / f"{disk.commit_s}").mkdir()
        with closing(open_lmdb(path)) as backend:
            workload = Workload(backend)
            workload.commit(2 * COMMITS)
            requests[disk.commit_s] = workload.requests(35)
            low, high = (2.5, 3) if disk.commit_s == SLOW_COMMIT_S else (1, 1.3)
            assert low < bloat(backend) <= high
            workload.check()
    assert requests[SLOW_COMMIT_S] < 0.4 * requests[FAST_COMMIT_S]


def test_later_passes_add_nothing(workload):
    """Each merge finds the room of the last spacer."""
    workload.commit(COMMITS)
    size_bytes = workload.backend.stats().size_bytes
    # Without a quota, the file would follow the small changes of the pages in use.
    workload.backend.set_quota(size_bytes)
    workload.commit(3 * COMMITS)
    stats = workload.backend.stats()
    assert stats.size_bytes == size_bytes
    assert stats.kept_free_bytes > stats.size_in_use_bytes
    workload.check()


def test_a_slow_disk_that_is_mostly_idle_gets_no_passes(workload, disk):
    """It is not the limit."""
    for _ in range(COMMITS):
        disk.now += 4 * SLOW_COMMIT_S
        workload.commit()
    assert bloat(workload.backend) < 1.3


def test_file_stays_well_below_the_quota(workload):
    """Alerts compare the two."""
    workload.backend.set_quota(20 * MIB)
    workload.commit(COMMITS)
    assert 13 * MIB < workload.backend.stats().size_bytes <= 15 * MIB


def test_file_stops_growing_as_soon_as_the_disk_is_short(workload, disk):
    """The owner counts on the free pages then, even for the very next batch."""
    workload.commit(20)
    size_bytes = workload.backend.stats().size_bytes
    assert 1.5 < bloat(workload.backend) < 2.5
    disk.free = size_bytes
    workload.commit(COMMITS)
    stats = workload.backend.stats()
    assert (stats.size_bytes, stats.kept_free_bytes) == (size_bytes, 0)


def test_a_file_that_has_taken_its_share_of_the_disk_is_kept(workload, disk):
    """If it shrank, it would have room to grow again."""
    for _ in range(COMMITS):
        disk.free = 90 * MIB - workload.backend.stats().size_bytes
        workload.commit()
    stats = workload.backend.stats()
    assert 1.5 < bloat(workload.backend) < 2.5
    assert stats.kept_free_bytes == stats.size_bytes - stats.size_in_use_bytes


def test_free_pages_are_kept_only_while_the_load_lasts(workload, disk):
    """No commit is needed to notice its end, and a defragmentation leaves no spacer."""
    backend = workload.backend
    loaded_bytes = backend.stats().size_in_use_bytes
    workload.commit(COMMITS)
    assert backend.stats().kept_free_bytes > loaded_bytes
    disk.now += disk_limit.LINGER_S
    assert backend.stats().kept_free_bytes == 0
    for _ in backend.compact():
        pass
    assert backend.stats().size_bytes < loaded_bytes + free_pages.SPACER_BYTES / 2
    workload.check()


def test_a_slow_reader_delays_the_next_pass(workload):
    """A merge could not reuse the spacer's pages, and would add new ones each time."""
    backend = workload.backend
    workload.commit(COMMITS)
    with backend.snapshot():
        workload.commit(COMMITS)
        without_spacer_bytes = backend.stats().size_in_use_bytes
    workload.commit()
    added_bytes = backend.stats().size_in_use_bytes - without_spacer_bytes
    assert added_bytes > free_pages.SPACER_BYTES / 2


def test_short_reads_that_overlap_do_not_delay_a_pass(workload):
    """Other rows would take the spacer's pages, and the late merge would add new ones."""
    backend = workload.backend
    workload.commit(COMMITS)
    size_bytes = backend.stats().size_bytes
    backend.set_quota(size_bytes)
    view = backend.snapshot()
    for _ in range(2 * COMMITS):
        with view:
            view = backend.snapshot()
            workload.commit()
    view.close()
    workload.commit()
    assert backend.stats().size_bytes == size_bytes


def test_no_merge_is_begun_that_would_stall_writes(workload, monkeypatch):
    """The file may then shrink, after which a merge is quick again."""
    workload.commit(COMMITS)
    monkeypatch.setattr(free_pages, "MERGE_STEPS_MAX", 1000)
    workload.commit(COMMITS)
    assert workload.backend.stats().kept_free_bytes == 0


@pytest.mark.parametrize("event", ["defragmentation", "larger map", "reopening"])
def test_a_pass_leaves_nothing_behind(tmp_path, event):
    """No old file or copy is kept for its read view."""
    options = {"map_bytes": 12 * MIB} if event == "larger map" else {}
    with closing(open_lmdb(tmp_path, **options)) as backend:
        workload = Workload(backend)
        workload.commit(20)
        if event == "defragmentation":
            for _ in backend.compact():
                workload.commit()
            assert backend.stats().engine["snapshots"] <= 1
        elif event == "larger map":
            assert backend.stats().engine["map_bytes"] > 12 * MIB
        assert all(view.old_file is None for view in backend.views.all())
    with closing(open_lmdb(tmp_path)) as workload.backend:
        workload.check()
