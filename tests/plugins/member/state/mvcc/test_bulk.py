"""The bulk path through the history: its selections, its cost and its threads."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random
from threading import Event
from unittest.mock import patch

import pytest

from revstore import errors
from revstore.common.steps import finish
from revstore.errors import StorageError
from revstore_lmdb.snapshot import LmdbSnapshot
from revstore_member.state.mvcc.bulk import batches
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.history import compaction
from revstore_member.state.mvcc.history.changes_reader import log_batches
from revstore_member.state.mvcc.history.log_pages import JoinHints
from revstore_member.state.mvcc.reads.key_ranges import KeyRanges
from revstore_member.state.mvcc.tables import CHANGES, CURRENT
from tests.plugins.member.state.mvcc.damaged import change, key_of
from tests.plugins.member.state.mvcc.filled import KEYS, open_filled
from tests.support.kernels import needs_kernels
from tests.support.store import compact, delete, memory_store, outcome, put, put_keys
from tests.support.stores.rows import set_row


@pytest.mark.parametrize("seed", range(3))
def test_selected_events(store, seed):
    """Key ranges and previous rows give the events that the writes have published."""
    random = Random(seed)
    for _ in range(300):
        change(store, random, 12)
    first = store.revision // 3
    ranges = [(key_of(1), key_of(3)), (key_of(5), key_of(9))]
    events = store.drain_events()
    expected = [e for e in events if any(lo <= e.key < hi for lo, hi in ranges)]
    selection = {"previous": True, "keys": KeyRanges(ranges), "hints": JoinHints()}
    compact(store, first - 1)
    actual, revision = [], first
    while revision <= store.revision:
        limits = random.choice((1, 999)), random.choice((1, 500, 10**6))
        steps = store.read_events(revision, *limits, **selection)
        events, revision = finish(steps)
        actual += events
    assert actual == [event for event in expected if event.revision >= first]


@pytest.mark.parametrize(("row_s", "rows"), [(0, 4096), (2e-5, 1000), (0.01, 64)])
def test_jobs_adapt_to_the_disk(row_s, rows):
    """A job has as many rows as take about ``JOB_S``, within limits."""
    jobs = batches.BatchJobs()
    for _ in range(10):
        steps = jobs.run(lambda count: count)
        job = next(steps)
        job.seconds = job.result() * row_s
        last = finish(steps)
    assert last == pytest.approx(rows, abs=1)


@pytest.mark.parametrize("lost", [1, 2])
def test_a_lost_change_falsifies_no_other(lost):
    """Regression: a put whose deletion was lost came back without its value."""
    store = memory_store()
    for write in (put, delete, put, put):
        write(store, b"key")
    store.flushes.flush()
    events, _ = store.events(2, 9, 999)
    (rows,) = store.layers.snapshot.scan(CHANGES, b"", None)
    set_row(store.backend.engine, CHANGES, rows[lost][0], None)
    store.renew_snapshot()
    if events.pop(lost).deleted:
        assert store.events(2, 9, 999)[0] == events
    else:
        with pytest.raises(errors.CorruptionError):
            store.events(2, 9, 999)


def test_installation_ends_a_hash(store):
    """A hash never continues in the contents that have replaced its own."""
    put_keys(store, *KEYS[:9])
    store.flushes.flush()
    steps = store.hash_kv_steps(0, rows=1)
    next(steps)
    store.suspend()
    store.reload()
    assert outcome(finish, steps) == errors.INSTALLING


@needs_kernels
def test_many_versions_cost_few_lookups():
    """One walk through a key's versions serves the later pages too."""
    store = memory_store()
    for _ in range(64):
        put_keys(store, *KEYS[:20])
    store.flushes.flush()
    get_many = CheckedView.get_many
    with patch.object(CheckedView, "get_many", autospec=True) as spy:
        spy.side_effect = get_many
        rows = sum(map(len, log_batches(store.layers.snapshot, rows=20)))
    assert sum(len(call.args[2]) for call in spy.mock_calls) < 2.5 * rows


