"""How long commands react to signals."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def cancel_on_sigterm() -> Iterator[None]:
    """Treat SIGTERM like Ctrl-C, so that the command cleans up and reports."""
    interrupt = signal.getsignal(signal.SIGINT)
    # A shell's background jobs ignore SIGINT.
    handler = interrupt if callable(interrupt) else signal.default_int_handler
    previous = signal.signal(signal.SIGTERM, handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


@contextmanager
def interruptible() -> Iterator[None]:
    """Let Ctrl-C and SIGTERM end a blocking call, which the event loop cannot cancel."""
    numbers = signal.SIGINT, signal.SIGTERM
    previous = [signal.signal(n, signal.default_int_handler) for n in numbers]
    try:
        yield
    finally:
        for number, handler in zip(numbers, previous, strict=True):
            signal.signal(number, handler)
