"""Injects an exception at a chosen point in a call.

A signal handler, or a memory or recursion limit, can raise between any two bytecodes on
the main thread, except just before a function returns. ``interrupted`` raises at
exactly one of these points.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from opcode import opmap
from types import FrameType
from typing import Any

RETURN = opmap["RETURN_VALUE"]


class Interrupt(KeyboardInterrupt):
    """The injected exception; asyncio lets this type propagate from callbacks."""


class Tracer:
    """Raises ``Interrupt`` before the ``at``-th traced bytecode or line."""

    def __init__(self, at: int, *, lines: bool = False) -> None:
        self._remaining = at
        self._event = "line" if lines else "opcode"
        self.location = ""
        """Location of the interrupt; empty if the call finished first."""
        # Hold a reference to the bound method; the interpreter does not keep it alive.
        self._hook = self._trace

    def start(self) -> None:
        """Trace the calls that this thread makes from now on."""
        sys.settrace(self._hook)

    def _trace(self, frame: FrameType, event: str, arg: Any) -> Any:
        if frame.f_globals["__name__"].startswith("asyncio."):
            # An event loop interrupted in its own code may lose a task's wakeup, no
            # matter what the task is waiting for.
            return None
        frame.f_trace_opcodes = self._event == "opcode"
        if event == self._event and frame.f_code.co_code[frame.f_lasti] != RETURN:
            self._remaining -= 1
            if self._remaining == 0:
                self.location = f"{frame.f_code.co_qualname}:{frame.f_lineno}"
                raise Interrupt(self.location)
        return self._hook


def interrupted(call: Callable[[], Any], at: int, *, lines: bool = False) -> str:
    """Interrupt a call and return the location, or "" if the call finished first."""
    tracer = Tracer(at, lines=lines)

    # Raising at the edge of an ``except`` block can leave its exception marked as being
    # handled for good. A generator has its own such state, which ends with it.
    def run() -> Iterator[None]:
        tracer.start()
        try:
            call()
        except Interrupt:
            pass
        finally:
            sys.settrace(None)
        yield

    list(run())
    return tracer.location
