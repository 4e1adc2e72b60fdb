"""Tests for programs that leak a store, fork, exit, or receive signals."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

import revstore
import revstore.aio
from revstore.common.fork import guard_forks
from revstore.errors import PoisonedError, Unavailable, UsageError
from tests.support.programs import run_python


def run(program: str, directory: Path, *arguments: str) -> str:
    command = ["-W", "error::ResourceWarning", "-c", program, directory, *arguments]
    return run_python(*map(str, command), check_stderr=True)


def test_dropped_store_is_closed(tmp_path: Path) -> None:
    """The directory can be reopened at once; a warning points to the ``open`` call."""
    store = revstore.open(tmp_path / "data")
    store.put("a", "1")
    with pytest.warns(ResourceWarning, match=r"unclosed store .*test_programs.py:\d+"):
        del store
    with revstore.open(tmp_path / "data") as reopened:
        assert reopened.get("a") is not None


def test_open_closes_store_in_unreachable_cycle(tmp_path: Path) -> None:
    """``open`` closes a store kept alive only by a cycle, such as a traceback."""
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
    del store
    gc.collect()
    assert watcher.next_event(60) is not None
    assert lease.keep_alive() == 60
    watcher._connection.close()


DROPPED_LAST = """
import os, sys, revstore
os.store = revstore.open(sys.argv[1])
os.kept_modules = dict(sys.modules)
if child := os.fork():
    os.waitpid(child, 0)
"""


@pytest.mark.slow
def test_child_drops_store_after_modules_are_cleared(tmp_path: Path) -> None:
    """At exit, Python sets the globals of surviving modules to None, newest first."""
    quiet = "import warnings; warnings.simplefilter('ignore', DeprecationWarning)"
    assert run(quiet + DROPPED_LAST, tmp_path / "data") == ""


AT_EXIT = """
import atexit, sys, revstore
store = revstore.open(sys.argv[1])
watcher = store.watch()
atexit.register(lambda: print(store.put("bye", "x").revision, store.sync()))
"""


@pytest.mark.slow
def test_exit_handlers_can_write_and_open_stores_are_closed(tmp_path: Path) -> None:
    """Stores are closed after the exit handlers run, so no log replay is needed."""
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


@pytest.mark.slow
@pytest.mark.parametrize("action", ["close", "put"])
def test_signal_handler_can_use_the_store(tmp_path: Path, action: str) -> None:
    """A handler can use the store even if it interrupts a call on the same thread."""
    run(HANDLER, tmp_path / "data", action)
    with revstore.open(tmp_path / "data") as store:
        assert (store.get("stopped") is not None) == (action == "put")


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
                assert name == "next_event" or isinstance(error, Unavailable), error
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


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_every_call_fails_in_a_forked_child(tmp_path: Path, backend: str) -> None:
    """Calls fail fast with a clear error; the parent still works and owns the lock."""
    arguments = ["-W", "ignore", "-c", FORK, str(tmp_path / "data"), backend]
    assert run_python(*arguments, stdin=subprocess.PIPE) == "1\n"


def test_close_wakes_all_waiters(tmp_path: Path) -> None:
    """A watcher gets a cancellation with the revision to resume from."""
    store = revstore.open(tmp_path / "data", backend="memory")
    watcher = store.watch()
    store.put("a", "1")
    assert watcher.next_event(60) is not None
    with ThreadPoolExecutor() as pool:
        reader = pool.submit(watcher.next_event)
        store.close()
    with pytest.raises(revstore.WatchCanceled) as caught:
        reader.result()
    assert caught.value.next_revision == 3
    with revstore.open(tmp_path / "data") as reopened:
        reopened.put("a", "2")
        assert next(reopened.watch(start_revision=3)).revision == 3


def test_failure_propagates_to_all_calls(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Errors include the cause, which is also logged; reopening recovers the store."""
    store = revstore.open(tmp_path / "data", backend="memory")
    watcher, lease = store.watch(), store.lease(60)
    store.run(lambda replica: replica.fail(OSError("disk failure")))
    for call in (
        lambda: store.put("a", "1"),
        lambda: store.get("a"),
        lambda: list(store.range()),
        store.sync,
        lease.keep_alive,
        lambda: store.revision,
    ):
        with pytest.raises(PoisonedError, match="disk failure") as raised:
            call()
        assert isinstance(raised.value.__cause__, OSError)
    with pytest.raises(revstore.WatchCanceled, match="disk failure"):
        watcher.next_event()
    assert "disk failure" in caplog.text
    store.close()
    revstore.open(tmp_path / "data").close()


def test_store_outlives_event_loops(tmp_path: Path) -> None:
    """Other loops can use the store, and can retry a cancelled ``close``."""

    async def open_store() -> revstore.aio.AsyncStore:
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

    store = asyncio.run(open_store())
    asyncio.run(cancelled_close(store))
    asyncio.run(store.close())
    with pytest.raises(Unavailable, match="the store is closed"):
        asyncio.run(store.put("a", "2"))
    revstore.open(tmp_path / "data").close()


def test_store_cannot_wait_for_itself(tmp_path: Path) -> None:
    """A destructor that runs on the store's thread gets an error, not a deadlock."""
    with revstore.open(tmp_path / "data", backend="memory") as store:
        with pytest.raises(UsageError, match="its own thread"):
            store.run(lambda _: store.put("a", "1"))
        assert store.put("a", "1").revision == 2


@pytest.mark.parametrize("thread", ["store", "flush"])
def test_close_on_own_thread(tmp_path: Path, thread: str) -> None:
    """Where other calls are refused, ``close`` works, but does not wait."""
    store = revstore.open(tmp_path / "data", backend="memory")

    def destructor() -> None:
        with pytest.raises(UsageError, match="its own thread"):
            store.put("a", "1")
        store.close()

    if thread == "store":
        store.run(lambda _: destructor())
    else:
        outcome = Future()
        store.run(lambda _: store._shell.run_in_thread(destructor, outcome.set_result))
        assert outcome.result() is None
    revstore.open(tmp_path / "data").close()


@pytest.mark.slow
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


@dataclass(eq=False)
class Guarded:
    fails: bool = False
    disabled: bool = False

    def after_fork_in_child(self) -> None:
        self.disabled = True
        if self.fails:
            raise RuntimeError("failed to disable")


def test_objects_are_disabled_only_in_child() -> None:
    """All objects are disabled even if one fails; the parent is unaffected."""
    guarded = [Guarded(fails=True), Guarded(), Guarded(fails=True), Guarded()]
    for instance in guarded:
        guard_forks(instance)
    child = os.fork()
    if child == 0:
        os._exit(sum(instance.disabled for instance in guarded))
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == len(guarded)
    assert not any(instance.disabled for instance in guarded)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("backend", ["lmdb", "rocksdb", "memory"])
def test_random_signals(tmp_path: Path, backend: str, long_run: bool) -> None:
    """Real signals at random times never break the store or lose a write."""
    interrupts = "3000" if long_run else "60"
    arguments = [str(tmp_path / "data"), backend, "1", interrupts]
    output = run_python("-m", "tests.plugins.library.interrupts.signals", *arguments)
    assert output.startswith(f"{interrupts} interrupts")
