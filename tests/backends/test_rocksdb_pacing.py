"""Tables reach the disk in parts whose size suits the disk's syncs."""

import re
import subprocess
import sys

import pytest

from revstore_conformance.system_calls import unavailable_reason
from revstore_rocksdb import pacing
from tests.support.repository import REPOSITORY

TABLE_BYTES = 24_000_000
BUFFER_BYTES = 1 << 20
"""RocksDB syncs only when it empties this buffer, and never a file's last MiB."""

WRITE_A_TABLE = f"""
import os, pathlib, sys
from revstore_conformance.backend.harness import write_pairs
from revstore_rocksdb import pacing
from tests.backends.rocksdb_support import open_rocksdb
pacing._time_sync = lambda path: float(sys.argv[2])
store = open_rocksdb(pathlib.Path(sys.argv[1]))
count = {TABLE_BYTES} // 2000
write_pairs(store, "rows", [(b"%d" % n, os.urandom(2000)) for n in range(count)])
store.close()
"""


@pytest.mark.parametrize(
    ("syncs_s", "part_bytes"),
    [
        ([0.0002], pacing.PART_BYTES_MIN),
        ([0.5, 0.001], pacing.PART_BYTES_MIN),
        ([0.06, 0.04, 0.9], 10_000_000),
        ([0.2, 0.2, 0.2], 50_000_000),
    ],
)
def test_parts_follow_the_fastest_sync(syncs_s, part_bytes, tmp_path, monkeypatch):
    """A fast disk is synced once, and a hiccup does not count as a slow disk."""
    times = iter([time for duration in syncs_s for time in (0.0, duration)])
    monkeypatch.setattr(pacing.native, "monotonic", times.__next__)
    assert pacing.choose_part_bytes(tmp_path / "scratch") == part_bytes
    assert not list(times)


@pytest.mark.slow
@pytest.mark.skipif(bool(unavailable_reason()), reason=unavailable_reason())
@pytest.mark.parametrize(("sync_s", "part_bytes"), [(0, 4 << 20), (0.04, 10_000_000)])
def test_a_table_reaches_the_disk_in_parts(sync_s, part_bytes, tmp_path):
    """The member's log waits for one part at most, and the table for few syncs."""
    trace, store = tmp_path / "trace", tmp_path / "store"
    store.mkdir()
    calls = "write,fdatasync,sync_file_range"
    strace = "strace", "-fy", "-s0", "-o", trace, "-e", calls
    command = *strace, sys.executable, "-c", WRITE_A_TABLE, store, str(sync_s)
    subprocess.run(command, cwd=REPOSITORY, check=True)
    traced = re.findall(r'(\w+)\(\d+<[^>]*\.sst>(?:, ""\.*, (\d+))?', trace.read_text())
    bursts = [0]
    for name, size in traced:
        if name == "write":
            bursts[-1] += int(size)
        else:
            bursts.append(0)
    assert sum(bursts) > TABLE_BYTES
    assert max(bursts) <= part_bytes + 2 * BUFFER_BYTES
    assert len(list(filter(None, bursts))) <= TABLE_BYTES // part_bytes + 1
    assert not (store / pacing.SCRATCH_DIRECTORY).exists()
