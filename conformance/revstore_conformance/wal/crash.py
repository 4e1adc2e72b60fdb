"""WAL checks that need a real disk: kills, power failures, a full disk and leaks."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import msgspec

from revstore.errors import StorageError
from revstore.interfaces.wal import WalRecovery
from revstore.types import Entry, SnapshotMeta
from revstore_conformance.failures import ClauseError, summarize
from revstore_conformance.harness import last_step
from revstore_conformance.power_failures import PowerFailures
from revstore_conformance.resources import no_leaks
from revstore_conformance.wal import child
from revstore_conformance.wal.harness import (
    METADATA,
    WalHarness,
    all_entries,
    make_entries,
)
from revstore_conformance.wal.model import LogState, ModeledWal

KILLS = 3
REOPENS = 5
PURGED_ENTRIES = 5000


def check_w03_kill_loses_no_durable_data(harness: WalHarness) -> None:
    """W-01, W-03, W-06: an append whose callback has run survives a kill.

    Usual cause: the log acknowledges appends before writing them.
    """
    random = Random(harness.seed)
    for seed in range(harness.seed, harness.seed + harness.scaled(KILLS)):
        path, after = harness.new_directory(), random.randint(1, child.STEPS)
        output = harness.kill_child((child.run_until_killed, seed), path, after)
        _verify(harness, child.random_steps(seed), path, output)


def check_w03_power_failure_loses_no_durable_data(harness: WalHarness) -> None:
    """W-01, W-03, W-06, W-09: an acknowledged append survives a power failure."""
    verify = partial(_verify, harness, child.random_steps(harness.seed))
    PowerFailures(harness, (child.run_random,), verify).cut_at_random()


def check_w03_exhaustive_power_failures(harness: WalHarness) -> None:
    """W-01, W-03, W-06, W-09: the log survives a power failure at any point."""
    verify = partial(_verify, harness, child.SCRIPT)
    PowerFailures(harness, (child.run_script,), verify).cut_everywhere()


def check_w03_each_change_is_synced_alone(harness: WalHarness) -> None:
    """W-03: a term, a vote, entries or a marker is durable even with a sync to itself."""
    verify = partial(_verify, harness, child.SCRIPT)
    PowerFailures(harness, (child.run_script_singly,), verify).cut_after_acks()


def check_w03_power_failures_across_restarts(harness: WalHarness) -> None:
    """W-03, W-06, W-13: durability holds after kills, with a thread and with ``append_here``."""
    verify = partial(_verify, harness, child.random_steps(harness.seed))
    failures = PowerFailures(harness, (child.run_across_restarts,), verify)
    failures.cut_after_acks()
    failures.cut_at_random()


def check_w01_power_failures_in_large_appends(harness: WalHarness) -> None:
    """W-01, W-03, W-06: large appends are as atomic and as durable as small ones."""
    verify = partial(_verify, harness, child.large_steps(harness))
    failures = PowerFailures(harness, (child.run_large,), verify)
    failures.kill_during_long_steps()
    failures.cut_after_acks()


def check_w06_recovered_data_is_durable(harness: WalHarness) -> None:
    """W-06: recovered data is durable, even if a killed process never synced it."""

    def verify(path: Path, output: bytes) -> None:
        reported = msgspec.json.decode(output[output.index(b"{") :], type=WalRecovery)
        entries = child.FIRST_ENTRIES[: reported.last_index]
        log = ModeledWal([LogState(1, entries, reported.hard_state, reported.snapshot)])
        log.attach(harness.open_at(path))
        log.close()

    failures = PowerFailures(harness, (child.append_and_exit,), verify)
    failures.cut_after_restart((child.recover_and_exit,))


def check_w08_failed_sync_is_fatal(harness: WalHarness) -> None:
    """W-08, W-03: data whose sync failed is never reported as durable."""
    verify = partial(_verify, harness, child.random_steps(harness.seed))
    try:
        failures = PowerFailures(harness, (child.run_until_error,), verify)
        failures.cut_after_failed_syncs()
    except ClauseError as exc:
        exc.clause = "W-08"
        raise


def check_w08_full_disk_is_fatal(harness: WalHarness) -> None:
    """W-08: once a write fails on a full disk, the log rejects further calls."""
    harness.require_files()
    path = harness.new_directory()
    harness.run_child((child.fill_disk,), path)
    for directory in path.iterdir():
        with closing(harness.open_at(directory)) as wal:
            assert wal.read(2, 3) == [Entry(1, 2, b"kept")]


def check_w11_other_processes_are_locked_out(harness: WalHarness) -> None:
    """W-11: the lock also holds against another process."""
    path = harness.new_directory()
    with closing(harness.open_at(path)):
        harness.run_child((child.open_locked,), path)


def check_w12_memory_is_bounded(harness: WalHarness) -> None:
    """W-12: memory usage grows by less than 5% of the data appended."""
    for _ in range(3):  # Other threads may allocate too, so take the best attempt.
        baseline = _memory_usage(harness, 500)
        growth = _memory_usage(harness, 2000) - baseline
        if growth < 1_500_000 // 20:
            return
    raise ClauseError(f"1500 entries of 1000 bytes use {growth} bytes of memory")


def check_w12_opening_and_reading_keep_no_entries(harness: WalHarness) -> None:
    """W-12: memory usage after reopening and reading grows by less than 5% of the data.

    Usual cause: a cache without a size limit, or entries kept from recovery.
    """
    for _ in range(3):  # Other threads may allocate too, so take the best attempt.
        baseline = _memory_after_reads(harness, 10)
        growth = _memory_after_reads(harness, 40) - baseline
        if growth < 3_000_000 // 20:
            return
    raise ClauseError(f"30 entries of 100,000 bytes use {growth} bytes of memory")


def check_w12_purged_entries_use_no_memory(harness: WalHarness) -> None:
    """W-12: a log that is purged as it grows keeps less than 8 bytes for each entry.

    Usual cause: an index of positions or terms that a purge does not trim.
    """
    for _ in range(3):  # Other threads may allocate too, so take the best attempt.
        growth = _memory_growth_with_purges(harness)
        if growth < 8 * PURGED_ENTRIES:
            return
    raise ClauseError(f"{PURGED_ENTRIES} purged entries use {growth} bytes of memory")


def check_w14_closed_log_releases_resources(harness: WalHarness) -> None:
    """W-14: a closed log releases its file descriptors and threads."""

    def use_log() -> None:
        with closing(harness.open(threaded=True)) as wal:
            wal.append(None, make_entries(wal.last_index() + 1, 3))
            wal.sync()

    use_log()
    with no_leaks(f"reopening {REOPENS} times", REOPENS):
        for _ in range(REOPENS):
            use_log()


def check_w17_works_in_a_member(harness: WalHarness) -> None:
    """W-17: a member with this log serves clients, and survives a kill."""
    harness.run_in_members()


def _memory_usage(harness: WalHarness, count: int) -> int:
    harness.reset()
    gc.collect()
    tracemalloc.start()
    with closing(harness.open()) as wal:
        for first in range(1, count, 20):
            wal.append(None, make_entries(first, 20, size=1000))
            wal.sync()
        gc.collect()
        usage, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        assert all_entries(wal) == make_entries(1, count, size=1000)
    return usage


def _memory_growth_with_purges(harness: WalHarness) -> int:
    harness.reset()
    usage, step = [], PURGED_ENTRIES // 10
    tracemalloc.start()
    try:
        with closing(harness.open()) as wal:
            for last in range(step, 15 * step, step):
                wal.append(None, make_entries(last - step + 1, step))
                wal.save_snapshot(SnapshotMeta(last, 1))
                wal.purge_to(last)
                usage.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    # Buffers fill and empty, so compare the lowest values, ten steps apart.
    return min(usage[-3:]) - min(usage[1:4])


def _memory_after_reads(harness: WalHarness, count: int) -> int:
    harness.reset()
    entries = make_entries(1, count, size=100_000)
    with closing(harness.open()) as wal:
        for first in range(0, count, 5):
            wal.append(None, entries[first : first + 5])
            wal.sync()
    tracemalloc.start()
    try:
        with closing(harness.open()) as wal:
            for entry in entries:
                assert wal.term(entry.index) == entry.term
                assert wal.read(entry.index, entry.index + 1) == [entry]
            gc.collect()
            return tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def _verify(
    harness: WalHarness, steps: Sequence[child.Step], path: Path, output: bytes
) -> None:
    """Check that the log recovers every acked step plus a prefix of the rest."""
    started, acked = last_step(output, "started"), last_step(output, "acked")
    states = child.states_after(steps[:started])
    log = ModeledWal(states, durable=acked, purged_to=states[-1].snapshot.index)
    try:
        wal = harness.open_at(path)
    except StorageError as exc:
        raise ClauseError(summarize(exc), "the log opens", "W-06") from exc
    assert wal.recovery().metadata == METADATA
    try:
        log.attach(wal)
    except AssertionError as exc:
        last = steps[started - 1] if started else None
        exc.add_note(f"{started} steps started, {acked} acknowledged; last: {last}")
        raise
    log.append(None, [Entry(99, log.state.last + 1, b"after")])
    log.close()
    log.attach(harness.open_at(path))
    log.close()
