"""RocksDB's log is skipped while syncs are far apart."""

import shutil
from contextlib import closing, suppress
from random import Random

import pytest

from revstore.errors import CorruptionError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import contents, write_pairs
from revstore_rocksdb import ingest
from tests.backends.rocksdb_support import ROWS, open_rocksdb, spy_on_driver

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
    """Copy the files. Those in use must not change meanwhile."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(store.directory, target, copy_function=copy_unless_deleted)


def copy_unless_deleted(source, target):
    """RocksDB deletes its obsolete files in the background."""
    with suppress(FileNotFoundError):
        shutil.copy2(source, target)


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
