"""Runs a console in a thread or a process, and holds back its writes."""

from __future__ import annotations

import asyncio
import re
import threading
from contextlib import AsyncExitStack, contextmanager

from revstore_commands.console.server import open_console
from revstore_commands.ctl.changes.writing import Writer
from revstore_commands.ctl.commands import Flags
from tests.support.process import READY_S, REVSTORE, LoggingProcess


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


@contextmanager
def console_process(endpoints, log, *flags):
    """Yield the address of ``revstore ui --allow-writes``, which must log no error."""
    command = [REVSTORE, "ui", "--port=0", "--allow-writes", f"--endpoints={endpoints}"]
    command += ["--command-timeout=60s", "--dial-timeout=60s", *flags]
    with LoggingProcess(command, log, None) as process:
        process.spawn()
        yield process.wait_for_log(lambda text: re.search(r"(http://\S+)\n", text))[1]
        assert process.stop() == 0
        assert "Traceback" not in process.log_text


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
