"""Tests for clients that are interrupted, forked, dropped or closed mid-call."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import traceback
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

import pytest

import revstore.client
from revstore.client import Client
from revstore.errors import Unavailable, UsageError
from tests.plugins.library.client.fakes import FakeCluster
from tests.support.programs import run_python

pytestmark = pytest.mark.slow

LINES_MAX = 500
LOOP_LINES_MAX = 5000


@pytest.fixture
def url(urls: dict[str, str]) -> str:
    return urls["http"]


def client_threads() -> set[threading.Thread]:
    return {t for t in threading.enumerate() if t.name == "revstore-client"}


def inject_at_line(
    number: int,
    action: Callable[[], object],
    call: Callable[[], object],
    path: str = "/revstore",
) -> bool:
    """Run ``action`` at the nth line that ``call`` executes, like a signal handler.

    Only files under ``path`` are counted. Returns False if the call finishes first.
    """
    lines = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal lines
        # Python ignores exceptions in destructors.
        callers = (caller.f_code.co_name for caller, _ in traceback.walk_stack(frame))
        if path not in frame.f_code.co_filename or (
            event == "call" and "__del__" in callers
        ):
            return None
        if event == "line":
            lines += 1
            if lines == number:
                sys.settrace(None)
                action()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    except KeyboardInterrupt:
        pass
    finally:
        sys.settrace(before)
    return lines >= number


def interrupt() -> None:
    raise KeyboardInterrupt


CALLS: dict[str, Callable[[Client], object]] = {
    "put": lambda client: client.put("k", "1"),
    "get": lambda client: client.get("k"),
    "range": lambda client: list(client.range()),
    "watch": lambda client: client.watch("k").close(),
    "lease": lambda client: client.lease(60, keep=True).revoke(),
    "members": lambda client: client.cluster.members(),
}


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("action", ["interrupted", "handler"])
def test_calls_can_be_interrupted_at_every_line(
    url: str, name: str, action: str
) -> None:
    """The client survives interrupts, and a signal handler can use it mid-call."""
    with revstore.client.connect_sync(url) as client:
        client.delete(prefix="")
        client.put("k", "1")
        actions = {"interrupted": interrupt, "handler": lambda: client.put("h", "1")}
        for number in range(1, LINES_MAX):
            if not inject_at_line(number, actions[action], lambda: CALLS[name](client)):
                break
            assert client.get("k") is not None
        assert 3 < number < LINES_MAX - 1


@pytest.mark.sample("tcp")
@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_interrupted_event_loop(
    urls: dict[str, str], scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client still works after its loop is interrupted anywhere in our code."""
    # Most interrupts break the connection, so reconnect quickly.
    monkeypatch.setattr("revstore_library.client.balancer.PROBE_BACKOFF_MIN_S", 0.001)
    monkeypatch.setattr("revstore_library.client.retry.BACKOFF_MIN_S", 0.001)
    url = urls[scheme]
    loop = asyncio.new_event_loop()
    client = loop.run_until_complete(revstore.client.connect(url, timeout_s=None))
    loop.run_until_complete(client.put("k", "0"))
    for number in range(1, LOOP_LINES_MAX):
        task = loop.create_task(client.put("k", "1"))
        run_task = partial(loop.run_until_complete, task)
        reached = inject_at_line(number, interrupt, run_task, "/revstore")
        task.cancel()
        loop.run_until_complete(asyncio.gather(task, return_exceptions=True))
        assert loop.run_until_complete(client.get("k")) is not None
        if not reached:
            break
    assert 100 < number < LOOP_LINES_MAX - 1
    loop.run_until_complete(client.close())
    loop.close()


@pytest.mark.filterwarnings("ignore:unclosed client:ResourceWarning")
def test_interrupted_connect_and_close(url: str) -> None:
    """An interrupted ``connect`` leaks no thread, and ``close`` can be retried."""
    before = client_threads()
    clients: list[Client] = []

    def connect() -> None:
        clients.append(revstore.client.connect_sync(url))

    for number in range(1, LINES_MAX):
        reached = inject_at_line(number, interrupt, connect)
        for client in clients:
            inject_at_line(number, interrupt, client.close)
            client.close()
        clients.clear()
        if not reached:
            break
    assert 10 < number < LINES_MAX - 1
    gc.collect()
    for thread in client_threads() - before:
        thread.join(30.0)
    assert client_threads() == before


