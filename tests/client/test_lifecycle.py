"""Tests of interrupted calls, forks, dropped clients and closing at any time."""

from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from types import FrameType
from typing import Any

import pytest

import revstore.client
from revstore.client import AsyncClient, Client
from revstore.errors import Unavailable, UsageError
from tests.client.fakes import FakeCluster, put_response
from tests.support.server import ServerProcess, start_server

pytestmark = pytest.mark.slow

LINES_MAX = 500
LOOP_LINES_MAX = 5000
URLS = "http://127.0.0.1:0,tcp://127.0.0.1:0"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    """Start a member that supports both transports."""
    data = tmp_path_factory.mktemp("life") / "data"
    with start_server("memory", data, listen_client_urls=URLS) as running:
        yield running


@pytest.fixture
def url(server: ServerProcess) -> str:
    """Return the server's URL for gRPC."""
    return str(server.ready["addresses"][0])


def client_threads() -> int:
    """Return the number of client threads."""
    return sum(thread.name == "revstore-client" for thread in threading.enumerate())


def act_at_line(
    number: int,
    act: Callable[[], object],
    call: Callable[[], object],
    part: str = "/revstore/",
) -> bool:
    """Make a call and run ``act`` at its ``number``-th line in our code.

    ``act`` runs between two lines in the caller's thread, as a signal handler does.
    Returns False if the call had fewer lines.
    """
    lines = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal lines
        # Python ignores exceptions in destructors.
        code = frame.f_code
        if part not in code.co_filename or code.co_name == "__del__":
            return None
        if event == "line":
            lines += 1
            if lines == number:
                sys.settrace(None)
                act()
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
    """Raise the exception of Ctrl-C."""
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
@pytest.mark.parametrize("act", ["interrupted", "handler"])
def test_calls_can_be_interrupted_at_every_line(url: str, name: str, act: str) -> None:
    """After an interrupt at any line the client still works, and a signal handler can
    use it."""
    with revstore.client.connect_sync(url) as client:
        client.put("k", "1")
        acts = {"interrupted": interrupt, "handler": lambda: client.put("h", "1")}
        for number in range(1, LINES_MAX):
            if not act_at_line(number, acts[act], lambda: CALLS[name](client)):
                break
            assert client.get("k") is not None
        assert 3 < number < LINES_MAX


@pytest.mark.parametrize("scheme", ["http", "tcp"])
def test_an_event_loop_can_be_interrupted_at_every_line(
    server: ServerProcess, scheme: str
) -> None:
    """After an interrupt at any line of the connection's code, the client works in the
    same loop."""
    url = next(url for url in server.ready["addresses"] if url.startswith(scheme))
    loop = asyncio.new_event_loop()
    client = loop.run_until_complete(revstore.client.connect(url, timeout_s=None))
    loop.run_until_complete(client.put("k", "0"))
    for number in range(1, LOOP_LINES_MAX, 3):
        task = loop.create_task(client.put("k", "1"))
        run_task = partial(loop.run_until_complete, task)
        reached = act_at_line(number, interrupt, run_task, "/revstore")
        task.cancel()
        loop.run_until_complete(asyncio.gather(task, return_exceptions=True))
        assert loop.run_until_complete(client.get("k")) is not None
        if not reached:
            break
    assert 100 < number < LOOP_LINES_MAX
    loop.run_until_complete(client.close())
    loop.close()


@pytest.mark.filterwarnings("ignore:unclosed client:ResourceWarning")
def test_opening_and_closing_interrupted_at_every_line(url: str) -> None:
    """An interrupted ``connect`` leaves no thread, and ``close`` can be repeated."""
    before = client_threads()
    clients: list[Client] = []

    def connect() -> None:
        clients.append(revstore.client.connect_sync(url))

    for number in range(1, LINES_MAX):
        reached = act_at_line(number, interrupt, connect)
        for client in clients:
            act_at_line(number, interrupt, client.close)
            client.close()
        clients.clear()
        if not reached:
            break
    assert 10 < number < LINES_MAX
    gc.collect()
    ended = [each for each in threading.enumerate() if each.name == "revstore-client"]
    for thread in ended[before:]:
        thread.join(30.0)
    assert client_threads() == before


def test_a_signal_handler_can_close_a_closing_client(url: str) -> None:
    """A signal handler can close the client while the program is closing it."""
    for number in range(1, LINES_MAX):
        client = revstore.client.connect_sync(url)
        if not act_at_line(number, client.close, client.close):
            break
    assert 5 < number < LINES_MAX


def test_clients_cannot_be_used_after_a_fork(url: str) -> None:
    """In the child every call fails immediately, even without a timeout; the parent is
    not affected."""
    command = [sys.executable, "-m", "tests.client.fork_program", url]
    result = subprocess.run(
        command, capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 0, result.stderr
    lines = dict(line.split(": ", 1) for line in result.stdout.splitlines())
    returned = {"close", "asyncio close", "new client"}
    assert {name for name, text in lines.items() if text == "returned"} == returned
    assert lines.pop("parent") == "works"
    for name in lines.keys() - returned:
        assert "before a fork" in lines[name], name


def test_a_dropped_client_is_closed(url: str) -> None:
    """Its thread ends, and a warning names the line that opened it."""
    before = set(threading.enumerate())
    line = sys._getframe().f_lineno + 1
    client = revstore.client.connect_sync(url)
    held = [client, client.watch("k"), client.lease(60, keep=True)]
    del client
    (thread,) = set(threading.enumerate()) - before
    with pytest.warns(ResourceWarning, match=rf"test_lifecycle\.py:{line};"):
        held.clear()
    thread.join(30.0)
    assert not thread.is_alive()


@pytest.mark.usefixtures("virtual_time")
async def test_a_dropped_asyncio_client_is_closed() -> None:
    """Its channels are closed and its tasks end, although a watch is open."""
    cluster = FakeCluster(1)
    client = await cluster.client()
    held = [client, client.watch("k")]
    del client
    tasks = asyncio.all_tasks()
    assert len(tasks) > 2
    with pytest.warns(ResourceWarning, match="unclosed client"):
        held.clear()
    current = asyncio.current_task()
    await asyncio.gather(*(tasks - {current}), return_exceptions=True)


def test_a_client_belongs_to_one_event_loop(url: str) -> None:
    """Calls on another loop are rejected, but closing works there, even after the first
    loop has ended."""

    async def opened() -> AsyncClient:
        return await revstore.client.connect(url, timeout_s=None)

    loop = asyncio.new_event_loop()
    client = loop.run_until_complete(opened())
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


@pytest.mark.usefixtures("virtual_time")
async def test_calls_and_close_can_be_cancelled_at_every_step() -> None:
    """The client is usable after a cancelled call, and can be closed after a cancelled
    ``close``."""

    async def cancelled(work: Any, steps: int) -> bool:
        task = asyncio.ensure_future(work)
        for _ in range(steps):
            await asyncio.sleep(0)
        done: bool = task.done()
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        return done

    cluster = FakeCluster(1)
    cluster.respond("Put", lambda *_: put_response())
    client = await cluster.client()
    steps = 0
    while not await cancelled(client.put("k", "1"), steps):
        steps += 1
        await client.put("k", "2")
    await client.close()
    for steps in range(10):
        client = await cluster.client()
        await cancelled(client.close(), steps)
        await client.close()
        assert len(asyncio.all_tasks()) == 1, steps
