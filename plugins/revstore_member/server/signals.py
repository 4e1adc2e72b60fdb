"""Turns SIGTERM and SIGINT into a shutdown that has a deadline; SIGQUIT prints stacks.

Python runs signal handlers on the main thread, which may be stuck in a file call. A
thread of its own therefore reads the signals from the interpreter's wakeup socket.

Exiting at the deadline is as safe as a crash: every acknowledged write is in the log.
"""

from __future__ import annotations

import faulthandler
import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from revstore.common import logs

LOG = logs.get(__name__)

SIGNALS = (signal.SIGTERM, signal.SIGINT)
STDERR = 2
BACKSTOP_S = 2.0
"""How long after the deadline the process exits even if it cannot run Python code."""
EXTRA_MAX_S = 86_400.0
"""The timers overflow on far longer times."""


@contextmanager
def handle_signals(
    stop: Callable[[], object], timeout_s: float
) -> Iterator[Callable[[float], None]]:
    """Call ``stop`` on another thread when a signal arrives inside the block.

    The process exits if the block is still running ``timeout_s`` later, or if a second
    signal arrives. Must be used on the main thread. Yields a function that sets how many
    seconds are allowed beyond ``timeout_s``.
    """
    allowed_s = timeout_s

    def extend_deadline(extra_s: float) -> None:
        nonlocal allowed_s
        allowed_s = timeout_s + min(extra_s, EXTRA_MAX_S)

    with ExitStack() as undo:
        reader, writer = map(undo.enter_context, socket.socketpair())
        writer.setblocking(False)
        thread = threading.Thread(
            target=_watch,
            args=(reader, stop, lambda: allowed_s),
            name="revstore-signals",
            daemon=True,
        )
        thread.start()
        undo.callback(thread.join)
        undo.callback(writer.shutdown, socket.SHUT_WR)
        undo.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(writer.fileno()))
        for signum in SIGNALS:
            previous = signal.signal(signum, lambda *_: None)
            undo.callback(signal.signal, signum, previous or signal.SIG_DFL)
            signal.siginterrupt(signum, False)
        yield extend_deadline


@contextmanager
def print_stacks_on_quit() -> Iterator[None]:
    """Let SIGQUIT print every thread's stack to stderr, and then end the process.

    The handler needs neither the loop nor the GIL. Must be used on the main thread.
    """
    # A shell starts a background job with the signal ignored.
    previous = signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    faulthandler.register(signal.SIGQUIT, STDERR, all_threads=True, chain=True)
    try:
        yield
    finally:
        faulthandler.unregister(signal.SIGQUIT)
        signal.signal(signal.SIGQUIT, previous or signal.SIG_DFL)


def _watch(
    reader: socket.socket, stop: Callable[[], object], allowed_s: Callable[[], float]
) -> None:
    if (signum := _next_signal(reader, None)) is None:
        return
    timeout_s = allowed_s()
    deadline = time.monotonic() + timeout_s
    # This timer needs no GIL, which RocksDB holds during some of its file calls.
    with ExitStack() as undo:
        with suppress(OSError):
            sink = undo.enter_context(open(os.devnull, "wb"))
            faulthandler.dump_traceback_later(
                timeout_s + BACKSTOP_S, file=sink, exit=True
            )
            undo.callback(faulthandler.cancel_dump_traceback_later)
        LOG.info("received signal; shutting down", signal=signum.name)
        stop()
        try:
            signum = _next_signal(reader, deadline)
        except TimeoutError:
            LOG.error(
                "the shutdown is stuck, exiting now; check the disk",
                timeout_s=timeout_s,
            )
            os._exit(1)
        if signum is not None:
            LOG.warn("second signal, exiting immediately", signal=signum.name)
            os._exit(128 + signum)


def _next_signal(
    reader: socket.socket, deadline: float | None
) -> signal.Signals | None:
    """Return the next signal, or None once the block has ended. Raises: TimeoutError."""
    while True:
        if deadline is not None:
            reader.settimeout(max(deadline - time.monotonic(), 0.001))
        if not (data := reader.recv(1)):
            return None
        if data[0] in SIGNALS:
            return signal.Signals(data[0])
