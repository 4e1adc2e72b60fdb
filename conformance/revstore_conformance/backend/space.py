"""The backend check for reported sizes, and for the capabilities about space."""

from __future__ import annotations

import time
from pathlib import Path
from random import Random

from revstore.interfaces.backend import Backend
from revstore_conformance import resources
from revstore_conformance.backend.harness import KEYSPACES, MIB, BackendHarness, write
from revstore_conformance.deadline import note_progress
from revstore_conformance.failures import ClauseError
from revstore_conformance.meters import file_statuses, occupied_bytes

VALUE_BYTES = 8000
KEYS = [b"%04d" % number for number in range(1024)]
BATCH_ROWS = 128
KEPT_ROWS = 64
FULL_BYTES = len(KEYS) * VALUE_BYTES
AMPLIFICATION_MAX = 5


def check_sizes_follow_the_data(harness: BackendHarness) -> None:
    """B-32: sizes are true after puts, each kind of removal, a compaction and reopening."""
    removals = ("deletes", "a range delete", "overwrites with empty values")
    rounds = list(zip(removals, reversed(KEYSPACES), strict=True))
    for removal, keyspace in rounds[: harness.scaled(len(rounds))]:
        _fill_and_empty(harness, removal, keyspace)


def _fill_and_empty(harness: BackendHarness, removal: str, keyspace: str) -> None:
    declared = harness.capabilities
    random = Random(harness.seed)
    directory = harness.new_directory()
    backend = harness.open(directory)

    def expect(when: str, rows: int, *small: str) -> None:
        backend.sync()
        # An engine may merge and delete files in the background.
        deadline = time.monotonic() + resources.RELEASE_TIMEOUT_S
        while problem := _find_problem(_sizes(backend, directory), rows, small):
            if time.monotonic() > deadline:
                data = f"with {rows * VALUE_BYTES:,} bytes of random values"
                raise ClauseError(f"after {when}, {data}, {problem}")
            note_progress()
            time.sleep(0.05)

    backend.stats()  # The result must not be kept forever.
    for first in range(0, len(KEYS), BATCH_ROWS):
        keys = KEYS[first : first + BATCH_ROWS]
        puts = [(key, random.randbytes(VALUE_BYTES)) for key in keys]
        write(backend, puts, keyspaces=[keyspace])
    expect("puts", len(KEYS))
    if declared.persistent:
        backend.close()
        backend = harness.open(directory)
        expect("puts and reopening", len(KEYS))
    # The last rows stay, so cutting off the end of a file is not enough.
    removed = KEYS[:-KEPT_ROWS]
    if removal == "deletes":
        write(backend, deletes=removed, keyspaces=[keyspace])
    elif removal == "a range delete":
        write(backend, delete_ranges=[(b"", KEYS[-KEPT_ROWS])], keyspaces=[keyspace])
    else:
        write(backend, [(key, b"") for key in removed], keyspaces=[keyspace])
    counted = "size_in_use_bytes" if declared.reuses_space else "size_bytes"
    is_immediate = declared.reuses_space and not declared.defers_deletes
    expect(removal, KEPT_ROWS, *[counted] * is_immediate)
    list(backend.compact())
    small = [counted, *["the space on disk"] * declared.compact]
    expect(f"{removal} and a compaction", KEPT_ROWS, *small)
    if declared.persistent:
        backend.close()
        backend = harness.open(directory)
        expect(f"{removal}, a compaction and reopening", KEPT_ROWS, *small)
    backend.close()


def _sizes(backend: Backend, directory: Path) -> dict[str, int]:
    stats = backend.stats()
    files = file_statuses(directory)
    return {
        "size_bytes": stats.size_bytes,
        "size_in_use_bytes": stats.size_in_use_bytes,
        "the space on disk": sum(map(occupied_bytes, files)),
        "length": sum(max(file.st_size, 512 * file.st_blocks) for file in files),
    }


def _find_problem(sizes: dict[str, int], rows: int, small: tuple[str, ...]) -> str:
    """Describe a wrong size, if any. Those named in ``small`` must have fallen."""
    size = sizes["size_bytes"]
    in_use = sizes["size_in_use_bytes"]
    on_disk = sizes["the space on disk"]
    if in_use > size:
        return f"size_in_use_bytes is {in_use:,}, but size_bytes only {size:,}"
    # A sampled estimate may miss a few rows.
    if not rows * VALUE_BYTES // 2 - MIB <= in_use <= AMPLIFICATION_MAX * FULL_BYTES:
        return f"size_in_use_bytes is {in_use:,}"
    has_files = on_disk >= rows * VALUE_BYTES // 2  # Or the data is kept elsewhere.
    if has_files and not on_disk * 0.85 - MIB <= size <= sizes["length"] * 1.25 + MIB:
        return f"size_bytes is {size:,}, but the files take {on_disk:,}"
    for name in small:
        if sizes[name] > FULL_BYTES * 3 // 4:
            return f"{name} is still {sizes[name]:,}"
    return ""
