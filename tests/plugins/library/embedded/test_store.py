"""Tests for the embedded store's public API."""

from __future__ import annotations

import gc
import tempfile
import weakref
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore import aio as revstore_aio
from revstore import errors
from revstore.proto import rpc_pb2
from revstore.types import Entry
from revstore_library.embedded.feeds import QUEUE_BYTES_MAX, QUEUE_MAX, WatchFeed
from revstore_member.replica.storage.applier import Applier
from revstore_wal.log import SegmentWal


@pytest.mark.parametrize("backend", ["memory", "lmdb", "rocksdb"])
def test_state_survives_reopening(tmp_path: Path, backend: str) -> None:
    """Reopening preserves the backend, revision, data and hash."""
    with revstore.open(tmp_path / "d", backend=backend) as store:
        for number in range(100):
            store.put(f"k{number}", "v" * number)
        store.delete(prefix="k5")
        expected = store.hash_kv()
        revision = store.revision
    with revstore.open(tmp_path / "d") as store:
        assert store.revision == revision
        assert store.hash_kv() == expected


def test_single_member_can_switch_consensus(tmp_path: Path) -> None:
    """A single member can switch between raft and solo on any restart."""
    for run, consensus in enumerate(("raft", "solo", "raft", "raft", "solo")):
        with revstore.open(tmp_path / "d", consensus=consensus) as store:
            assert store.revision == 1 + 10 * run
            for number in range(10):
                store.put(f"k{number}", consensus)
            assert store.count() == 10


@pytest.mark.slow
def test_rejects_second_open(tmp_path: Path) -> None:
    """Opening a directory twice fails with an actionable message."""
    message = r"in this process .*opened at .*test_store.py"
    with (
        revstore.open(tmp_path / "d"),
        pytest.raises(errors.LockedError, match=message),
    ):
        revstore.open(tmp_path / "d")
    revstore.open(tmp_path / "d").close()


def test_rejects_invalid_arguments(tmp_path: Path) -> None:
    """Unknown settings, backends and types are rejected with a clear message."""
    with pytest.raises(errors.UsageError, match="unknown setting colour"):
        revstore.open(tmp_path / "a", colour="red")
    with pytest.raises(errors.PluginError, match="lmbd"):
        revstore.open(tmp_path / "b", backend="lmbd")
    with pytest.raises(errors.ConfigError, match="no_such"):
        revstore.open(tmp_path / "c", backend="lmdb", backend_options={"no_such": 1})
    with revstore.open(tmp_path / "d") as store:
        with pytest.raises(errors.UsageError, match="bytes or str"):
            store.put(1, "x")  # type: ignore[arg-type]
        with pytest.raises(errors.UsageError, match="must not be empty"):
            store.get("")


def test_rejected_memory_store_leaves_no_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is created until the settings have been validated."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(errors.UsageError, match="unknown setting"):
        revstore.open(":memory:", colour="blue")
    assert list(tmp_path.iterdir()) == []


def test_rejects_newer_format(tmp_path: Path) -> None:
    """A directory written by a newer version is left untouched."""
    revstore.open(tmp_path / "d").close()
    manifest = tmp_path / "d" / "revstore.json"
    manifest.write_text(manifest.read_text().replace('"format": ', '"format": 99'))
    with pytest.raises(errors.FormatError, match="upgrade revstore"):
        revstore.open(tmp_path / "d")


def test_rejects_etcd_directory(tmp_path: Path) -> None:
    """An etcd data directory is not mistaken for an empty one."""
    (tmp_path / "d" / "member" / "snap").mkdir(parents=True)
    with pytest.raises(errors.ConfigError, match="not created by revstore"):
        revstore.open(tmp_path / "d")


def test_directory_is_private(tmp_path: Path) -> None:
    """Only the owner can access a data directory."""
    revstore.open(tmp_path / "d").close()
    assert (tmp_path / "d").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "d" / "member").stat().st_mode & 0o777 == 0o700


async def test_async_store_releases_closed_watchers(tmp_path: Path) -> None:
    """Regression test: closed watchers stayed in memory until the store was closed."""
    async with await revstore_aio.open(tmp_path / "d", backend="memory") as store:
        async with store.watch("a") as watcher:
            reference = weakref.ref(watcher)
        del watcher
        gc.collect()
        assert reference() is None
        open_watcher = store.watch("a")
    with pytest.raises(revstore.WatchCanceled, match="the store is closed"):
        await open_watcher.next_event()


def test_unreadable_entry_does_not_prevent_startup(tmp_path: Path) -> None:
    """An unreadable entry is skipped, and the entries around it are applied."""
    with revstore.open(tmp_path / "data") as store:
        store.put(b"k", b"v")
    wal = SegmentWal(tmp_path / "data" / "member" / "wal", b"", threaded=False)
    wal.append(None, [Entry(9, wal.last_index() + 1, b"\xff\xff")])
    wal.sync()
    wal.close()
    for _ in range(2):
        with revstore.open(tmp_path / "data") as store:
            assert store.get(b"k") is not None


def test_open_fails_if_replay_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A startup failure aborts ``open`` and unlocks the directory."""

    def fail(*_: object) -> None:
        raise errors.StorageError("backend failure")

    with monkeypatch.context() as patch:
        patch.setattr(Applier, "run", fail)
        with pytest.raises(errors.PoisonedError, match="replayed: backend failure"):
            revstore.open(tmp_path / "data")
    revstore.open(tmp_path / "data").close()


def test_feed_is_limited_by_count_and_bytes() -> None:
    """The message count limit and the byte limit apply independently."""
    count_limited = WatchFeed(rpc_pb2.WatchCreateRequest())
    for _ in range(QUEUE_MAX):
        assert count_limited.writable()
        count_limited.send(1, b"")
    assert not count_limited.writable()
    size_limited = WatchFeed(rpc_pb2.WatchCreateRequest())
    size_limited.send(1, bytes(QUEUE_BYTES_MAX))
    assert not size_limited.writable()


def test_long_history_uses_bounded_memory(tmp_path: Path) -> None:
    """The entire history arrives in order through a bounded queue.

    Regression test: only the number of responses (up to 1 MB each) was limited, so
    watching a 2 GB store from its first revision used over 1 GB of memory.
    """
    value = bytes(100_000)
    count = 150
    with revstore.open(tmp_path / "store", backend="memory") as store:
        for number in range(count):
            store.put(b"%d" % number, value)
        with store.watch(start_revision=1) as watcher:
            feed: Any = watcher._feed
            for number in range(count):
                assert next(watcher).key == b"%d" % number
                assert feed._feed._bytes < QUEUE_BYTES_MAX + (2 << 20)
