"""WAL checks that run on both real and simulated disks."""

from __future__ import annotations

import threading
from contextlib import closing
from functools import partial
from itertools import product
from random import Random

import pytest

from revstore.errors import (
    CorruptionError,
    InvariantViolation,
    LockedError,
    StorageError,
    UsageError,
)
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_conformance.wal.harness import (
    METADATA,
    LogDirectory,
    all_entries,
    make_entries,
)


def check_w02_callbacks_run_once_and_in_order(harness: LogDirectory) -> None:
    """W-02: callbacks run once each, in append order, with or without a sync thread."""
    for threaded in (False, True):
        harness.reset()
        with closing(harness.open(threaded=threaded)) as wal:
            callbacks: list[int] = []
            index = 1
            for number in range(60):
                entries = make_entries(index, number % 3)
                wal.append(None, entries, partial(_log_callback, callbacks, number))
                index += len(entries)
            wal.sync()
            assert callbacks == list(range(60)), f"threaded={threaded}: {callbacks}"
        assert callbacks == list(range(60)), f"{threaded=}: close reran a callback"


def check_w03_log_thread_syncs(harness: LogDirectory) -> None:
    """W-03: a threaded log runs callbacks without an explicit ``sync``."""
    with closing(harness.open(threaded=True)) as wal:
        done = threading.Event()
        wal.append(HardState(1, 1, 0), make_entries(1, 1), lambda _error: done.set())
        assert done.wait(harness.wait_s()), "the callback never ran"


def check_w04_append_replaces_later_entries(harness: LogDirectory) -> None:
    """W-04: appending at an existing index replaces that entry and all later ones."""
    wal = harness.open()
    wal.append(None, make_entries(1, 40, size=200))
    wal.sync()
    wal.append(None, make_entries(11, 2, term=2))
    expected = make_entries(1, 10, size=200) + make_entries(11, 2, term=2)
    for reopens in range(3):
        assert wal.last_index() == 12
        assert all_entries(wal) == expected, f"opened {reopens} times"
        assert [wal.term(index) for index in (10, 11, 13)] == [1, 2, None]
        wal.close()
        wal = harness.open()
    wal.close()


def check_w05_no_gaps(harness: LogDirectory) -> None:
    """W-05: an append that would leave a gap is rejected and has no effect."""
    with closing(harness.open()) as wal:
        wal.append(None, make_entries(1, 3))
        with pytest.raises(InvariantViolation):
            wal.append(None, make_entries(5, 1))
        gap = [*make_entries(4, 1), *make_entries(6, 1)]
        with pytest.raises(InvariantViolation):
            wal.append(None, gap)
        assert all_entries(wal) == make_entries(1, 3)
        wal.append(None, make_entries(4, 1))
    with closing(harness.open()) as wal:
        assert all_entries(wal) == make_entries(1, 4)


def check_w07_corruption_is_reported(harness: LogDirectory) -> None:
    """W-07: corruption before the tail is reported and never silently truncated."""
    for seed in range(harness.scaled(10)):
        harness.reset()
        with closing(harness.open()) as wal:
            for number in range(20):
                wal.append(None, make_entries(1 + 5 * number, 5, size=100))
                wal.sync()
        harness.corrupt(Random(seed))
        before = harness.image()
        for _ in range(2):
            with pytest.raises(CorruptionError, match="offset"):
                harness.open()
        after = harness.image()
        for path in sorted(before.keys() | after.keys()):
            has_entries = b"." * 32 in before.get(path, b"")
            if has_entries or not harness.is_rewritten(path):
                is_unchanged = after.get(path) == before.get(path)
                assert is_unchanged, f"{path.name} was changed; see rewritten_files"


def check_w09_purge_keeps_later_entries(harness: LogDirectory) -> None:
    """W-09: ``purge_to`` keeps later entries, the hard state and the marker."""
    with closing(harness.open()) as wal:
        meta = SnapshotMeta(60, 1, ConfState((1, 2, 3), (9,)))
        state = HardState(1, 3, 55)
        wal.append(state, ())
        for number in range(25):
            wal.append(None, make_entries(1 + 4 * number, 4, size=300))
            wal.sync()
        with pytest.raises(InvariantViolation):
            wal.purge_to(1)
        wal.save_snapshot(meta)
        with pytest.raises(InvariantViolation):
            wal.purge_to(61)
        for index in (10, 60):
            wal.purge_to(index)
            assert wal.first_index() <= index + 1
            remaining = wal.read(index + 1, wal.last_index() + 1)
            assert remaining == make_entries(index + 1, 100 - index, size=300)
            assert all_entries(wal) == make_entries(
                wal.first_index(), 101 - wal.first_index(), size=300
            )
        wal.append(None, make_entries(101, 100, size=300))
        wal.save_snapshot(SnapshotMeta(200, 1, meta.conf_state))
        wal.append(None, make_entries(201, 100, size=300))
        wal.sync()
        wal.purge_to(200)
        first = wal.first_index()
        assert 1 < first <= 201, "nothing was purged"
        with pytest.raises(UsageError):
            wal.read(first - 1, first)
    with closing(harness.open()) as wal:
        recovery = wal.recovery()
        assert recovery.snapshot == SnapshotMeta(200, 1, meta.conf_state)
        assert recovery.hard_state == state
        assert recovery.first_index == first
        assert all_entries(wal) == make_entries(first, 301 - first, size=300)


