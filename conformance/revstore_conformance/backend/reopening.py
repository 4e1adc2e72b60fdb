"""Backend checks for failed opens and repeated closes, and their child process."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path

from revstore.errors import LockedError
from revstore.interfaces.backend import Backend
from revstore_conformance import lifecycle
from revstore_conformance.backend.harness import (
    BackendHarness,
    contents,
    numbered_rows,
    write,
)

ROWS = numbered_rows(50)


def check_second_close_touches_nothing(harness: BackendHarness) -> None:
    """B-09: a repeated ``close`` leaves other files and a newer instance's lock alone.

    Usual cause: ``close`` keeps a descriptor's number, which the system then reuses.
    """
    open_backend = partial(harness.open, harness.new_directory())
    with closing(open_backend()) as backend:
        write(backend, ROWS)
        with backend.snapshot() as snapshot:
            snapshot.get("alpha", b"0001")
        lifecycle.close_again(snapshot)
    lifecycle.close_again(backend)
    if harness.capabilities.persistent:
        lifecycle.close_after_successor_opens(open_backend)


def check_failed_open_releases_resources(harness: BackendHarness) -> None:
    """B-18: an open that is rejected releases its file descriptors and threads."""
    harness.require(harness.capabilities.persistent, "not persistent")
    open_backend = partial(harness.open, harness.new_directory())
    with closing(open_backend()):
        lifecycle.fail_to_open(open_backend, LockedError)


def check_unopenable_files_are_kept(harness: BackendHarness) -> None:
    """B-23: a store that cannot open one of its files loses no data.

    Usual cause: any error from ``open`` is taken to mean that the file does not exist.
    """
    harness.require(harness.capabilities.persistent, "not persistent")
    harness.require_files()
    harness.run_child((open_without_descriptors,), harness.new_directory())


def open_without_descriptors(harness: BackendHarness, _root: Path) -> None:
    def verify(backend: Backend) -> None:
        assert contents(backend)["alpha"] == ROWS, "a failed open lost rows"

    path = harness.new_directory()
    with closing(harness.open(path)) as backend:
        write(backend, ROWS)
    lifecycle.open_without_descriptors(path, harness.open, verify)


if __name__ == "__main__":
    BackendHarness.child_main()
