"""Backend checks that count work, memory and leaks, and their child processes."""

from __future__ import annotations

import shutil
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from itertools import count, islice
from pathlib import Path
from random import Random
from typing import Any

from revstore.errors import LockedError, UsageError
from revstore.interfaces.backend import Durability, Pair, Snapshot
from revstore_conformance import proportion
from revstore_conformance.backend.batches import SortedPairs
from revstore_conformance.backend.harness import (
    BackendHarness,
    Calls,
    read_all,
    write,
)
from revstore_conformance.deadline import CallThread
from revstore_conformance.failures import expect_error
from revstore_conformance.lost_files import damaged_opener
from revstore_conformance.meters import Meter
from revstore_conformance.proportion import Requests, expect_plateaus, in_turn

KEYSPACE = "beta"
"""Holds the rows. Its neighbors are empty, and reading them must not run into it."""
KEY_BYTES = 64
CHURN_ROWS = 64
LARGE_ROW_BYTES = 8000
DESCRIPTORS_MAX = 512


def check_small_requests_stay_cheap(harness: BackendHarness) -> None:
    """B-30: no small read, small write or statistic costs more in a larger store."""
    harness.run_child((compare_costs,), harness.new_directory())


def check_data_larger_than_memory(harness: BackendHarness) -> None:
    """B-30: writing, opening, reading and maintaining a store never hold all its data.

    Usual cause: a cache without a limit, or a list of all rows.
    """
    harness.require(harness.capabilities.persistent, "not persistent")
    harness.run_child((pass_over_a_large_store,), harness.new_directory())


def check_repeated_calls_leak_nothing(harness: BackendHarness) -> None:
    """B-31: with constant live data, no call keeps adding memory, files or threads."""
    harness.run_child((repeat_calls,), harness.new_directory())


