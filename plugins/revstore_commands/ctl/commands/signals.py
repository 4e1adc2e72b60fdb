"""How long commands react to signals."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from threading import current_thread, main_thread
from types import FrameType


def ending_signals() -> list[int]:
    """Return SIGTERM, and SIGHUP unless the system lacks it or nohup ignores it."""
    hangup = getattr(signal, "SIGHUP", None)
    is_heard = hangup is not None and signal.getsignal(hangup) != signal.SIG_IGN
    return [signal.SIGTERM, *([hangup] if hangup and is_heard else [])]


def cancel_on_sigterm() -> AbstractContextManager[None]:
    """Treat the ending signals like Ctrl-C, so that the command cleans up and reports."""
    interrupt = signal.getsignal(signal.SIGINT)
    # A shell's background jobs ignore SIGINT.
    handler = interrupt if callable(interrupt) else signal.default_int_handler
    return _handling(ending_signals(), handler)


def interruptible() -> AbstractContextManager[None]:
    """Let those signals end a blocking call, which the event loop cannot cancel."""
    return _handling([signal.SIGINT, *ending_signals()], signal.default_int_handler)


@contextmanager
def _handling(
    numbers: Iterable[int], handler: Callable[[int, FrameType | None], object]
) -> Iterator[None]:
    with ExitStack() as stack:
        if current_thread() is main_thread():  # No other thread may set a handler.
            for number in numbers:
                stack.callback(signal.signal, number, signal.signal(number, handler))
        yield
