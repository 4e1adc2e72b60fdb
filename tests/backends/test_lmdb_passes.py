"""How LMDB places the pages of small commits on a slow disk."""

from __future__ import annotations

import shutil
from contextlib import closing
from math import inf
from mmap import PAGESIZE
from random import Random
from types import SimpleNamespace

import pytest

from revstore_conformance.backend.harness import read_all, write_pairs
from revstore_lmdb import free_pages
from tests.backends.lmdb_support import MIB, open_lmdb

pytestmark = pytest.mark.slow

KEYS, ROWS, COMMITS = 6000, 100, 90


@pytest.fixture(autouse=True)
def slow_disk(monkeypatch):
    monkeypatch.setattr(free_pages, "SLOW_ROW_S", 0)
    monkeypatch.setattr(free_pages, "STORE_BYTES_MIN", MIB)


class Workload:
    """Overwrites random rows."""

    def __init__(self, backend):
        self.backend, self.random = backend, Random(1)
        self.rows = {b"%06d" % number: bytes(1500) for number in range(KEYS)}
        write_pairs(backend, "rows", sorted(self.rows.items()))

    def commit(self, count=1):
        for _ in range(count):
            keys = sorted(self.random.sample(list(self.rows), ROWS))
            pairs = [(key, self.random.randbytes(1500)) for key in keys]
            self.rows.update(pairs)
            write_pairs(self.backend, "rows", pairs)

    def requests(self):
        """Make a commit, and count the runs of adjacent pages that it has written."""
        before = self.backend.guard.path.read_bytes()
        self.commit()
        after = self.backend.guard.path.read_bytes()
        changed = {
            start
            for start in range(0, len(after), PAGESIZE)
            if before[start : start + PAGESIZE] != after[start : start + PAGESIZE]
        }
        return sum(start - PAGESIZE not in changed for start in changed)

    def check(self):
        with self.backend.snapshot() as view:
            assert dict(read_all(view, "rows")) == self.rows
        assert self.backend.verify() == []


def bloat(backend):
    stats = backend.stats()
    return stats.size_bytes / stats.size_in_use_bytes


def test_passes_save_requests_at_a_bounded_size(tmp_path, monkeypatch):
    """The same commits take fewer requests than on a disk that counts as fast."""
    requests = {}
    for row_s in (0, inf):
        monkeypatch.setattr(free_pages, "SLOW_ROW_S", row_s)
        (path := tmp_path / f"{row_s}").mkdir()
        with closing(open_lmdb(path)) as backend:
            workload = Workload(backend)
            workload.commit(COMMITS)
            requests[row_s] = sum(workload.requests() for _ in range(40))
            assert bloat(backend) < (1.2 if row_s else 1.8)
            workload.check()
    assert requests[0] < 0.8 * requests[inf]


def test_later_passes_add_next_to_nothing(tmp_path):
    """A pass that grew the file by a commit would add a quarter in this time."""
    with closing(open_lmdb(tmp_path)) as backend:
        workload = Workload(backend)
        workload.commit(COMMITS)
        size_bytes = backend.stats().size_bytes
        workload.commit(3 * COMMITS)
        assert backend.stats().size_bytes < 1.08 * size_bytes
        workload.check()


@pytest.mark.parametrize("limit", ["quota", "disk"])
def test_file_does_not_grow_without_room(tmp_path, monkeypatch, limit):
    """A pass that has begun ends as soon as either is short."""
    with closing(open_lmdb(tmp_path)) as backend:
        workload = Workload(backend)
        workload.commit(4)
        assert backend.stats().engine["snapshots"] == 1
        size_bytes = backend.stats().size_bytes
        if limit == "quota":
            backend.set_quota(size_bytes)
        else:
            usage = SimpleNamespace(free=size_bytes)
            monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
        workload.commit(COMMITS)
        assert backend.stats().size_bytes < 1.15 * size_bytes


@pytest.mark.parametrize("event", ["defragmentation", "larger map", "reopening"])
def test_a_pass_leaves_nothing_behind(tmp_path, event):
    """No old file or copy is kept for its read view."""
    options = {"map_bytes": 15 * MIB} if event == "larger map" else {}
    with closing(open_lmdb(tmp_path, **options)) as backend:
        workload = Workload(backend)
        workload.commit(20)
        if event == "defragmentation":
            for _ in backend.compact():
                workload.commit()
            assert backend.stats().engine["snapshots"] <= 1
        elif event == "larger map":
            assert backend.stats().engine["map_bytes"] > 15 * MIB
        assert all(view.old_file is None for view in backend.views.all())
    with closing(open_lmdb(tmp_path)) as workload.backend:
        workload.check()
