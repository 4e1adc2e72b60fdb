"""A store whose disk is full: nothing hangs, and nothing acknowledged is lost."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

import revstore
from revstore.errors import DiskFullError, PoisonedError, RevstoreError, StorageError
from revstore_member.replica.space.reserve import Reserve
from revstore_member.replica.space.volumes import Volumes
from tests.support.faults.volumes import FILE_SYSTEMS, small_volume

pytestmark = pytest.mark.slow

ENGINES: dict[str, dict[str, Any]] = {
    "lmdb": {"map_bytes": 1 << 20},
    "rocksdb": {"write_buffer_bytes": 1 << 20},
    "memory": {},
}
LOG = {"segment_bytes": 1 << 20}
VALUE = bytes(range(256)) * 200
PUTS_MAX = 20_000


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """A 24 MiB file system, with 4 MiB of ballast that a test can delete."""
    with small_volume(tmp_path / "disk", "tmpfs", 24) as mount:
        (mount / "ballast").write_bytes(bytes(4 << 20))
        yield mount


def error_from(call: Callable[[], object]) -> RevstoreError | None:
    """Return the error that ``call`` raises, or None."""
    try:
        call()
    except RevstoreError as error:
        return error
    return None


@pytest.fixture
def unguarded(monkeypatch):
    """The disk fills between the guard's look and the write."""
    monkeypatch.setattr(Reserve, "measure", lambda *_: None)


@pytest.mark.usefixtures("unguarded")
@pytest.mark.parametrize("backend", ENGINES)
def test_full_disk(disk: Path, backend: str) -> None:
    """Errors name the cause, reads work or fail cleanly, and no data is lost."""

    def open_store() -> revstore.EmbeddedStore:
        engine = ENGINES[backend]
        return revstore.open(
            disk / "data", backend=backend, backend_options=engine, wal_options=LOG
        )

    store = open_store()
    values = (VALUE + b"%d" % number for number in range(PUTS_MAX))
    written: list[bytes] = []
    for value in values:
        error = error_from(partial(store.put, f"k{len(written) % 50}", value))
        if error is not None:
            break
        written.append(value)
    assert isinstance(error, StorageError)
    assert error.__cause__ is not None
    calls: list[Callable[[], object]] = [partial(store.get, "k1"), store.count]
    calls += [lambda: list(store.range()), store.close]
    for outcome in (error, *map(error_from, calls)):
        assert outcome is None or "No space left on device" in str(outcome)
    (disk / "ballast").unlink()
    with open_store() as store:
        # The last put failed, but may still have been applied.
        assert store.revision - len(written) in (1, 2)
        newest = store.get(f"k{(len(written) - 1) % 50}")
        assert newest is not None
        assert newest.value == written[-1]


def write_until_error(store, value=VALUE):
    """Return the error, and the revision of the last acknowledged write."""
    revision = 0
    for number in range(PUTS_MAX):
        try:
            revision = store.put(f"k{number % 20}", value).revision
        except RevstoreError as error:
            return error, revision
    pytest.fail("the disk has not filled")


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("reopens", [False, True])
def test_store_that_has_filled_its_disk_can_be_compacted(disk, shared, reopens):
    """The refused write changes nothing, and the space is used again."""
    options = {"shared": shared, "wal_options": LOG, "snapshot_bytes": 2 << 20}
    store = revstore.open(disk / "data", **options)
    for _ in range(3):
        error, revision = write_until_error(store)
        assert isinstance(error, DiskFullError)
        assert error.__cause__ is not None
        assert store.revision == revision > 0
        if reopens:
            store.close()
            store = revstore.open(disk / "data", **options)
        store.compact(physical=True)
    store.close()


