"""Lets SIGTERM and SIGHUP end a run as Ctrl-C does, with its clean-up."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager

OUTPUTS = (1, 2)


@contextmanager
def signals_as_ctrl_c() -> Iterator[None]:
    """Raise KeyboardInterrupt at the first signal, and ignore those that follow."""
    # Under nohup, the run goes on.
    numbers = (signal.SIGTERM, signal.SIGHUP)
    handled = [n for n in numbers if signal.getsignal(n) != signal.SIG_IGN]
    terminals = list(filter(os.isatty, OUTPUTS))

    def interrupt(number: int, _: object) -> None:
        # A closing terminal and its shell each send a signal.
        for each in handled:
            signal.signal(each, signal.SIG_IGN)
        if number == signal.SIGHUP:
            # Printing would now fail, before the results are saved.
            for output in terminals:
                os.dup2(os.open(os.devnull, os.O_WRONLY), output)
        raise KeyboardInterrupt

    previous = {number: signal.signal(number, interrupt) for number in handled}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
