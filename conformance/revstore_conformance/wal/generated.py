"""WAL checks with generated calls, whose sizes span orders of magnitude."""

from __future__ import annotations

import threading
from bisect import bisect_right
from contextlib import closing, suppress
from functools import partial
from itertools import accumulate, product
from random import Random

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.wal import Wal
from revstore.types import ConfState, Entry, HardState, SnapshotMeta
from revstore_conformance.deadline import CallThread
from revstore_conformance.magnitudes import draw, ladder, round_numbers
from revstore_conformance.wal.child import ENTRIES_MAX
from revstore_conformance.wal.harness import (
    METADATA,
    WalHarness,
    all_entries,
    make_entries,
)
from revstore_conformance.wal.model import ModeledWal, RandomCalls

CALLS = 1500
ENTRY_BYTES_MAX = 40 << 20
PENDING_MAX = 12_000


def check_against_model(harness: WalHarness) -> None:
    """W-02, W-04, W-09, W-16: random calls and reopenings match a model of the log."""
    random, log = Random(harness.seed), ModeledWal()
    for number in range(harness.scaled(CALLS)):
        if number % 30 == 0:
            log.attach(harness.open(threaded=number % 60 == 0))
        RandomCalls(log, random, data_bytes_max=300).step()
        if number % 5 == 0:
            log.check()
        if number % 30 == 29:
            log.close()


def check_w09_markers_near_both_ends(harness: WalHarness) -> None:
    """W-09: a marker keeps entries that agree with it, and drops a log that does not."""
    for index, term in [(i, t) for i in (3, 4, 5, 7, 8, 9) for t in (1, 2)]:
        harness.reset()
        log = ModeledWal()
        log.attach(harness.open())
        log.append(HardState(2, 1, 0), make_entries(1, 8))
        log.save_snapshot(SnapshotMeta(4, 1, ConfState((1,))))
        log.purge_to(3 + index % 2)
        if (index, term) != (4, 2):  # Two markers never disagree about a term.
            log.save_snapshot(SnapshotMeta(index, term, ConfState((1, 2))))
        for _ in range(2):
            marker = log.state.snapshot
            log.purge_to(marker.index)
            log.purge_to(1)
            log.check()
            assert log.wal.term(marker.index) == marker.term
            assert log.wal.term(log.state.last + 1) is None
            log.append(None, make_entries(log.state.last + 1, 1, term=2))
            log.close()
            log.attach(harness.open())
        log.close()


