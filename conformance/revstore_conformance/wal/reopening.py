"""WAL checks for failed opens and repeated closes, and their child process."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

from revstore.errors import CorruptionError, LockedError
from revstore.interfaces.wal import Wal
from revstore_conformance import lifecycle
from revstore_conformance.wal.harness import WalHarness, all_entries, make_entries

ENTRIES = make_entries(1, 100, size=100)


def check_w14_second_close_touches_nothing(harness: WalHarness) -> None:
    """W-14, W-11: a repeated ``close`` leaves other files and a newer log's lock alone.

    Usual cause: ``close`` keeps a descriptor's number, which the system then reuses.
    """
    with closing(harness.open(threaded=True)) as wal:
        _fill(wal)
    lifecycle.close_again(wal)
    lifecycle.close_after_successor_opens(harness.open)


def check_w14_failed_open_releases_resources(harness: WalHarness) -> None:
    """W-14: opening a locked or corrupt log leaves no file descriptors or threads."""
    open_log = partial(harness.open, threaded=True)
    with closing(open_log()) as wal:
        _fill(wal)
        lifecycle.fail_to_open(open_log, LockedError)
    harness.corrupt(Random(harness.seed))
    lifecycle.fail_to_open(open_log, CorruptionError)


def check_w18_unopenable_files_are_kept(harness: WalHarness) -> None:
    """W-18: a log that cannot open one of its files loses no entries.

    Usual cause: any error from ``open`` is taken to mean that the file does not exist.
    """
    harness.require_files()
    harness.run_child((open_without_descriptors,), harness.new_directory())


def open_without_descriptors(harness: WalHarness, _root: Path) -> None:
    def verify(wal: Wal) -> None:
        assert all_entries(wal) == ENTRIES, "a failed open lost entries"

    path = harness.new_directory()
    with closing(harness.open_at(path)) as wal:
        _fill(wal)
    lifecycle.open_without_descriptors(path, harness.open_at, verify)


def _fill(wal: Wal) -> None:
    for first in range(0, len(ENTRIES), 5):
        wal.append(None, ENTRIES[first : first + 5])
        wal.sync()


if __name__ == "__main__":
    WalHarness.child_main()
