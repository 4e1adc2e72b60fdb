"""A handshake sees the TLS files as they were when it began, or newer."""

import asyncio
import threading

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