def check_w04_appends_of_any_size(harness: WalHarness) -> None:
    """W-04, W-09, W-16: any number of entries can be appended, replaced, read and purged.

    Usual cause: an internal page size or cap that ends an operation early.
    """
    random, entries = Random(harness.seed), list[Entry]()
    counts = ladder(random, harness.scaled(ENTRIES_MAX))
    with closing(harness.open()) as wal:
        for count in counts:
            entries += (new := make_entries(len(entries) + 1, count))
            wal.append(None, new)
            _compare(wal, entries, count, random)
        wal.sync()
        for term, count in enumerate(ladder(random, counts[-1] // 2), 2):
            new = make_entries(len(entries) + 1 - count, draw(random, 9), term)
            entries[-count:] = new
            wal.append(HardState(term, 1, 0), new)
            _compare(wal, entries, 20, random)
    with closing(harness.open()) as wal:
        for count in ladder(random, len(entries)):
            _compare(wal, entries, count, random)
        for index in ladder(random, len(entries) - 1):
            wal.save_snapshot(SnapshotMeta(index, entries[index - 1].term))
            wal.purge_to(index)
            assert wal.first_index() <= index + 1
            assert wal.read(index + 1, index + 2) == [entries[index]]
    with closing(harness.open()) as wal:
        _compare(wal, entries, len(entries) + 1 - wal.first_index(), random)


def check_w16_entries_of_any_size(harness: WalHarness) -> None:
    """W-16: entries and markers of every order of magnitude are stored unchanged."""
    random, largest = Random(harness.seed), harness.scaled(ENTRY_BYTES_MAX)
    noise = random.randbytes(largest)
    sizes = [0, *round_numbers(largest // 32), largest]
    entries = [Entry(1, index, noise[:size]) for index, size in enumerate(sizes, 1)]
    ids = tuple(random.getrandbits(64) for _ in range(200))
    marker = SnapshotMeta(
        1, 1, ConfState(ids[:50], ids[50:100], ids[100:150], ids[150:], True)
    )
    with closing(harness.open()) as wal:
        for first in range(0, len(entries), 40):
            wal.append(None, entries[first : first + 40])
        wal.save_snapshot(marker)
        _compare(wal, entries, len(entries), random)
    with closing(harness.open()) as wal:
        assert wal.recovery().snapshot == marker
        _compare(wal, entries, len(entries), random)


def check_w02_any_number_of_pending_appends(harness: WalHarness) -> None:
    """W-02: every callback runs in order, however many appends share a sync."""
    count, done = harness.scaled(PENDING_MAX), list[object]()

    def on_durable(index: int, error: StorageError | None) -> None:
        done.append(error or index)

    with closing(harness.open()) as wal:
        for index in range(1, count + 1):
            wal.append(None, make_entries(index, 1), partial(on_durable, index))
            if index == count - 2:
                wal.sync()
                assert len(done) == index
    assert done == list(range(1, count + 1)), "close must run the remaining callbacks"


def check_w03_other_threads_read_and_sync(harness: WalHarness) -> None:
    """W-03, W-02: other threads can read and sync while entries are being appended."""
    finished, done = threading.Event(), list[int]()

    def use(wal: Wal, must_sync: bool) -> None:
        while not finished.wait(0.0005):
            last = wal.last_index()
            assert wal.read(last, last + 1) == make_entries(last, 1)
            assert wal.term(last) == 1
            if must_sync:
                wal.sync()

    def on_durable(index: int, event: threading.Event, _: StorageError | None) -> None:
        done.append(index)
        event.set()

    with closing(harness.open(threaded=True)) as wal:
        wal.append(None, make_entries(1, 1))
        for must_sync in (False, True):
            finished.clear()
            threads = [CallThread(partial(use, wal, must_sync)) for _ in range(2)]
            try:
                for _ in range(harness.scaled(100)):
                    index, durable = wal.last_index() + 1, threading.Event()
                    wal.append(
                        None,
                        make_entries(index, 20),
                        partial(on_durable, index, durable),
                    )
                    assert durable.wait(harness.wait_s()), "the callback never ran"
            finally:
                finished.set()
                errors = [thread.exception() for thread in threads]
            assert not any(errors), errors
    assert done == list(range(2, index + 1, 20))


def check_w09_terms_are_read_during_purges(harness: WalHarness) -> None:
    """W-09: another thread gets a term or None for an entry that is being purged."""
    finished = threading.Event()

    def read(wal: Wal) -> None:
        while not finished.wait(0.0001):
            assert wal.term(wal.first_index()) in (1, None)

    with closing(harness.open()) as wal:
        reader = CallThread(partial(read, wal))
        try:
            for first in range(1, 6000, 200):
                wal.append(None, make_entries(first, 200))
                wal.save_snapshot(SnapshotMeta(first + 150, 1))
                wal.purge_to(first + 150)
        finally:
            finished.set()
            reader.result()


def check_w09_purging_frees_space(harness: WalHarness) -> None:
    """W-09: a log that is purged as fast as it grows stops taking more disk space."""
    path, data, sizes = harness.new_directory(), Random(0).randbytes(100_000), []
    with closing(harness.open_at(path)) as wal:
        for first in range(1, 200, 5):
            wal.append(None, [Entry(1, first + n, data) for n in range(5)])
            wal.save_snapshot(SnapshotMeta(first + 3, 1))
            wal.purge_to(first + 3)
            with suppress(FileNotFoundError):  # A thread may be removing files.
                sizes.append(sum(file.stat().st_size for file in path.rglob("*")))
    growth = min(sizes[-5:]) - max(sizes[: len(sizes) // 2])
    assert growth < 4_000_000, f"10 MB of purged entries left {growth} bytes behind"


def check_w02_unthreaded_log_uses_no_thread(harness: WalHarness) -> None:
    """W-02: without ``threaded``, callbacks run on the thread that calls the log."""
    threads, has_run = list[int](), threading.Event()

    def on_durable(error: StorageError | None) -> None:
        threads.append(threading.get_ident())
        has_run.set()

    with closing(harness.open()) as wal:
        wal.append(None, make_entries(1, 1), on_durable)
        has_run.wait(0.05)  # Give a thread the chance to get there first.
        wal.sync()
    assert threads == [threading.get_ident()]


def check_w07_damage_is_never_returned(harness: WalHarness) -> None:
    """W-07: damaged metadata, or an entry damaged after opening, is never returned."""
    entries = make_entries(1, 100, size=100)
    for target in ("entry", "metadata"):
        harness.reset()
        with closing(harness.open()) as wal:
            for first in range(0, len(entries), 5):
                wal.append(None, entries[first : first + 5])
                wal.sync()
        if target == "metadata":
            for path, content in harness.image().items():
                path.write_bytes(
                    content.replace(METADATA, METADATA.replace(b"1", b"2"))
                )
        with suppress(CorruptionError), closing(harness.open()) as wal:
            if target == "entry":
                harness.corrupt(Random(harness.seed))
            assert wal.recovery().metadata == METADATA
            assert all_entries(wal) == entries


def check_w07_overwritten_runs_are_reported(harness: WalHarness) -> None:
    """W-07: a run of zeros or ones in an old entry is corruption, not the log's end.

    Usual cause: zeros are taken for preallocated space without looking at what follows.
    """
    for fill, length in product((b"\0", b"\xff"), (64, 512, 4096)):
        harness.reset()
        with closing(harness.open()) as wal:
            for first in range(1, 200, 10):
                wal.append(None, make_entries(first, 10, size=300))
                wal.sync()
        harness.overwrite(15, fill * length)
        try:
            wal = harness.open()
        except Exception:  # revstore translates any error that a factory raises.
            continue
        with suppress(StorageError), closing(wal):
            entries = all_entries(wal)
            is_intact = entries == make_entries(1, 200, size=300)
            assert is_intact, f"{length} bytes of {fill!r} left {len(entries)} entries"


def _compare(wal: Wal, entries: list[Entry], count: int, random: Random) -> None:
    """Check the last ``count`` entries, with and without a size limit."""
    expected, end = entries[-count:], len(entries) + 1
    lo = expected[0].index
    assert wal.last_index() == len(entries)
    is_equal = wal.read(lo, end) == expected
    assert is_equal, f"reading {len(expected)} entries returned other ones"
    for entry in (expected[0], random.choice(expected), expected[-1]):
        assert wal.term(entry.index) == entry.term
    totals = list(accumulate(len(entry.data) for entry in expected))
    for limit in ladder(random, totals[-1] // 2 + 1):
        part = wal.read(lo, end, limit)
        is_equal = part == expected[: len(part)]
        assert is_equal, f"a read of {limit} bytes returned other entries"
        # Only the last entry may exceed the limit.
        assert 1 <= len(part) <= bisect_right(totals, limit) + 1, f"{limit} bytes"
