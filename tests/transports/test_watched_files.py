"""A handshake sees the TLS files as they were when it began, or newer."""

import asyncio
import threading
from concurrent.futures import Future, wait
from contextlib import contextmanager

from revstore.common.detached import run_detached
from revstore_net import watched_files
from revstore_net.sources import Source
from tests.support.process import READY_S


async def test_a_check_in_progress_does_not_hide_a_change(tmp_path, monkeypatch):
    """Otherwise a revoked client is admitted if it connects during the periodic check."""
    monkeypatch.setattr(watched_files, "CHECK_TIMEOUT_S", READY_S)
    path = tmp_path / "crl"
    path.write_bytes(b"old")
    source = Source(None, "list", {"list": str(path)}, lambda contents, _: contents[0])
    files = watched_files.WatchedFiles([source], lambda: source.value)
    has_read, may_finish = threading.Event(), threading.Event()

    def reload_and_pause():
        Source.reload(source)
        has_read.set()
        may_finish.wait(READY_S)

    monkeypatch.setattr(source, "reload", reload_and_pause)
    earlier = asyncio.create_task(files.refresh())
    assert await asyncio.to_thread(has_read.wait, READY_S)
    path.write_bytes(b"new")
    asyncio.get_running_loop().call_soon(may_finish.set)
    await files.refresh()
    assert files.value == b"new"
    await earlier


def test_a_check_that_another_thread_is_starting_hides_no_change(tmp_path, monkeypatch):
    """A check can read its files before the thread that starts it has recorded it."""
    monkeypatch.setattr(watched_files, "CHECK_TIMEOUT_S", READY_S)
    path = tmp_path / "crl"
    path.write_bytes(b"old")
    source = Source(None, "list", {"list": str(path)}, lambda contents, _: contents[0])
    files = watched_files.WatchedFiles([source], lambda: source.value)
    has_read, has_arrived = threading.Event(), threading.Event()
    first_check, lock = Future(), threading.Lock()

    @contextmanager
    def announce_and_lock():
        if has_read.is_set():
            has_arrived.set()
        with lock:
            yield

    def start(work, name):
        if has_read.is_set():
            return run_detached(work, name)
        work()
        has_read.set()
        has_arrived.wait(READY_S)
        return first_check

    def finish_when_awaited(checks, timeout_s):
        if threading.current_thread() is not earlier and not first_check.done():
            first_check.set_result(None)
        wait(checks, timeout_s)

    monkeypatch.setattr(
        watched_files.WatchedFiles,
        "_starting",
        property(lambda _: announce_and_lock()),
        raising=False,
    )
    monkeypatch.setattr(watched_files, "run_detached", start)
    monkeypatch.setattr(watched_files, "wait", finish_when_awaited)
    earlier = threading.Thread(target=files.refresh_blocking)
    earlier.start()
    assert has_read.wait(READY_S)
    path.write_bytes(b"new")
    files.refresh_blocking()
    earlier.join()
    assert files.value == b"new"
