"""Tests for programs that leak a store, fork, exit, or stop in a signal handler.

Each program runs in its own process.
"""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
from pathlib import Path

import pytest

import revstore
import revstore.aio
from revstore.errors import LockedError, PoisonedError, Unavailable, UsageError


def run(program: str, directory: Path, *arguments: str) -> str:
    """Run a program, check that it succeeds, and return its output."""
    command = [sys.executable, "-W", "error::ResourceWarning", "-c", program]
    done = subprocess.run(
        [*command, str(directory), *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert not done.stderr, done.stderr
    return done.stdout


def test_a_dropped_store_is_closed(tmp_path: Path) -> None:
    """The directory can be reopened at once; a warning points to the ``open`` call."""
    store = revstore.open(tmp_path / "data")
    store.put("a", "1")
    with pytest.warns(ResourceWarning, match=r"unclosed store .*test_programs.py:\d+"):
        del store
    with revstore.open(tmp_path / "data") as again:
        assert again.get("a") is not None


def test_open_closes_store_in_unreachable_cycle(
    tmp_path: Path,
) -> None:
    """Such a cycle arises when an exception's traceback references the store."""
    gc.disable()
    try:
        cycle: list[object] = [revstore.open(tmp_path / "data")]
        cycle.append(cycle)
        del cycle
        with pytest.warns(ResourceWarning, match="unclosed store"):
            revstore.open(tmp_path / "data").close()
    finally:
        gc.enable()


def test_watchers_and_leases_keep_store_open(tmp_path: Path) -> None:
    """A watcher and a lease keep working without other references to the store."""
    store = revstore.open(tmp_path / "data", backend="memory")
    watcher, lease = store.watch(), store.lease(60)
    store.put("a", "1")
    left = store
    del store
    gc.collect()
    assert watcher.next_event(60) is not None
    assert lease.keep_alive() == 60
    left.close()


def test_locked_error_points_to_open_call(tmp_path: Path) -> None:
    """This happens when a notebook cell is run twice."""
    with (
        revstore.open(tmp_path / "data"),
        pytest.raises(LockedError, match=r"opened at .*test_programs.py"),
    ):
        revstore.open(tmp_path / "data")


AT_EXIT = """
import atexit, sys, revstore
store = revstore.open(sys.argv[1])
watcher = store.watch()
atexit.register(lambda: print(store.put("bye", "x").revision, store.sync()))
"""


def test_exit_handlers_can_write_and_open_stores_are_closed(tmp_path: Path) -> None:
    """Nothing has to be replayed at the next start."""
    assert run(AT_EXIT, tmp_path / "data") == "2 None\n"
    assert len(list((tmp_path / "data" / "member" / "wal").glob("*.wal"))) == 1
    with revstore.open(tmp_path / "data") as store:
        assert store.get("bye") is not None


HANDLER = """
import os, signal, sys, threading, revstore
store = revstore.open(sys.argv[1])
def handler(number, frame):
    if sys.argv[2] == "close":
        store.close()
    else:
        store.put("stopped", "yes")
        store.get("stopped")
        store.sync()
    sys.exit(0)
signal.signal(signal.SIGTERM, handler)
watcher = store.watch("number")
def kill():
    for _ in range(20):
        watcher.next_event()
    os.kill(os.getpid(), signal.SIGTERM)
threading.Thread(target=kill).start()
number = 0
while True:
    store.put("number", str(number))
    number += 1
"""


@pytest.mark.parametrize("how", ["close", "put"])
def test_a_signal_handler_can_use_the_store(tmp_path: Path, how: str) -> None:
    """This works even if the signal interrupts a store call on the same thread."""
    run(HANDLER, tmp_path / "data", how)
    with revstore.open(tmp_path / "data") as store:
        assert (store.get("stopped") is not None) == (how == "put")


FORK = """
import os, sys, threading, revstore
from revstore.errors import Unavailable
store = revstore.open(sys.argv[1], backend=sys.argv[2])
store.put("a", "1")
rows, watcher, lease = store.range(), store.watch(), store.lease(60)
calls = {
    "get": lambda: store.get("a"), "put": lambda: store.put("a", "2"),
    "range": store.range, "watch": store.watch, "next_event": watcher.next_event,
    "keep_alive": lease.keep_alive, "sync": store.sync, "revision": lambda: store.revision,
    "close": store.close,
}
stop = threading.Event()
def write():
    while not stop.is_set():
        store.put("b", "x")
writer = threading.Thread(target=write)
writer.start()
for _ in range(5):
    child = os.fork()
    if child == 0:
        for name, call in calls.items():
            try:
                call()
            except revstore.RevstoreError as error:
                assert "fork" in str(error), error
            else:
                os._exit(1)
        with store:
            pass
        del store, rows, watcher, lease, calls
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
worker = os.fork()
if worker == 0:
    sys.stdin.read()
    os._exit(0)
stop.set()
writer.join()
store.put("c", "1")
store.close()
with revstore.open(sys.argv[1]) as store:
    print(store.get("c").value.decode())
os.kill(worker, 9)
os.waitpid(worker, 0)
"""


@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_every_call_fails_in_a_forked_child(tmp_path: Path, backend: str) -> None:
    """Calls fail fast with a clear error; the parent still works and owns the lock."""
    command = [sys.executable, "-W", "ignore", "-c", FORK, str(tmp_path / "data")]
    done = subprocess.run(
        [*command, backend],
        stdin=subprocess.PIPE,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


def test_close_wakes_all_waiters(tmp_path: Path) -> None:
    """A watcher gets a cancellation with the revision to resume from."""
    store = revstore.open(tmp_path / "data", backend="memory")
    watcher = store.watch()
    store.put("a", "1")
    assert watcher.next_event(60) is not None
    ends: list[revstore.WatchCanceled] = []

    def follow() -> None:
        try:
            watcher.next_event()
        except revstore.WatchCanceled as error:
            ends.append(error)

    reader = threading.Thread(target=follow)
    reader.start()
    store.close()
    reader.join()
    assert [end.next_revision for end in ends] == [3]
    with revstore.open(tmp_path / "data") as again:
        again.put("a", "2")
        event = again.watch(start_revision=3).next_event(60)
        assert event is not None
        assert event.revision == 3


def test_failure_propagates_to_all_calls(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Errors include the cause, which is also logged; reopening recovers the store."""
    store = revstore.open(tmp_path / "data", backend="memory")
    watcher, lease = store.watch(), store.lease(60)
    store.run(lambda replica: replica.fail(OSError("the disk is gone")))
    for call in (
        lambda: store.put("a", "1"),
        lambda: store.get("a"),
        lambda: list(store.range()),
        store.sync,
        lease.keep_alive,
        lambda: store.revision,
    ):
        with pytest.raises(PoisonedError, match="the disk is gone") as raised:
            call()
        assert isinstance(raised.value.__cause__, OSError)
    with pytest.raises(revstore.WatchCanceled, match="the disk is gone"):
        watcher.next_event()
    assert "the disk is gone" in caplog.text
    store.close()
    revstore.open(tmp_path / "data").close()


def test_a_store_outlives_event_loops(tmp_path: Path) -> None:
    """A second loop can use it, and a third can close it after a cancelled close."""

    async def opened() -> revstore.aio.AsyncStore:
        store = await revstore.aio.open(tmp_path / "data", backend="memory")
        await store.put("a", "1")
        return store

    async def cancelled_close(store: revstore.aio.AsyncStore) -> None:
        assert await store.get("a") is not None
        closing = asyncio.create_task(store.close())
        await asyncio.sleep(0)
        closing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await closing

    store = asyncio.run(opened())
    asyncio.run(cancelled_close(store))
    asyncio.run(store.close())
    with pytest.raises(Unavailable, match="the store is closed"):
        asyncio.run(store.put("a", "2"))
    revstore.open(tmp_path / "data").close()


def test_the_store_cannot_wait_for_itself(tmp_path: Path) -> None:
    """A destructor that runs on its thread gets an error, not a deadlock."""
    with revstore.open(tmp_path / "data", backend="memory") as store:
        with pytest.raises(UsageError, match="its own thread"):
            store.run(lambda _: store.put("a", "1"))
        assert store.put("a", "1").revision == 2


def test_dropped_range_unpins_revision(tmp_path: Path) -> None:
    """Compaction does not wait for an abandoned iterator."""
    with revstore.open(tmp_path / "data", backend="memory") as store:
        for start in range(0, 3000, 100):
            store.put_many([(f"{start + n:05}", "x") for n in range(100)])
        rows = store.range()
        next(rows)
        assert store.run(lambda replica: len(replica.store._compactor._pins)) == 1
        del rows
        gc.collect()
        assert store.run(lambda replica: len(replica.store._compactor._pins)) == 0