def check_w09_marker_past_the_end(harness: LogDirectory) -> None:
    """W-09: a snapshot marker past the last entry resets the log."""
    wal = harness.open()
    wal.append(None, make_entries(1, 5))
    wal.save_snapshot(SnapshotMeta(100, 4))
    for _ in range(2):
        assert (wal.first_index(), wal.last_index()) == (101, 100)
        assert wal.term(100) == 4
        assert wal.term(5) is None
        with pytest.raises(InvariantViolation):
            wal.append(None, make_entries(6, 1))
        wal.close()
        wal = harness.open()
    wal.append(None, make_entries(101, 3, term=4))
    wal.close()
    with closing(harness.open()) as wal:
        assert all_entries(wal) == make_entries(101, 3, term=4)


def check_w10_metadata_is_returned_unchanged(harness: LogDirectory) -> None:
    """W-10: each ``open`` returns the metadata the log was created with."""
    for metadata in (b"", METADATA, bytes(range(256)) * 3):
        harness.reset()
        with closing(harness.open(metadata)) as wal:
            assert wal.recovery().metadata == metadata
        with closing(harness.open(b"before the first append")) as wal:
            assert wal.recovery().metadata == metadata
            wal.append(None, make_entries(1, 200, size=100))
        with closing(harness.open(b"something else")) as wal:
            assert wal.recovery().metadata == metadata


def check_w11_second_open_is_rejected(harness: LogDirectory) -> None:
    """W-11: a second ``open`` raises LockedError until the first log is closed."""
    with closing(harness.open()) as wal:
        with pytest.raises(LockedError):
            harness.open()
        wal.append(None, make_entries(1, 1))
    wal.close()
    with closing(harness.open()) as wal:
        assert all_entries(wal) == make_entries(1, 1)


def check_read_respects_its_limits(harness: LogDirectory) -> None:
    """W-16: a read returns at least one entry, but otherwise obeys its size limit."""
    with closing(harness.open()) as wal:
        for first in range(1, 101, 10):
            wal.append(None, make_entries(first, 10, size=100))
            wal.sync()
        for lo in (1, 7, 50, 95):
            for bytes_max in (1, 100, 250, 1000, 100_000):
                entries = wal.read(lo, 101, bytes_max)
                assert entries == make_entries(lo, len(entries), size=100)
                count_max = bytes_max // 100 + 1
                assert 1 <= len(entries) <= count_max
                assert len(entries) >= min(bytes_max // 100, 101 - lo)
        assert wal.read(5, 5) == []
        for lo, hi in ((0, 5), (90, 102), (7, 6)):
            with pytest.raises(UsageError):
                wal.read(lo, hi)


def check_limited_reads_of_mixed_sizes(harness: LogDirectory) -> None:
    """W-16: a read with a size limit returns consecutive entries, whatever their sizes.

    Usual cause: an entry that does not fit is skipped, and a smaller one follows it.
    """
    sizes = [size for sizes in product((0, 30, 3000), repeat=3) for size in sizes]
    entries = [Entry(1, index, b"x" * size) for index, size in enumerate(sizes, 1)]
    for new in (entries, []):  # The second pass reads from the disk.
        with closing(harness.open()) as wal:
            wal.append(None, new)
            for first, bytes_max in product(range(len(entries)), (1, 100, 4000)):
                part = wal.read(first + 1, len(entries) + 1, bytes_max)
                assert part == entries[first : first + max(len(part), 1)]
                assert sum(len(entry.data) for entry in part[:-1]) <= bytes_max


def check_entries_are_preserved(harness: LogDirectory) -> None:
    """W-16: entry types, large numbers and arbitrary bytes survive reopening."""
    with closing(harness.open()) as wal:
        big = (1 << 64) - 2
        wal.save_snapshot(SnapshotMeta(big - 5, big))
        entries = [
            Entry(big, big - 4, b"", EntryType.CONF_CHANGE_V2),
            Entry(big, big - 3, b"\0" * 5000, EntryType.CONF_CHANGE),
            Entry(big, big - 2, bytes(range(256)), EntryType.NORMAL),
            Entry(big, big - 1, b"x" * 3_000, EntryType.NORMAL),
        ]
        wal.append(HardState(big, big, big - 5), entries)
    with closing(harness.open()) as wal:
        assert all_entries(wal) == entries
        assert wal.recovery().hard_state == HardState(big, big, big - 5)


def check_w13_append_here_preserves_order(harness: LogDirectory) -> None:
    """W-13: mixed ``append`` and ``append_here`` calls become durable in order."""
    for threaded in (False, True):
        harness.reset()
        with closing(harness.open(threaded=threaded)) as wal:
            durable: list[int] = []
            for index in range(1, 201):
                append = wal.append if index % 3 else wal.append_here
                on_durable = partial(_log_callback, durable, index)
                append(None, make_entries(index, 1, size=300), on_durable)
                if index % 50 == 0:
                    wal.sync()
                    assert durable == list(range(1, index + 1))
        with closing(harness.open()) as wal:
            assert all_entries(wal) == make_entries(1, 200, size=300)


def _log_callback(numbers: list[int], number: int, error: StorageError | None) -> None:
    numbers.append(number if error is None else -1)
