"""Tests for the embedded store's public API."""

from __future__ import annotations

import gc
import subprocess
import sys
import tempfile
import weakref
from collections.abc import Iterator
from pathlib import Path

import pytest

import revstore
from revstore import aio as revstore_aio
from revstore.errors import (
    ConfigError,
    FormatError,
    LockedError,
    PluginError,
    PoisonedError,
    StorageError,
    UsageError,
)
from revstore.replica.applier import Applier
from revstore.types import Entry
from revstore_wal.log import SegmentWal

BACKENDS = ("memory", "lmdb", "rocksdb")


@pytest.fixture(params=BACKENDS)
def backend(request: pytest.FixtureRequest) -> str:
    """Each backend in turn."""
    return str(request.param)


@pytest.fixture
def store(tmp_path: Path, backend: str) -> Iterator[revstore.EmbeddedStore]:
    """An open store."""
    with revstore.open(tmp_path / "data", backend=backend) as opened:
        yield opened


def test_state_survives_reopening(tmp_path: Path, backend: str) -> None:
    """Reopening preserves the backend, revision, data and hash."""
    with revstore.open(tmp_path / "d", backend=backend) as store:
        for number in range(100):
            store.put(f"k{number}", "v" * number)
        store.delete(prefix="k5")
        wanted = store.hash_kv()
        revision = store.revision
    with revstore.open(tmp_path / "d") as store:
        assert store.revision == revision
        assert store.hash_kv() == wanted


def test_single_member_can_switch_consensus(tmp_path: Path) -> None:
    """A single member can switch between raft and solo at every start."""
    for turn, consensus in enumerate(("raft", "solo", "raft", "raft", "solo")):
        with revstore.open(tmp_path / "d", consensus=consensus) as store:
            assert store.revision == 1 + 10 * turn
            for number in range(10):
                store.put(f"k{number}", consensus)
            assert store.count() == 10


def test_rejects_second_open(tmp_path: Path) -> None:
    """Opening a directory twice fails with an actionable message."""
    with (
        revstore.open(tmp_path / "d"),
        pytest.raises(LockedError, match=r"in this process .*opened at .*test_store"),
    ):
        revstore.open(tmp_path / "d")
    revstore.open(tmp_path / "d").close()


def test_rejects_invalid_arguments(tmp_path: Path) -> None:
    """Unknown settings, backends and types are rejected with a clear message."""
    with pytest.raises(UsageError, match="unknown setting colour"):
        revstore.open(tmp_path / "a", colour="red")
    with pytest.raises(PluginError, match="lmbd"):
        revstore.open(tmp_path / "b", backend="lmbd")
    with pytest.raises(ConfigError, match="no_such"):
        revstore.open(tmp_path / "c", backend="lmdb", backend_options={"no_such": 1})
    with revstore.open(tmp_path / "d") as store:
        with pytest.raises(UsageError, match="bytes or str"):
            store.put(1, "x")  # type: ignore[arg-type]
        with pytest.raises(UsageError, match="must not be empty"):
            store.get("")


def test_rejected_memory_store_leaves_no_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is created until the settings have been validated."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(UsageError, match="unknown setting"):
        revstore.open(":memory:", colour="blue")
    assert list(tmp_path.iterdir()) == []


def test_rejects_newer_format(tmp_path: Path) -> None:
    """A directory written by a newer version is left untouched."""
    revstore.open(tmp_path / "d").close()
    manifest = tmp_path / "d" / "revstore.json"
    manifest.write_text(manifest.read_text().replace('"format": 1', '"format": 99'))
    with pytest.raises(FormatError, match="upgrade revstore"):
        revstore.open(tmp_path / "d")


def test_rejects_etcd_directory(tmp_path: Path) -> None:
    """An etcd data directory is not mistaken for an empty one."""
    (tmp_path / "d" / "member" / "snap").mkdir(parents=True)
    with pytest.raises(ConfigError, match="not created by revstore"):
        revstore.open(tmp_path / "d")


_FORK = """
import os, sys, revstore
from revstore.errors import Unavailable
store = revstore.open(sys.argv[1])
child = os.fork()
if child == 0:
    try:
        store.put("a", "1")
    except Unavailable as error:
        print(error, flush=True)
    os._exit(0)
os.waitpid(child, 0)
store.close()
"""


def test_forked_child_cannot_use_store(tmp_path: Path) -> None:
    """A fork shares files but not locks, so the child's calls are rejected."""
    # Use a separate process: other libraries' threads (grpcio) may hold locks in this
    # one, which would deadlock a forked child.
    command = [sys.executable, "-W", "ignore", "-c", _FORK, str(tmp_path / "d")]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=60, check=True
    )
    assert "fork" in done.stdout


def test_the_directory_is_private(tmp_path: Path) -> None:
    """Only the owner can access a data directory."""
    revstore.open(tmp_path / "d").close()
    assert (tmp_path / "d").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "d" / "member").stat().st_mode & 0o777 == 0o700


async def test_async_store_releases_closed_watchers(
    tmp_path: Path,
) -> None:
    """Regression test: closed watchers stayed in memory until the store was closed."""
    async with await revstore_aio.open(tmp_path / "d", backend="memory") as store:
        async with store.watch("a") as watcher:
            gone = weakref.ref(watcher)
        del watcher
        gc.collect()
        assert gone() is None
        kept = store.watch("a")
    with pytest.raises(revstore.WatchCanceled, match="the store is closed"):
        await kept.next_event()


def test_unreadable_entry_does_not_prevent_startup(tmp_path: Path) -> None:
    """The entry is skipped, and the entries around it are applied."""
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
        raise StorageError("the engine is gone")

    with monkeypatch.context() as patch:
        patch.setattr(Applier, "run", fail)
        with pytest.raises(PoisonedError, match="replayed: the engine is gone"):
            revstore.open(tmp_path / "data")
    revstore.open(tmp_path / "data").close()
