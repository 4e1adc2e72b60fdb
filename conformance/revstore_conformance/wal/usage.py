"""WAL checks that count work, memory and leaks, and their child processes."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from random import Random

from revstore.errors import InvariantViolation, LockedError, UsageError
from revstore.types import Entry, HardState, SnapshotMeta
from revstore_conformance import proportion
from revstore_conformance.deadline import CallThread
from revstore_conformance.failures import expect_error
from revstore_conformance.lost_files import damaged_opener
from revstore_conformance.meters import Meter
from revstore_conformance.proportion import Calls, Requests, expect_plateaus, in_turn
from revstore_conformance.wal.harness import WalHarness

CHURN_ENTRIES = 64
LARGE_ENTRY_BYTES = 32_000
LARGE_APPENDS = 128
DESCRIPTORS_MAX = 100


def check_w19_small_requests_stay_cheap(harness: WalHarness) -> None:
    """W-19: no small read, append or marker costs more in a longer log."""
    harness.run_child((compare_costs,), harness.new_directory())


def check_w19_data_larger_than_memory(harness: WalHarness) -> None:
    """W-19: writing, opening, reading and purging a log never hold all its data.

    Usual cause: recovery or a purge reads the whole log at once, or every file stays open.
    """
    harness.require(harness.capabilities.persistent, "not persistent")
    harness.run_child((pass_over_a_large_log,), harness.new_directory())


def check_w20_repeated_calls_leak_nothing(harness: WalHarness) -> None:
    """W-20: in a log that is purged, no call keeps adding memory, files or threads."""
    harness.run_child((repeat_calls,), harness.new_directory())


class _Log:
    """A log, and the calls to measure on it."""

    def __init__(self, harness: WalHarness, entry_bytes: int, threaded: bool) -> None:
        self.directory = harness.new_directory()
        self.open = partial(harness.open_at, self.directory, threaded)
        self.wal = self.open()
        self._random = Random(harness.seed)
        self._entry_bytes = entry_bytes
        self._term = 1
        self._marked = 0

    def append(self, count: int = 1, replaced: int = 0, here: bool = False) -> None:
        self._term += bool(replaced)
        first = self.wal.last_index() + 1 - replaced
        entries = [
            Entry(self._term, index, self._random.randbytes(self._entry_bytes))
            for index in range(first, first + count)
        ]
        append = self.wal.append_here if here else self.wal.append
        # A callback that is kept also keeps the entries.
        append(None, entries, partial(_ignore, entries))
        self.wal.sync()

    def fill(self, appends: int, count: int) -> None:
        for _ in range(appends):
            self.append(count)

    def reopen(self) -> None:
        self.wal.close()
        self.wal = self.open()

    def mark(self, index: int) -> None:
        self._marked = index
        self.wal.save_snapshot(SnapshotMeta(index, self.wal.term(index) or self._term))

    def purge(self, kept: int = 2) -> None:
        self.mark(max(self.wal.last_index() - kept, self._marked))
        self.wal.purge_to(self._marked)

    def purge_reopened(self) -> None:
        self.append(CHURN_ENTRIES)
        self.reopen()
        self.purge()

    def read_all(self) -> None:
        index = self.wal.first_index()
        end = self.wal.last_index() + 1
        while index < end:
            index += len(self.wal.read(index, end, 100_000))

    def small_reads(self) -> Calls:
        wal = self.wal
        first = wal.first_index()
        last = wal.last_index()
        places = (first, (first + last) // 2, last - 1)
        return {
            "a read of two entries": lambda: [wal.read(i, i + 2) for i in places],
            "a read with a limit": lambda: wal.read(first, last + 1, 1000),
            "term": lambda: [wal.term(index) for index in (*places, last * 2)],
            "first_index": wal.first_index,
            "last_index": wal.last_index,
            "recovery": wal.recovery,
            "stats": wal.stats,
            "an idle sync": wal.sync,
        }

    def small_writes(self) -> Calls:
        return {
            "an append": self.append,
            "append_here": partial(self.append, here=True),
            "a replacement of the last entry": partial(self.append, replaced=1),
            "a vote": self._vote,
            "a marker": in_turn(self.append, lambda: self.mark(self._marked + 1)),
        }

    def odd_calls(self) -> Calls:
        outside = partial(self.wal.read, 1, 1 << 40)
        gap = partial(self.wal.append, None, [Entry(1, 1 << 40, b"")])
        read = partial(self.wal.read, 1, 2)
        return {
            "a rejected read": partial(expect_error, UsageError, outside, "the read"),
            "a rejected append": partial(
                expect_error, InvariantViolation, gap, "a gap"
            ),
            "a read on a new thread": lambda: CallThread(read).result(),
        }

    def replacements(self) -> Calls:
        append = partial(self.append, CHURN_ENTRIES)
        half = CHURN_ENTRIES // 2
        return {
            "appends, reads and a purge": in_turn(
                append,
                lambda: self.wal.read(self._marked + 1, self._marked + 2),
                self.purge,
            ),
            "replacements and a purge": in_turn(
                partial(self.append, half),
                partial(self.append, half - 1, replaced=half),
                self.purge,
            ),
            "a marker past the end and a purge": in_turn(
                append, lambda: self.mark(self.wal.last_index() + 10), self.purge
            ),
        }

    def _vote(self) -> None:
        self._term += 1
        self.wal.append(HardState(self._term, 1, 0), ())
        self.wal.sync()


def compare_costs(harness: WalHarness, root: Path) -> None:
    def fill(entries: int) -> Requests:
        log = _Log(harness, proportion.ROW_BYTES, threaded=False)
        log.fill(entries // 250, 250)
        return Requests({**log.small_reads(), **log.small_writes()}, log.append)

    proportion.expect_flat_costs(Meter(root), fill, harness.subject.quick)


def pass_over_a_large_log(harness: WalHarness, root: Path) -> None:
    log = _Log(harness, LARGE_ENTRY_BYTES, threaded=False)
    size = proportion.large_store_bytes(harness.subject.quick)
    count = size // LARGE_ENTRY_BYTES // LARGE_APPENDS
    most = count * (LARGE_APPENDS - 2)
    calls: Calls = {
        "appending": partial(log.fill, LARGE_APPENDS, count),
        "opening": log.reopen,
        "reading in parts": log.read_all,
        "a purge of a few entries": partial(log.purge, kept=most),
        "a purge of the rest": log.purge,
    }
    proportion.expect_streaming(Meter(root), calls, size, DESCRIPTORS_MAX)
    log.wal.close()


def repeat_calls(harness: WalHarness, root: Path) -> None:
    expect = partial(expect_plateaus, Meter(root), harness.subject.quick)
    for threaded in (True, False)[: harness.scaled(2)]:
        log = _Log(harness, proportion.CHURN_BYTES // CHURN_ENTRIES, threaded)
        log.append(CHURN_ENTRIES)
        damaged = damaged_opener(harness, log.directory, harness.open_at)
        expect({**log.small_reads(), **log.odd_calls()}, proportion.READS)
        expect(log.replacements(), proportion.CHURN)
        # A file can be freed only once later entries have filled it.
        roll = log.replacements()["appends, reads and a purge"]
        expect(log.small_writes(), proportion.WRITES, roll)
        chores: Calls = {
            "a close and an open": log.reopen,
            "a locked open": partial(expect_error, LockedError, log.open, "the open"),
            "an open of damaged files": damaged,
        }
        expect(chores, proportion.CHORES, roll)
        if not threaded:
            expect({"a purge after reopening": log.purge_reopened}, proportion.CHURN)
        log.wal.close()


def _ignore(*_: object) -> None:
    pass


if __name__ == "__main__":
    WalHarness.child_main()
