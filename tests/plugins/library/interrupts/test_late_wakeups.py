"""A call has the same result even if its wait times out just as the thread exits.

A waiting caller wakes at intervals to check on the thread that serves it. On a busy
machine, that thread can do any amount of work between the timeout and the check.
"""

import asyncio
import threading
from contextlib import closing

import pytest

import revstore
from revstore.errors import ClosedError, LeaseNotFoundError
from revstore_library.client import loopthread
from revstore_library.embedded import promises, store_thread


@pytest.fixture
def time_out(monkeypatch):
    """Make the next timed wait time out, and run a function before it returns."""
    actions = []
    caller = threading.current_thread()

    class Lock:
        def __init__(self):
            self.lock = threading.Lock()
            self.lock.acquire()
            self.release, self.locked = self.lock.release, self.lock.locked

        def acquire(self, blocking=True, timeout=-1):
            if actions and timeout > 0 and threading.current_thread() is caller:
                actions.pop(0)()
                return False
            return self.lock.acquire(blocking, timeout)

    for module in promises, loopthread:
        monkeypatch.setattr(module, "make_waiter", Lock)
    yield actions.append
    assert not actions


@pytest.fixture
def store(tmp_path):
    with revstore.open(tmp_path, backend="memory") as store:
        yield store


@pytest.fixture
def stop(store):
    """Close the store, and wait until its thread is gone."""
    thread = store.run(lambda _: threading.current_thread())
    return lambda: (store._shell.close_soon(), thread.join())


def test_write_is_acknowledged(store, stop, time_out, tmp_path):
    """A stored write is not reported as failed."""
    time_out(stop)
    assert store.put("a", "1").revision == 2
    with revstore.open(tmp_path) as reopened:
        assert reopened.get("a").value == b"1"


def test_error_is_the_calls_own(store, stop, time_out):
    """A refused write keeps its reason."""
    time_out(stop)
    with pytest.raises(LeaseNotFoundError):
        store.put("a", "1", lease=7)


@pytest.mark.parametrize("failed", [False, True])
@pytest.mark.parametrize("answered", [False, True])
def test_close_succeeds(store, stop, time_out, tmp_path, monkeypatch, failed, answered):
    """Closing succeeds even if the thread that took the request never answers it."""
    if failed:
        store.run(lambda replica: replica.fail(OSError("disk failure")))
    with monkeypatch.context() as patch:
        if not answered:
            stop()
            patch.setattr(store._shell, "_reject_jobs", lambda: None)
        time_out(stop)
        store.close()
    store.close()
    revstore.open(tmp_path).close()


def test_unanswered_call_is_rejected(store, stop, time_out, monkeypatch):
    """A caller does not wait forever for a thread that has exited."""
    monkeypatch.setattr(store._shell, "post", lambda *_: None)
    time_out(stop)
    with pytest.raises(ClosedError):
        store.put("a", "1")


@pytest.mark.parametrize("exited", [False, True])
def test_close_reports_a_failed_final_write(store, stop, monkeypatch, exited):
    """The error is raised once, and only by ``close``, however late that is called."""
    close_member = store_thread.close_member

    def fail(member):
        close_member(member)
        raise OSError("disk failure")

    monkeypatch.setattr(store_thread, "close_member", fail)
    next_open = promises.ThreadPromise(store._shell)
    store._shell.when_closed(next_open)
    if exited:
        stop()
    with pytest.raises(OSError, match="disk failure"):
        store.close()
    store.close()
    assert next_open.wait() is None


def test_client_returns_the_result(time_out):
    """A finished call of the synchronous client is not reported as failed."""
    finished = threading.Event()

    async def call():
        finished.set()
        return "result"

    with closing(loopthread.LoopThread("client")) as thread:
        time_out(lambda: (finished.wait(), thread.close()))
        assert thread.run(call) == "result"


def test_client_rejects_a_call_that_never_started(time_out, monkeypatch):
    """A caller does not wait forever for a loop that has stopped."""
    monkeypatch.setattr(loopthread._Call, "start", lambda *_: None)
    with closing(loopthread.LoopThread("client")) as thread:
        time_out(thread.close)
        with pytest.raises(ClosedError):
            thread.run(asyncio.sleep, 0)