class _Store:
    """A backend with consecutively numbered rows, and the calls to measure on it."""

    def __init__(self, harness: BackendHarness, row_bytes: int) -> None:
        self.directory = harness.new_directory()
        self.backend = harness.open_unmanaged(self.directory)
        self._harness = harness
        self._random = Random(harness.seed)
        self._value_bytes = row_bytes - KEY_BYTES
        self._live = range(0)
        self._serials = count()

    def fill(self, rows: int, batch_rows: int) -> None:
        self._live = range(rows)
        for first in self._live[::batch_rows]:
            self._write(self._rows(self._live[first : first + batch_rows]))

    def reopen(self) -> None:
        if self._harness.capabilities.persistent:
            self.backend.close()
            self.backend = self._harness.open_unmanaged(self.directory)

    def compact(self) -> None:
        deque(self.backend.compact(), 0)

    def put(self, durability: Durability = Durability.VOLATILE) -> None:
        self._write(self._rows(self._live[:1]), durability=durability)

    def overwrite(self) -> None:
        self._write(self._rows(self._live))

    def small_reads(self) -> Calls:
        first, key, near, last = (
            _key(self._live[at])
            for at in (0, len(self._live) // 2, len(self._live) // 2 + 3, -1)
        )
        name = KEYSPACE
        reads: dict[str, Callable[[Snapshot], object]] = {
            "an unused snapshot": lambda v: v.allow_cutoff(),
            "get": lambda v: v.get(name, key),
            "a get of a missing key": lambda v: v.get(name, self._new_key()),
            "get_many": lambda v: v.get_many(name, [last, self._new_key(), first]),
            "get_neighbors": lambda v: v.get_neighbors(name, key),
            "scan_keys": lambda v: v.scan_keys(name, key, None, 3),
            "scan_values": lambda v: list(v.scan_values(name, key, None, limit=3)),
            "an abandoned scan_values": lambda v: next(
                v.scan_values(name, key, None, chunk=3)
            ),
            "a count of three rows": lambda v: v.count(name, key, near),
            "count_some": lambda v: v.count_some(name, first, None, 3),
            "lend_rows": lambda v: v.lend_rows(name, [key], None, 3, lambda *_: None),
            "a read of empty keyspaces": lambda v: [
                (v.get_neighbors(other, key), v.count(other, b"", None))
                for other in ("alpha", "gamma")
            ],
            **_scans("scan", key, near, reverse=False),
            **_scans("reverse scan", key, near, reverse=True),
        }
        return self._in_snapshots(reads) | {
            "stats": lambda: self.backend.stats(),
            "batch_rows": lambda: self.backend.batch_rows(name),
        }

    def small_writes(self) -> Calls:
        level = self._harness.capabilities.durability_max
        last = self._live[-1:]
        return {
            "a put": self.put,
            "a durable put": partial(self.put, level),
            "a put and a sync": in_turn(self.put, self.backend.sync),
            "a put beside a snapshot": partial(self._read, lambda _: self.put()),
            "a put and a delete of a new key": partial(self._put_and_delete, False),
            "a range delete of one row": partial(self._put_and_delete, True),
            "an unbounded range delete of one row": lambda: self._write(
                self._rows(last), delete_ranges=[(_key(last[0]), None)]
            ),
            "write_sorted": lambda: self.backend.write_sorted(
                [SortedPairs(KEYSPACE, self._rows(last))], level
            ),
        }

    def odd_calls(self) -> Calls:
        def fail_to_read() -> None:
            with suppress(UsageError), self.backend.snapshot() as view:
                read_all(view, "nowhere")

        reject = partial(write, self.backend, [(b"k", b"v")], keyspaces=["nowhere"])
        get = self.small_reads()["get"]
        return {
            "a rejected read": fail_to_read,
            "a rejected write": partial(expect_error, UsageError, reject, "the write"),
            "a get on a new thread": lambda: CallThread(get).result(),
            "a pair of overlapping snapshots": partial(self._read, lambda _: get()),
        }

    def replacements(self) -> Calls:
        return {
            "puts of new rows with deletes of old ones": partial(self._advance, False),
            "puts of new rows with a range delete": partial(self._advance, True),
        }

    def passes(self) -> Calls:
        """Return the calls that visit every row."""
        everything = (KEYSPACE, b"", None)
        reads: dict[str, Callable[[Snapshot], object]] = {
            "a full scan": lambda v: deque(v.scan(*everything, chunk=10), 0),
            "a full reverse scan": lambda v: deque(
                v.scan(*everything, chunk=10, reverse=True), 0
            ),
            "a full scan_values": lambda v: deque(
                v.scan_values(*everything, chunk=10), 0
            ),
            "a full scan_keys": lambda v: v.scan_keys(*everything, len(self._live)),
            "a full count": lambda v: v.count(*everything),
            "a get of each row": lambda v: all(
                v.get(KEYSPACE, _key(number)) for number in self._live
            ),
        }
        return self._in_snapshots(reads)

    def chores(self) -> Calls:
        calls: Calls = {
            "a compaction": in_turn(self.put, self.compact),
            "an abandoned compaction": self._abandon_compaction,
        }
        if self._harness.capabilities.verify:
            calls["verify"] = lambda: self.backend.verify()
        if self._harness.capabilities.checkpoint:
            calls["a checkpoint"] = self._checkpoint
        return calls

    def clear(self) -> None:
        self._write(delete_ranges=[(b"0", b"z")])

    def _in_snapshots(self, reads: dict[str, Callable[[Snapshot], object]]) -> Calls:
        return {name: partial(self._read, read) for name, read in reads.items()}

    def _read(self, read: Callable[[Snapshot], object]) -> None:
        with self.backend.snapshot() as view:
            read(view)

    def _write(self, puts: Iterable[Pair] = (), **changes: Any) -> None:
        write(self.backend, puts, keyspaces=[KEYSPACE], **changes)

    def _rows(self, numbers: range) -> list[Pair]:
        return [(_key(n), self._random.randbytes(self._value_bytes)) for n in numbers]

    def _new_key(self) -> bytes:
        return _key(self._live[len(self._live) // 3]) + b"%09d" % next(self._serials)

    def _put_and_delete(self, by_range: bool) -> None:
        key = self._new_key()
        self._write([(key, b"v")])
        if by_range:
            self._write(delete_ranges=[(key, key + b"\xff")])
        else:
            self._write(deletes=[key])

    def _advance(self, by_range: bool) -> None:
        old = self._live
        self._live = range(old.stop, old.stop + len(old))
        if by_range:
            bounds = (_key(old.start), _key(old.stop))
            self._write(self._rows(self._live), delete_ranges=[bounds])
        else:
            self._write(self._rows(self._live), deletes=map(_key, old))

    def _abandon_compaction(self) -> None:
        with closing(self.backend.compact()) as steps:
            next(steps, None)

    def _checkpoint(self) -> None:
        target = self.directory.with_name("checkpoint")
        self.backend.checkpoint(target)
        shutil.rmtree(target)


def compare_costs(harness: BackendHarness, root: Path) -> None:
    def fill(rows: int) -> Requests:
        store = _Store(harness, proportion.ROW_BYTES)
        store.fill(rows, batch_rows=4000)
        store.reopen()
        return Requests(store.small_reads() | store.small_writes(), store.put)

    proportion.expect_flat_costs(Meter(root), fill, harness.subject.quick)


def pass_over_a_large_store(harness: BackendHarness, root: Path) -> None:
    store = _Store(harness, LARGE_ROW_BYTES)
    size = proportion.large_store_bytes(harness.subject.quick)
    rows = size // LARGE_ROW_BYTES
    calls: Calls = {
        "writing": partial(store.fill, rows, rows // 16),
        "opening": store.reopen,
        **store.passes(),
        # Their steps may be as large as a quick run's store.
        **({} if harness.subject.quick else store.chores()),
        "a range delete": store.clear,
    }
    proportion.expect_streaming(Meter(root), calls, size, DESCRIPTORS_MAX)
    store.backend.close()


def repeat_calls(harness: BackendHarness, root: Path) -> None:
    declared = harness.capabilities
    meter = Meter(root)
    expect = partial(expect_plateaus, meter, harness.subject.quick)
    store = _Store(harness, proportion.CHURN_BYTES // CHURN_ROWS)
    store.fill(CHURN_ROWS, CHURN_ROWS)
    expect(store.small_reads() | store.odd_calls(), proportion.READS)
    # Neither those reads nor this scan, which outlives its view, may pin old rows.
    with store.backend.snapshot() as view:
        scan = view.scan(KEYSPACE, b"", None, chunk=1)
        next(scan)
    reclaim = None if declared.reuses_space else store.compact
    expect(
        {"overwrites after closed reads": store.overwrite}, proportion.CHURN, reclaim
    )
    reclaim = store.compact if declared.defers_deletes else reclaim
    expect(store.replacements(), proportion.CHURN, reclaim)
    expect(store.small_writes(), proportion.WRITES)
    chores = store.chores()
    if declared.persistent:
        open_at = harness.open_unmanaged
        locked = partial(open_at, store.directory)
        get = store.small_reads()["get"]
        chores |= {
            "a close and an open": in_turn(store.put, get, store.reopen),
            "a locked open": partial(expect_error, LockedError, locked, "the open"),
            "an open of damaged files": damaged_opener(
                harness, store.directory, open_at
            ),
        }
    expect(chores, proportion.CHORES)
    store.backend.close()


def _scans(
    name: str, key: bytes, near: bytes, reverse: bool
) -> dict[str, Callable[[Snapshot], object]]:
    read = partial(read_all, keyspace=KEYSPACE, reverse=reverse)
    return {
        f"a {name} of three rows": partial(read, lo=key, hi=near),
        f"a {name} with a limit": partial(read, limit=3, chunk=1_000_000),
        f"a {name} with a limit and bounds": partial(read, lo=b"0", hi=key, limit=3),
        f"an abandoned {name}": lambda view: list(
            islice(view.scan(KEYSPACE, b"", None, reverse=reverse, chunk=2), 2)
        ),
    }


def _key(number: int) -> bytes:
    return (b"%08d" % number).ljust(KEY_BYTES, b"k")


if __name__ == "__main__":
    BackendHarness.child_main()