@pytest.mark.parametrize("taken_mib", [0, 4, 8, 12])
@pytest.mark.parametrize("physical", [False, True])
def test_rocksdb_keeps_room_for_a_merge(disk, physical, taken_mib):
    """It frees compacted rows only by copying the others. A refusal starts that, too."""
    (disk / "filler").write_bytes(bytes(taken_mib << 20))
    options = {"backend": "rocksdb", "wal_options": LOG, "snapshot_bytes": 1 << 20}
    value = Random(0).randbytes(20_000)

    def flushed_bytes():
        store.sync()
        return store.run(lambda replica: replica.backend.stats().size_in_use_bytes)

    with revstore.open(disk / "data", **options) as store:
        while write_until_error(store, value)[1]:
            store.sync()
        full_bytes = flushed_bytes()
        store.compact(physical=physical)
        while store.run(lambda replica: replica.store.compaction_pending()):
            store.sync()
        if not physical:
            assert isinstance(write_until_error(store, value * 70)[0], DiskFullError)
        while store.run(lambda replica: replica.defragmentation.is_running):
            store.sync()
        assert flushed_bytes() < full_bytes / 2
        store.put("k0", value)


@pytest.mark.parametrize("shared", [False, True, "process"])
def test_open_without_a_free_byte_says_what_to_do(disk, shared):
    """Opening needs a little room, and following the advice is enough."""
    with revstore.open(disk / "data", shared=shared, wal_options=LOG) as store:
        store.put("kept", "")
    with suppress(OSError):
        (disk / "filler").write_bytes(bytes(24 << 20))
    with pytest.raises(StorageError, match="free up"):
        revstore.open(disk / "data", shared=shared, wal_options=LOG)
    (disk / "ballast").unlink()
    with revstore.open(disk / "data", shared=shared, wal_options=LOG) as store:
        store.compact(physical=True)
        assert store.get("kept") is not None


@pytest.mark.usefixtures("unguarded")
def test_shared_store_recovers(disk):
    """Its owner fails. The others keep their watches, and none has to reopen it."""
    options = {"shared": True, "wal_options": LOG}
    with (
        revstore.open(disk / "data", **options) as owner,
        revstore.open(disk / "data", **options) as other,
        other.watch("news") as watcher,
    ):
        owner.put("kept", "")
        with suppress(OSError):
            (disk / "filler").write_bytes(bytes(24 << 20))
        error, revision = write_until_error(owner)
        assert isinstance(error, PoisonedError)
        (disk / "filler").unlink()
        assert owner.put("news", "").revision > revision
        assert other.get("kept") is not None
        assert next(watcher).key == b"news"


def fill_with_new_keys(store, numbers):
    """Return how many keys fitted."""
    for written in range(0, len(numbers), 5):
        batch = numbers[written : written + 5]
        try:
            store.put_many({f"{number:05}": os.urandom(100_000) for number in batch})
        except DiskFullError:
            return written
    pytest.fail("the disk has not filled")


@pytest.mark.sample("btrfs-True", "btrfs-False")
@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_scattered_deletions_never_fill_the_disk(
    tmp_path, monkeypatch, file_system, is_old
):
    """On btrfs, an old store's file is copied on write, so its free pages are no room."""
    if is_old:
        monkeypatch.setattr("revstore_lmdb.backend.overwrite_in_place", lambda _: None)
    with (
        small_volume(tmp_path / "disk", file_system, 80) as disk,
        revstore.open(disk / "data", wal_options=LOG) as store,
    ):
        first = fill_with_new_keys(store, range(1000))
        assert first > 300
        for start in range(0, first, 100):
            numbers = range(start, start + 100, 2)
            store.txn([], [revstore.Delete(f"{number:05}") for number in numbers])
            store.compact(physical=True)
        second = fill_with_new_keys(store, range(1000, 2000))
        assert second > first / 4 or (is_old and file_system == "btrfs")
        store.delete("00001")
        store.compact(physical=True)


@pytest.mark.parametrize("file_system", FILE_SYSTEMS)
def test_free_space_is_what_a_file_could_take(tmp_path, file_system):
    """XFS counts a growing file's preallocation as used; btrfs counts new data late."""
    with small_volume(tmp_path / "disk", file_system, 100) as disk:
        (disk / "backend").mkdir()
        volumes = Volumes(disk / "backend", disk)
        with (disk / "backend" / "data").open("wb", buffering=0) as file:
            for _ in range(36):
                file.write(bytes(1 << 20))
                os.fsync(file.fileno())
            usage = volumes.measure()
        free_bytes = usage.backend_free_bytes + usage.preallocated_bytes
        assert free_bytes / 2**20 == pytest.approx(100 - 36, abs=2)
