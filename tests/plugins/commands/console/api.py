"""Runs a console in a thread, and holds back its writes."""

from __future__ import annotations

import asyncio
import threading
from contextlib import AsyncExitStack, contextmanager

from revstore_console.server import open_console
from revstore_ctl.changes.writing import Writer
from revstore_ctl.commands import Flags
from tests.support.process import READY_S


@contextmanager
def console_thread(endpoints, *, allow_writes=False):
    """Yield the address of a console that runs in this process, so tests can patch it."""
    flags = Flags(endpoints, command_timeout=READY_S, dial_timeout=READY_S)
    stack, loop = AsyncExitStack(), asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()

    def run(coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    try:
        console = open_console(flags, port=0, allow_writes=allow_writes)
        yield run(stack.enter_async_context(console))
    finally:
        run(stack.aclose())
        run(loop.shutdown_default_executor())
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


class WriteGate:
    """Holds an action before its second transaction, until ``is_open`` is set."""

    def __init__(self, monkeypatch):
        self.is_open = False
        commit = Writer._commit

        async def held(writer, changes):
            while writer.written_count and not self.is_open:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await commit(writer, changes)

        monkeypatch.setattr(Writer, "_commit", held)