def test_reentrant_close(url: str) -> None:
    """A signal handler can close the client while the program is closing it."""
    for number in range(1, LINES_MAX):
        client = revstore.client.connect_sync(url)
        if not inject_at_line(number, client.close, client.close):
            break
    assert 5 < number < LINES_MAX - 1


def test_fork(url: str) -> None:
    """A child reconnects, and leaves its parent's leases and watches alone."""
    run_python("-m", "tests.plugins.library.client.fork_program", url)


FORK_IN_WAIT = """
import asyncio, os, sys, threading
from revstore_library.client.loopthread import LoopThread
from revstore.errors import Unavailable
def fork(frame, event, function):
    if event == "c_call" and function.__name__ == "acquire":
        sys.setprofile(None)
        if child := os.fork():
            assert os.waitpid(child, 0)[1] == 0
            os._exit(0)
thread = LoopThread("client")
thread.call_soon(threading.Event().wait)
sys.setprofile(fork)
try:
    thread.close() if sys.argv[1] == "close" else thread.run(asyncio.sleep, 0)
except Unavailable as error:
    assert "fork" in str(error)
print("returned", flush=True)
os._exit(0)
"""


@pytest.mark.parametrize("call", ["run", "close"])
def test_fork_during_a_wait(call: str) -> None:
    """A child that a signal handler forks stops waiting for the parent's thread."""
    assert run_python("-c", FORK_IN_WAIT, call) == "returned\n"


DESTRUCTOR = """
import sys, revstore.client
from revstore.errors import ClosedError
class Owner:
    def __del__(self):
        try:
            self.client.put("k", "1")
        except ClosedError:
            self.client.close()
            print("closed")
owner = Owner()
owner.client = revstore.client.connect_sync(sys.argv[1])
"""


def test_destructor_at_exit(url: str) -> None:
    """Nothing waits for the client's thread once the interpreter has stopped it."""
    assert run_python("-c", DESTRUCTOR, url) == "closed\n"


def test_dropped_client_is_closed(url: str) -> None:
    """The client's thread exits, and a warning shows where the client was opened."""
    before = set(threading.enumerate())
    line = sys._getframe().f_lineno + 1
    client = revstore.client.connect_sync(url)
    references = [client, client.watch("k"), client.lease(60, keep=True)]
    del client
    (thread,) = set(threading.enumerate()) - before
    with pytest.warns(ResourceWarning, match=rf"test_lifecycle\.py:{line};"):
        references.clear()
    thread.join(30.0)
    assert not thread.is_alive()


async def test_dropped_asyncio_client_is_closed(cluster: FakeCluster) -> None:
    """The client's tasks finish even though a watch is still open."""
    client = await cluster.connect()
    references = [client, client.watch("k")]
    del client
    tasks = asyncio.all_tasks()
    assert len(tasks) > 2
    with pytest.warns(ResourceWarning, match="unclosed client"):
        references.clear()
    current = asyncio.current_task()
    await asyncio.gather(*(tasks - {current}), return_exceptions=True)


def test_client_is_bound_to_one_loop(url: str) -> None:
    """Another loop can close the client at any time, but cannot make calls."""
    loop = asyncio.new_event_loop()
    client = loop.run_until_complete(revstore.client.connect(url, timeout_s=None))
    with pytest.raises(UsageError, match="another event loop"):
        asyncio.run(client.get("k"))
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    asyncio.run(client.close())
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    with pytest.raises(Unavailable, match="closed"):
        loop.run_until_complete(client.get("k"))
    loop.close()
    asyncio.run(client.close())


async def test_cancellation(cluster: FakeCluster) -> None:
    """Calls and ``close`` can be canceled at any step, and then retried."""

    async def finishes_within(work: Any, steps: int) -> bool:
        task = asyncio.ensure_future(work)
        for _ in range(steps):
            await asyncio.sleep(0)
        done: bool = task.done()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        return done

    client = await cluster.connect()
    steps = 0
    while not await finishes_within(client.put("k", "1"), steps):
        steps += 1
        await client.put("k", "2")
    await client.close()
    for steps in range(10):
        client = await cluster.connect()
        await finishes_within(client.close(), steps)
        await client.close()
        assert len(asyncio.all_tasks()) == 1, steps
