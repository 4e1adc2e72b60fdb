"""The WAL check for files that have lost data, and its child process."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

from revstore.interfaces.wal import Wal
from revstore.types import HardState, SnapshotMeta
from revstore_conformance.lost_files import LostFiles, open_damaged_images
from revstore_conformance.wal.harness import METADATA, WalHarness, make_entries

APPENDS = 4
APPEND_ENTRIES = 5
ENTRY_BYTES = 500
MARKER = SnapshotMeta(7, 1)


def check_w22_incomplete_files_are_refused(harness: WalHarness) -> None:
    """W-22: a log with a lost, shortened or zeroed file never passes for a shorter one."""
    harness.require(harness.capabilities.persistent, "not persistent")
    files = LostFiles(harness)
    for marker in (SnapshotMeta(), MARKER):
        with closing(harness.open_at(files.directory)) as wal:
            if marker.index:
                wal.save_snapshot(marker)
                wal.purge_to(marker.index)
            for _ in range(APPENDS):
                first = wal.last_index() + 1
                entries = make_entries(first, APPEND_ENTRIES, size=ENTRY_BYTES)
                last = entries[-1].index
                wal.append(_hard_state(last), entries)
                wal.sync()
                files.note_lengths()
            if marker.index or not harness.subject.quick:
                # The final append may pass for a torn one.
                find_loss = partial(_find_loss, marker, last - APPEND_ENTRIES)
                files.take_image("after syncs and a kill", find_loss)
    files.take_image("after a clean close", partial(_find_loss, MARKER, last))
    files.sweep(open_incomplete_files)


def open_incomplete_files(harness: WalHarness, root: Path) -> None:
    open_damaged_images(
        harness, root, lambda path: harness.instantiate(path, b"of a new log", False)
    )


def _hard_state(last: int) -> HardState:
    return HardState(last, 3, last)


def _find_loss(marker: SnapshotMeta, last_min: int, wal: Wal) -> str:
    found = wal.recovery()
    first = marker.index + 1
    last = found.last_index
    if found.first_index > first or last < last_min:
        return f"entries {found.first_index} to {last} instead of {first} to {last_min}"
    state = (found.metadata, found.hard_state, found.snapshot)
    expected = (METADATA, _hard_state(last), marker)
    if state != expected:
        return f"{state} instead of {expected}"
    entries = make_entries(first, last - marker.index, size=ENTRY_BYTES)
    return "" if wal.read(first, last + 1) == entries else "missing or altered entries"


if __name__ == "__main__":
    WalHarness.child_main()
