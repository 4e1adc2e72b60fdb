"""Properties of the reserve's arithmetic, over random states of a member."""

from contextlib import closing
from random import Random

import pytest
from msgspec.structs import replace

from revstore.interfaces.backend import BackendStats
from revstore.plugin.manager import PluginManager
from revstore.types import Entry
from revstore_lmdb.declarations import CAPABILITIES as LMDB
from revstore_member.replica.space.budget import Budget
from revstore_member.replica.space.volumes import Usage
from revstore_rocksdb.declarations import CAPABILITIES as ROCKSDB

engines = pytest.mark.parametrize("engine", [LMDB, ROCKSDB], ids=["lmdb", "rocksdb"])


def make_budgets(engine):
    random = Random(0)

    def size(bits_max=32):
        return int(2 ** random.uniform(10, bits_max))

    for _ in range(2000):
        free, in_use, segment = size(), size(), size(26)
        is_one_volume = random.random() < 0.5
        usage = Usage(
            backend_free_bytes=free,
            log_free_bytes=free if is_one_volume else size(),
            capacity_bytes=free + size(),
            is_one_volume=is_one_volume,
            copies_on_write=random.random() < 0.3,
        )
        yield Budget(
            usage=usage,
            engine=engine,
            stats=BackendStats(in_use + size(), in_use),
            segment_bytes=segment,
            log_spare_bytes=random.randrange(segment * 3 // 2),
            has_peers=random.random() < 0.5,
        )


@engines
def test_accepted_writes_can_be_logged_and_flushed(engine):
    """A member that only takes what it has room for never waits for the disk."""
    roomy = [budget for budget in make_budgets(engine) if budget.room_bytes() > 0]
    assert len(roomy) > 200
    for budget in roomy:
        room = int(budget.room_bytes())
        assert room < budget.log_capacity_bytes(), budget
        if not engine.defers_deletes or budget.usage.backend_free_bytes > 2 << 20:
            assert replace(budget, unflushed_bytes=room).fits_flush(), budget


@engines
def test_free_space_never_lessens_the_room(engine):
    """Freeing space on the disk is always a step toward clearing the alarm."""
    for budget in make_budgets(engine):
        usage = budget.usage
        more = replace(
            usage,
            backend_free_bytes=2 * usage.backend_free_bytes,
            log_free_bytes=2 * usage.log_free_bytes,
        )
        assert replace(budget, usage=more).room_bytes() >= budget.room_bytes(), budget


def test_log_reports_the_space_that_it_holds(tmp_path):
    """That is the rest of its segment, and the next one once it is prepared."""
    options = {"segment_bytes": 100_000}
    log = PluginManager().make_wal("segment", tmp_path, b"id", False, options)
    with closing(log):
        for index in range(1, 30):
            log.append(None, [Entry(index=index, term=1, data=bytes(9000))])
            log.sync()
            stats = log.stats()
            assert stats.segment_bytes == 100_000
            held = sum(path.stat().st_size for path in tmp_path.iterdir())
            assert 0 <= held - stats.spare_bytes - 9000 * index < 9000
