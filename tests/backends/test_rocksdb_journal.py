"""RocksDB's log is skipped while syncs are far apart, and tables are written in steps."""

import re
import shutil
import subprocess
import sys
from contextlib import closing
from random import Random

import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import contents, write_pairs
from revstore_conformance.system_calls import unavailable_reason
from revstore_rocksdb import engine, ingest
from tests.backends.rocksdb_support import ROWS, open_rocksdb, spy_on_driver
from tests.support.repository import REPOSITORY

BUFFER_BYTES = 1 << 20


def open_store(path):
    return closing(open_rocksdb(path, write_buffer_bytes=BUFFER_BYTES))


def run_intervals(store, batch_bytes, intervals):
    """Sync every tenth batch; return the number of logged batches and of flushes."""
    with spy_on_driver(store) as driver:
        for number in range(1, 10 * intervals + 1):
            level = Durability.ORDERED if number % 10 else Durability.SYNC
            write_pairs(store, "rows", [(b"%d" % number, bytes(batch_bytes))], level)
    logged = sum(not call.args[1].disable_wal for call in driver.write.mock_calls)
    return logged, driver.flush.call_count


def test_log_is_used_only_while_syncs_are_close(tmp_path):
    """The choice follows the load within one interval, in both directions."""
    with open_store(tmp_path) as store:
        assert run_intervals(store, 1000, 2) == (20, 0)
        assert run_intervals(store, 80_000, 1) == (6, 1)
        assert run_intervals(store, 80_000, 2) == (0, 2)
        assert run_intervals(store, 1000, 1) == (0, 1)
        assert run_intervals(store, 1000, 2) == (20, 0)


def copy_as_if_killed(store, target):
    """Copy the files, which must not change meanwhile."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(store.directory, target)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_a_kill_keeps_a_prefix_with_all_synced_batches(tmp_path, monkeypatch, seed):
    """Logged, unlogged and ingested batches are mixed at random."""
    monkeypatch.setattr(ingest, "ROWS_MIN", 2)
    random = Random(seed)
    copy = tmp_path / "copy"
    (tmp_path / "store").mkdir()
    synced = lost = 0
    with closing(open_rocksdb(tmp_path / "store")) as store:
        # No background work, so that the files can be copied.
        store._db.set_options({"disable_auto_compactions": "true"})
        store._journal.buffer_bytes = 10_000
        for number in range(1, 41):
            batch = WriteBatch()
            batch.put("rows", b"%02d" % number, bytes(random.choice((1, 1, 1, 6000))))
            if random.random() < 0.1:
                batch.delete("rows", b"absent")
            level = Durability.SYNC if random.random() < 0.3 else Durability.ORDERED
            store.write(batch, level)
            synced = number if level is Durability.SYNC else synced
            copy_as_if_killed(store, copy)
            with closing(open_rocksdb(copy)) as recovered:
                kept = [int(key) for key, _ in contents(recovered, ROWS)["rows"]]
            assert kept == list(range(1, len(kept) + 1))
            assert len(kept) >= synced
            lost += number - len(kept)
    assert lost, "no batch has skipped the log"


def test_losing_the_flush_of_a_sync_is_noticed(tmp_path):
    """With no log to replay, an outdated MANIFEST would pass for an older store."""
    (tmp_path / "store").mkdir()
    with open_store(tmp_path / "store") as store:
        write_pairs(store, "rows", [(b"a", b"")], Durability.SYNC)
        copy_as_if_killed(store, tmp_path / "copy")
        write_pairs(store, "rows", [(b"b", bytes(BUFFER_BYTES))], Durability.SYNC)
        shutil.copy(store.directory / "durable", tmp_path / "copy")
    with pytest.raises(CorruptionError, match="ends at write 1 of 2"):
        open_rocksdb(tmp_path / "copy")


WRITE_A_TABLE = """
import os, pathlib, sys
from revstore_conformance.backend.harness import write_pairs
from tests.backends.rocksdb_support import open_rocksdb
store = open_rocksdb(pathlib.Path(sys.argv[1]))
write_pairs(store, "rows", [(b"%d" % n, os.urandom(2000)) for n in range(4000)])
store.close()
"""


@pytest.mark.slow
@pytest.mark.skipif(bool(unavailable_reason()), reason=unavailable_reason())
def test_a_table_reaches_the_disk_in_parts(tmp_path):
    """Each part is synced before the next, so the member's log waits for one at most."""
    trace = tmp_path / "trace"
    (tmp_path / "store").mkdir()
    strace = (
        "strace",
        "-fy",
        "-s0",
        "-o",
        trace,
        "-e",
        "write,fdatasync,sync_file_range",
    )
    command = *strace, sys.executable, "-c", WRITE_A_TABLE, tmp_path / "store"
    subprocess.run(command, cwd=REPOSITORY, check=True)
    calls = re.findall(r'(\w+)\(\d+<[^>]*\.sst>(?:, ""\.*, (\d+))?', trace.read_text())
    bursts = [0]
    for name, size in calls:
        if name == "write":
            bursts[-1] += int(size)
        else:
            bursts.append(0)
    assert sum(bursts) > 8_000_000
    # RocksDB starts to sync a file only once it has more than 1 MiB.
    assert bursts[0] <= (1 << 20) + engine.PACE_BYTES
    assert max(bursts[1:]) <= engine.PACE_BYTES
    assert not (tmp_path / "store" / engine.SCRATCH_DIRECTORY).exists()
