"""Writes slow down gradually, instead of stopping, while RocksDB's merges are behind."""

from __future__ import annotations

from contextlib import closing
from itertools import pairwise
from unittest import mock

import pytest

from revstore_conformance.backend.harness import write_pairs
from revstore_rocksdb import backlog
from revstore_rocksdb.declarations import RocksdbOptions
from revstore_rocksdb.engine import read_property
from tests.backends.rocksdb_support import open_rocksdb

BEHIND = range(backlog.TABLES_BEHIND, backlog.TABLES_MAX - 1)
"""The backlogs at which a flush must still not wait for a merge."""


def test_writes_pause_but_never_stall(tmp_path):
    """Without any merge, each further table makes the pauses longer."""
    pauses = []
    with closing(open_rocksdb(tmp_path, stall_seconds_max=0)) as store:
        # With disable_auto_compactions, RocksDB would not stall either.
        store._db.set_options({"level0_file_num_compaction_trigger": "1000"})
        for _ in range(BEHIND.stop):
            with mock.patch("revstore_rocksdb.backend.native.sleep") as sleep:
                write_pairs(store, "rows", [(b"key", bytes(1000))])
            pauses.append(sum(call.args[0] for call in sleep.mock_calls))
            store._journal.flush()
            assert not read_property(store._db, "actual-delayed-write-rate")
    assert not any(pauses[: BEHIND.start])
    assert all(0 < short < long for short, long in pairwise(pauses[BEHIND.start :]))


@pytest.mark.parametrize("batch_bytes", [4096, 250_000, 1_000_000])
def test_the_pauses_outlast_a_slow_merge(batch_bytes):
    """A writer that does nothing else needs minutes to fill the backlog."""
    batches = RocksdbOptions().write_buffer_bytes / batch_bytes
    assert sum(batches * backlog.pause_s(n, batch_bytes) for n in BEHIND) > 180


def test_no_pause_makes_a_request_time_out():
    """That includes huge batches, and a backlog beyond the maximum."""
    assert backlog.pause_s(10_000, 1 << 40) == backlog.PAUSE_MAX_S
