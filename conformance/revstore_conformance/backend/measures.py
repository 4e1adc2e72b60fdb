"""The backend check for the measure of a plugin's earlier version."""

from __future__ import annotations

from contextlib import closing

from revstore_conformance.backend.harness import BackendHarness, numbered_rows, write


def check_own_stores_have_no_earlier_measure(harness: BackendHarness) -> None:
    """B-39: a new store has no ``previously_counted_bytes``, even when it is reopened."""
    directory = harness.new_directory()
    for _ in range(2 if harness.capabilities.persistent else 1):
        with closing(harness.open(directory)) as backend:
            assert backend.stats().previously_counted_bytes is None
            write(backend, numbered_rows(3))
