"""An embedded store reports its size, and shrinks on request or by itself."""

import asyncio
import threading
from contextlib import ExitStack, suppress
from random import Random

import pytest

import revstore
from revstore.errors import StorageError
from tests.support.faults.volumes import leave_free, small_volume
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

MB = 1 << 20
BACKENDS = ["lmdb", "rocksdb"]


def fill(store, megabytes, prefix="big/"):
    for number in range(10 * megabytes):
        store.put(f"{prefix}{number}", Random(number).randbytes(MB // 10))


def files_bytes(directory):
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_size if path.is_file() else 0
    return total


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("shared", [False, True])
def test_size_and_shrink(tmp_path, backend, shared):
    """The sizes are those of the files, also in a process that is only attached."""
    options = {"backend": backend, "shared": shared, "shrink_after_s": 0}
    with ExitStack() as stack:
        store = stack.enter_context(revstore.open(tmp_path, **options))
        if shared:
            store = stack.enter_context(revstore.open(tmp_path, **options))
            assert not store.is_owner
        store.put("kept", "value")
        fill(store, 8)
        full = store.size()
        assert 8 * MB <= full.in_use_bytes <= full.file_bytes
        store.delete(prefix="big/")
        store.put("kept", "again")
        assert store.shrink().in_use_bytes >= 8 * MB  # The history stays.
        store.compact()
        small = store.shrink()
        assert small.in_use_bytes <= small.file_bytes < MB
        # RocksDB deletes its old tables in the background.
        directory = tmp_path / "member" / backend
        wait_for(lambda: files_bytes(directory) < MB, "the deletion of the old files")
        assert store.get("kept").value == b"again"


def test_asyncio(tmp_path):
    """The asyncio store has the same calls."""

    async def run():
        async with revstore.aio.open(tmp_path) as store:
            await store.put("key", bytes(MB))
            return await store.size(), await store.shrink()

    before, after = asyncio.run(run())
    assert MB <= after.file_bytes <= before.file_bytes


def test_no_room_for_the_copy(tmp_path):
    """The error says how much room the copy needs, and the store goes on."""
    with (
        small_volume(tmp_path / "disk", "tmpfs", 120) as disk,
        revstore.open(disk / "data") as store,
    ):
        fill(store, 10)
        store.sync()
        leave_free(disk / "neighbor", 5 * MB)
        with pytest.raises(StorageError, match=r"needs \d+ MiB for a copy"):
            store.shrink()
        (disk / "neighbor").unlink()
        assert store.shrink().in_use_bytes >= 10 * MB


@pytest.mark.parametrize("backend", BACKENDS)
def test_shrinks_by_itself_under_readers(tmp_path, backend):
    """Other threads read right values while the files are replaced."""
    is_done, wrong = threading.Event(), []

    def read():
        while not is_done.is_set():
            found = store.get("kept").value, len(list(store.range(prefix="small/")))
            if found != (b"value", 10):
                wrong.append(found)

    with revstore.open(tmp_path, backend=backend, shrink_after_s=0.2) as store:
        fill(store, 1, "small/")
        fill(store, 12)
        store.sync()
        store.delete(prefix="big/")
        store.put("kept", "value")
        reader = threading.Thread(target=read)
        reader.start()
        try:
            store.compact()
            # Up to 4 MiB may stay free beside the megabyte of data.
            wait_for(lambda: store.size().file_bytes < 6 * MB, "smaller files")
        finally:
            is_done.set()
            reader.join()
    assert not wrong
