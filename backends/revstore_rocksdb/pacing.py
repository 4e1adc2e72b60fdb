"""Makes flushes and merges wait for the disk as they write a table.

Otherwise they would sync a whole table at once, and the member's log would queue behind
it. But each part costs a sync, so the size of a part limits how fast tables are written.
RocksDB fixes that size when it opens a database.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import rocksdict

from revstore.interfaces.plugin_tools import native, sync_file

PART_BYTES_MIN = 4 << 20
"""33 ms of a disk that takes 125 MB/s. If its syncs slow down to 50 ms while the database
is open, parts of this size still allow 80 MB/s."""
TABLE_BYTES_PER_S = 250e6
"""The rate that the syncs should allow: about what one thread can compress."""
SYNC_SAMPLES = 3
SCRATCH_DIRECTORY = "options.tmp"
OPTIONS = b"""\
[Version]
rocksdb_version=9.8.4
options_file_version=1.1
[DBOptions]
strict_bytes_per_sync=true
[CFOptions "default"]
"""


def paced_options(directory: Path) -> rocksdict.Options:
    """Return options that suit the directory's disk. Raises: OSError, driver errors."""
    # The driver has no setter for this option, but reads it from a file.
    scratch = directory / SCRATCH_DIRECTORY
    scratch.mkdir(parents=True, exist_ok=True)
    file = scratch / "OPTIONS-000001"
    try:
        file.write_bytes(OPTIONS)
        engine, _ = rocksdict.Options.load_latest(str(scratch))
        engine.set_bytes_per_sync(choose_part_bytes(file))
    finally:
        with suppress(OSError):  # A leftover is overwritten by the next open.
            file.unlink(missing_ok=True)
            scratch.rmdir()
    return engine


def choose_part_bytes(scratch_file: Path) -> int:
    """Return how much of a table to sync at a time, by timing syncs of a file."""
    sizes = []
    for _ in range(SYNC_SAMPLES):
        sizes.append(int(_time_sync(scratch_file) * TABLE_BYTES_PER_S))
        if sizes[-1] <= PART_BYTES_MIN:
            return PART_BYTES_MIN
    return min(sizes)  # The others may have waited for another program's writes.


def _time_sync(path: Path) -> float:
    with path.open("ab", buffering=0) as file:
        file.write(b"\n")  # As with a table, the sync must record a new length.
        started_at = native.monotonic()
        sync_file(file.fileno())
        return native.monotonic() - started_at
