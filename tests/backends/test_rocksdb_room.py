"""RocksDB's merges never fill a disk, and need no room for deleted rows."""

from contextlib import closing
from random import Random

import pytest

from revstore.errors import StorageError
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_conformance.backend.harness import contents
from revstore_rocksdb import backlog
from tests.backends.rocksdb_support import ROWS, open_rocksdb
from tests.support.faults.volumes import leave_free, small_volume
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

KEYS = [b"%03d" % number for number in range(300)]
VALUE = Random(0).randbytes(100_000)
FREE_BYTES = 10 << 20
"""A third of the data."""


@pytest.fixture
def disk(tmp_path):
    """A volume with a store whose next table would start a merge of all rows."""
    with small_volume(tmp_path / "disk", "tmpfs", 200) as path:
        (path / "store").mkdir()
        with closing(open_rocksdb(path / "store")) as backend:
            for start in range(3):
                write_table(backend, puts=KEYS[start::3])
        yield path


def write_table(backend, puts=(), deletes=()):
    batch = WriteBatch()
    batch.keyspace("rows").puts = [(key, VALUE) for key in puts]
    batch.keyspace("rows").deletes = list(deletes)
    backend.write(batch, Durability.SYNC)
    backend._db.flush()


@pytest.mark.parametrize("fills_before_open", [False, True])
def test_own_merges_wait_for_room(disk, fills_before_open):
    """Deletions go on meanwhile, also after a reopening."""
    if fills_before_open:
        leave_free(disk / "neighbor", FREE_BYTES)
    with closing(open_rocksdb(disk / "store")) as backend:
        leave_free(disk / "second neighbor", FREE_BYTES)
        for key in KEYS[:5]:
            write_table(backend, deletes=[key])
    with closing(open_rocksdb(disk / "store")) as backend:
        write_table(backend, deletes=[KEYS[5]])
        assert backlog.count_tables(backend._db) >= 9
        assert backend.stats().engine["num-running-compactions"] == 0
        for neighbor in disk.glob("*neighbor"):
            neighbor.unlink()
        write_table(backend, deletes=[KEYS[6]])
        wait_for(lambda: backlog.count_tables(backend._db) < 4, "the merge")
        assert [key for key, _ in contents(backend, ROWS)["rows"]] == KEYS[7:]


def test_defragmentation_needs_room_only_for_live_rows(disk):
    """Rows that are live, or that an old view keeps, make it refuse."""
    leave_free(disk / "neighbor", FREE_BYTES)
    with closing(open_rocksdb(disk / "store")) as backend:
        with pytest.raises(StorageError, match="free up space"):
            list(backend.compact())
        with backend.snapshot():
            write_table(backend, deletes=KEYS[30:])
            with pytest.raises(StorageError, match="free up space"):
                list(backend.compact())
        with backend.snapshot():
            list(backend.compact())
        assert backend.stats().size_in_use_bytes < 31 * len(VALUE)
        assert contents(backend, ROWS)["rows"] == [(key, VALUE) for key in KEYS[:30]]
