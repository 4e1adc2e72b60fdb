"""The log's thread on real files, where a batch may start before the thread runs."""

from __future__ import annotations

import os
from contextlib import suppress
from queue import SimpleQueue
from random import Random

import pytest

from revstore.errors import PoisonedError, StorageError
from revstore.types import Entry, HardState, SnapshotMeta
from revstore_wal.files import OsFiles
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions

TIMEOUT_S = 20.0
OPTIONS = SegmentOptions(
    segment_bytes=6000, tail_bytes_max=0, sample_bytes=500, zero_bytes=1024
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_any_mix_of_appends_is_durable_in_order(tmp_path, monkeypatch, seed):
    """Early batches, batches on the caller's thread, cuts and markers keep their order.

    The zeros between them overwrite nothing.
    """
    monkeypatch.setattr(OsFiles, "suits_zeros", lambda *_: True)
    rng, expected, done = Random(seed), [], SimpleQueue()
    wal = SegmentWal(tmp_path, b"meta", True, OPTIONS)
    reported = []
    for number in range(300):
        first = len(expected) + 1
        sizes = rng.choices((0, 30, 900), k=rng.randrange(3))
        entries = [Entry(1, i, rng.randbytes(n)) for i, n in enumerate(sizes, first)]
        expected += entries
        append = rng.choice((wal.append, wal.append, wal.append_here))
        state = HardState(1, 1, first - 1)
        append(state, entries, lambda error, n=number: done.put((n, error)))
        if rng.random() < 0.05:
            wal.save_snapshot(SnapshotMeta())
        while rng.random() < 0.7 and len(reported) <= number:
            reported.append(done.get(timeout=TIMEOUT_S))
    wal.sync()
    assert wal.read(1, len(expected) + 1) == expected
    wal.close()
    reported += [done.get_nowait() for _ in range(done.qsize())]
    assert reported == [(number, None) for number in range(300)]
    wal = SegmentWal(tmp_path, b"meta", True, OPTIONS)
    assert wal.read(1, wal.last_index() + 1) == expected
    wal.close()


@pytest.mark.parametrize("flags", [os.O_RDONLY, os.O_WRONLY], ids=["write", "sync"])
def test_failed_call_poisons_the_log(tmp_path, flags):
    """The batch gets the error, and no later batch is accepted."""
    wal, done = SegmentWal(tmp_path, b"meta", True), SimpleQueue()
    broken = os.open(os.devnull, flags)
    os.dup2(broken, wal._writer._handle)
    os.close(broken)
    wal.append(HardState(1, 1, 0), [Entry(1, 1, b"x")], done.put)
    assert isinstance(done.get(timeout=TIMEOUT_S), StorageError)
    with pytest.raises(PoisonedError):
        wal.append(None, [Entry(1, 2, b"y")])
    with suppress(StorageError):
        wal.close()
