"""The log is purged, which limits how much must be replayed on restart."""

from __future__ import annotations

from pathlib import Path

import pytest

import revstore
from revstore_member.replica.replica import Replica
from revstore_member.replica.storage.catch_up import CatchUpWindow

SEGMENT_BYTES = 1 << 20

OPTIONS = {"segment_bytes": SEGMENT_BYTES}
VALUE = bytes(50_000)
PUTS = 100


def first_index(replica: Replica) -> int:
    return replica.wal.first_index()


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_purge_by_size(backend: str, tmp_path: Path) -> None:
    """Size triggers a purge too, so that large values do not leave a huge log."""
    with revstore.open(
        tmp_path, backend=backend, wal_options=OPTIONS, snapshot_bytes=SEGMENT_BYTES
    ) as store:
        for number in range(PUTS):
            store.put(b"%d" % number, VALUE)
            store.sync()
        assert store.run(first_index) > PUTS // 2
    with revstore.open(tmp_path, wal_options=OPTIONS) as store:
        assert store.count() == PUTS


@pytest.mark.parametrize("consensus", ["solo", "raft"])
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb"])
def test_close_purges_log(backend: str, consensus: str, tmp_path: Path) -> None:
    """Only one segment is left, since a single member keeps nothing for peers."""
    with revstore.open(
        tmp_path, backend=backend, wal_options=OPTIONS, consensus=consensus
    ) as store:
        for number in range(PUTS):
            store.put(b"%d" % number, VALUE)
        assert store.run(first_index) == 1
        revision = store.revision
    assert len(list((tmp_path / "member" / "wal").glob("*.wal"))) == 1
    with revstore.open(tmp_path, wal_options=OPTIONS) as store:
        assert store.revision == revision
        assert store.count() == PUTS


@pytest.mark.slow
def test_memory_backend_keeps_log(tmp_path: Path) -> None:
    """If the backend is not persistent, the log is not purged."""
    for restarts in range(2):
        with revstore.open(
            tmp_path,
            backend="memory",
            wal_options=OPTIONS,
            snapshot_bytes=SEGMENT_BYTES,
        ) as store:
            assert store.count() == restarts * PUTS
            for number in range(PUTS):
                store.put(b"%d" % number, VALUE)
                store.sync()
            assert store.count() == PUTS
            assert store.run(first_index) == 1


@pytest.mark.parametrize(
    ("entry_bytes", "store_bytes", "kept"),
    [
        (100, 0, 5000),
        (1 << 20, 0, 64),
        (1 << 20, 256 << 20, 256),
        (1 << 20, 8 << 30, 5000),
    ],
)
def test_entries_for_followers(entry_bytes, store_bytes, kept):
    """Large entries are kept only up to the store's size, or 64 MiB."""
    window = CatchUpWindow(5000, 0)
    for index in range(32, 20_000, 32):
        purged = window.advance(index, index * entry_bytes, store_bytes)
        assert max(purged, 0) == max(index - kept, 0)
