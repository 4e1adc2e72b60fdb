"""The backend check for files that have lost data, and its child process."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

from revstore.interfaces.backend import Backend, Durability
from revstore_conformance.backend.batches import (
    Contents,
    History,
    difference,
    read_contents,
)
from revstore_conformance.backend.harness import KEYSPACES, BackendHarness
from revstore_conformance.lost_files import LostFiles, open_damaged_images


def check_incomplete_files_are_refused(harness: BackendHarness) -> None:
    """B-34: a store with a lost, shortened or zeroed file never passes for a smaller one."""
    harness.require(harness.capabilities.persistent, "not persistent")
    history = History(harness.seed)
    files = LostFiles(harness)
    level = harness.capabilities.durability_max

    def take_image(when: str) -> None:
        files.take_image(when, partial(_find_loss, history.states[-1]))

    def write_rows(backend: Backend, durability: Durability) -> None:
        for name in KEYSPACES:
            backend.write(history.add(name, puts=40, value_bytes=200), durability)
            files.note_lengths()

    with closing(harness.open(files.directory)) as backend:
        write_rows(backend, Durability.VOLATILE)
        backend.sync()
        if level == Durability.SYNC and not harness.subject.quick:
            take_image("after a sync and a kill of a new store")
    with closing(harness.open(files.directory)) as backend:
        list(backend.compact())
        write_rows(backend, level)
        if level == Durability.SYNC:
            take_image("after SYNC writes and a kill")
        write_rows(backend, Durability.VOLATILE)
    take_image("after a clean close")
    files.sweep(open_incomplete_files)


def open_incomplete_files(harness: BackendHarness, root: Path) -> None:
    open_damaged_images(harness, root, harness.open_unmanaged)


def _find_loss(expected: Contents, backend: Backend) -> str:
    with backend.snapshot() as view:
        actual = read_contents(view)
    # Every batch adds rows. Altered ones are left to the store's own checksums.
    is_smaller = any(len(actual[name]) < len(expected[name]) for name in KEYSPACES)
    if is_smaller or (backend.capabilities.checksums and actual != expected):
        return f"other rows: {difference(actual, expected)}"
    return ""


if __name__ == "__main__":
    BackendHarness.child_main()
