"""The WAL check for read errors, and its child process."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

from revstore.interfaces.wal import Wal
from revstore.types import Entry, HardState, SnapshotMeta
from revstore_conformance.read_errors import OPEN, Arm, inject_read_errors, run_trials
from revstore_conformance.wal.harness import (
    METADATA,
    WalHarness,
    all_entries,
    make_entries,
)

ENTRIES = make_entries(1, 60, size=500)
HARD_STATE = HardState(2, 3, 0)
REPLACEMENT = make_entries(21, 2, term=2)
LARGE_LOG_BYTES = 5 << 20
MARKER = SnapshotMeta(20, 1)


def check_w18_read_errors_are_reported(harness: WalHarness) -> None:
    """W-18: when a read from the disk fails, no call returns wrong data or loses any."""
    template = harness.new_directory()
    with closing(harness.open_at(template)) as wal:
        for first in range(0, len(ENTRIES), 10):
            wal.append(HARD_STATE, ENTRIES[first : first + 10])
            wal.sync()
    trials = inject_read_errors(harness, read_with_errors, template, OPERATIONS)
    for name, directory, has_succeeded in trials:
        with closing(harness.open_at(directory)) as wal:
            entries, first = all_entries(wal), wal.first_index()
            assert wal.recovery().hard_state == HARD_STATE
        allowed = [
            ENTRIES[min(first - 1, MARKER.index) :] if name == "purge" else ENTRIES
        ]
        if name == "append":
            allowed = [ENTRIES, ENTRIES[:20] + REPLACEMENT][has_succeeded:]
        is_allowed = entries in allowed
        assert is_allowed, (
            f"after a read error in {name!r}, {len(entries)} entries remain"
        )


def check_w18_read_errors_beyond_the_cache(harness: WalHarness) -> None:
    """W-18: a failed read is also reported by a log that is larger than its cache."""
    template = harness.new_directory()
    with closing(harness.open_at(template)) as wal:
        wal.append(HARD_STATE, _large_entries(harness))
    trials = inject_read_errors(harness, read_large_log, template, ["read"])
    assert list(trials)


def read_large_log(harness: WalHarness, root: Path, period: int) -> None:
    read = partial(_read, expected=_large_entries(harness))
    run_trials(root, period, harness.open_at, {"read": read})


def read_with_errors(harness: WalHarness, root: Path, period: int) -> None:
    run_trials(root, period, harness.open_at, OPERATIONS)


def _large_entries(harness: WalHarness) -> list[Entry]:
    return make_entries(1, 60, size=harness.scaled(LARGE_LOG_BYTES) // 60)


def _read(wal: Wal, arm: Arm, expected: list[Entry] = ENTRIES) -> None:
    arm()
    recovery = wal.recovery()
    assert (recovery.metadata, recovery.hard_state) == (METADATA, HARD_STATE), recovery
    entries = all_entries(wal)
    assert entries == expected, (
        f"{len(entries)} of {len(expected)} entries were returned"
    )


def _terms(wal: Wal, arm: Arm) -> None:
    arm()
    terms = [wal.term(entry.index) for entry in ENTRIES[::7]]
    assert set(terms) == {1}, f"the terms are {terms}"


def _append(wal: Wal, arm: Arm) -> None:
    arm()
    wal.append(None, REPLACEMENT)
    wal.sync()


def _purge(wal: Wal, arm: Arm) -> None:
    arm()
    wal.save_snapshot(MARKER)
    wal.purge_to(MARKER.index)


OPERATIONS = {
    OPEN: _read,
    "read": _read,
    "term": _terms,
    "append": _append,
    "purge": _purge,
}

if __name__ == "__main__":
    WalHarness.child_main()
