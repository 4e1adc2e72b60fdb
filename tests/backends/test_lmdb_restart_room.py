"""The pages that LMDB reports as free after a restart can be used at once."""

from contextlib import closing

import pytest

from revstore.interfaces.backend import Durability, WriteBatch
from tests.backends.lmdb_support import MIB, open_lmdb
from tests.support.faults.volumes import leave_free, small_volume


def put_rows(backend, count, size):
    batch = WriteBatch()
    for number in range(count):
        batch.put("rows", b"%03d" % number, bytes(size))
    backend.write(batch, Durability.SYNC)


@pytest.mark.slow
def test_first_batch_uses_what_the_last_one_freed(tmp_path):
    """A member counts them as room, so its replay would otherwise fail at each start."""
    with small_volume(tmp_path / "disk", "tmpfs", 40) as disk:
        (path := disk / "data").mkdir()
        with closing(open_lmdb(path)) as backend:
            put_rows(backend, 20, MIB)
            put_rows(backend, 20, 1)
        leave_free(disk / "neighbor", 2 * MIB)
        with closing(open_lmdb(path)) as backend:
            put_rows(backend, 10, MIB)
            assert backend.stats().size_in_use_bytes > 10 * MIB