def test_compaction_gains_on_writes(monkeypatch):
    """However large the flushes are, each deletes more versions than it adds."""
    monkeypatch.setattr(compaction, "_BACKLOG_MAX", 10)
    store = memory_store(compaction_batch_limit=10, compaction_hashes=False)
    for _ in range(10):
        put_keys(store, *KEYS[:100])
    store.compact(store.revision)
    store.flushes.flush()
    put_keys(store, *KEYS[:100])
    while store.compaction_step():
        pass
    assert 200 <= len(store.layers.active.compacted[CHANGES]) < 250


@pytest.mark.parametrize(("room_share", "deletes"), [(8, 400), (0.5, 200), (0.05, 20)])
def test_compaction_fits_the_disks_flushes(monkeypatch, room_share, deletes):
    """A flush of all its deletes would stall a slow disk for longer than an election."""
    monkeypatch.setattr(compaction, "_BACKLOG_MAX", 400)
    store = memory_store(compaction_batch_limit=10, compaction_hashes=False)
    for _ in range(10):
        put_keys(store, *KEYS[:100])
    store.compact(store.revision)
    store.flushes.flush()
    store.flushes.limits.scale(room_share, room_share)
    while store.compaction_step():
        pass
    assert len(store.layers.active.compacted[CHANGES]) == deletes


@needs_kernels
@pytest.mark.slow
def test_trees_are_read_without_the_gil(tmp_path):
    """Another thread runs during each kernel's call, although it cannot force that."""
    store, done, ticks, calls = open_filled(tmp_path), Event(), [], []
    lend_trees = LmdbSnapshot.lend_trees

    def tick():
        while not done.wait(0.0001):
            ticks.append(None)

    def lend(view, keyspaces, use):
        def until_a_tick(*lent):
            ticks.clear()
            result, deadline = use(*lent), time.monotonic() + 20
            while not ticks:
                assert time.monotonic() < deadline, use
                use(*lent)
            calls.append(use.func.__name__)
            return result

        return lend_trees(view, keyspaces, until_a_tick)

    interval = sys.getswitchinterval()
    with closing(store.backend), ThreadPoolExecutor(1) as pool:
        sys.setswitchinterval(100)
        pool.submit(tick)
        try:
            with patch.object(LmdbSnapshot, "lend_trees", lend):
                list(log_batches(store.layers.snapshot))
                batches.find_checksums(store.layers.snapshot, CURRENT, KEYS)
        finally:
            sys.setswitchinterval(interval)
            done.set()
    assert set(calls) == {"read_batch", "in_trees", "find_checksums"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lmdb", "rocksdb"])
@pytest.mark.parametrize("closes_view", [False, True])
def test_reader_thread_survives_maintenance(tmp_path, kind, closes_view):
    """Writes, a growing map and a rewrite change no result; closing fails the read."""
    store, has_read = open_filled(tmp_path, kind), Event()
    view = store.backend.snapshot()
    expected = list(log_batches(view))

    def read():
        while list(log_batches(view)) == expected:
            has_read.set()

    with ThreadPoolExecutor(1) as pool, closing(store.backend):
        reading = pool.submit(read)
        for power in range(19, 24):
            has_read.clear()
            assert has_read.wait(30), reading
            put(store, KEYS[power], bytes(1 << power))
            compact(store)
            if power == 20 + 2 * closes_view:
                finish(store.backend.compact())
        if closes_view:
            view.close()
    with pytest.raises(StorageError, match="closed"):
        reading.result()


CUT_SHORT = """
import os, pathlib, sys, threading
from revstore_member.state.mvcc.history.changes_reader import log_batches
from tests.plugins.member.state.mvcc.filled import open_filled
path = pathlib.Path(sys.argv[1])
pages = log_batches(open_filled(path).layers.snapshot, rows=100)
next(pages)
os.truncate(path / "data.mdb", 2 * os.sysconf("SC_PAGESIZE"))
threading.Thread(target=list, args=[pages]).start()
"""


@pytest.mark.slow
def test_fault_on_a_reader_thread_is_explained(tmp_path, pytestconfig):
    """The handler for SIGBUS also works on a thread that has released the GIL."""
    command = [sys.executable, "-c", CUT_SHORT, tmp_path]
    ended = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True)
    assert ended.returncode == 1
    assert b"LMDB stopped with SIGBUS" in ended.stderr
