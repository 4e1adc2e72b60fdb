"""Per-call timeouts, so that a plugin that hangs fails the check.

The check runs on its own thread while the caller samples its stack. Python cannot kill
a thread, so a hung one lives on until the process exits.
"""

from __future__ import annotations

import asyncio
import gc
import linecache
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from itertools import takewhile
from types import FrameType
from typing import Any, Generic, TypeVar

from revstore_conformance.failures import in_suite, is_reportable
from revstore_conformance.resources import is_busy

T = TypeVar("T")

TIMED_OUT = "within the time limit of"
"""Appears in every ``CallTimeoutError`` message."""
MORE_TIME = "if the plugin is only slow, raise --call-timeout"
BUSY_FACTOR = 3
"""Timeout multiplier for a call that is using the CPU or waiting for the disk."""
_SAMPLES = 20
_progress = [0]


class CallTimeoutError(AssertionError):
    def __init__(self, stack: list[FrameType], timeout_s: float) -> None:
        awaits = _pending_awaits(stack)
        what = "an awaited event did not occur" if awaits else "a call did not return"
        super().__init__(f"{what} {TIMED_OUT} {timeout_s:g} s")
        self.statement = awaits or _first_suite_line(stack)
        self.is_idle = bool(awaits)
        """True if the event loop was idle rather than blocked in a call."""


class CallThread(threading.Thread, Generic[T]):
    """Runs one call. Unlike an executor's threads, it cannot block process exit."""

    def __init__(self, call: Callable[[], T]) -> None:
        super().__init__(daemon=True)
        self._call = call
        self._error: BaseException | None = None
        self.start()

    def run(self) -> None:
        try:
            self._result = self._call()
        except BaseException as exc:
            self._error = exc

    def exception(self) -> BaseException | None:
        self.join()
        return self._error

    def result(self) -> T:
        if (error := self.exception()) is not None:
            raise error
        return self._result


def note_progress() -> None:
    """Restart the time limit; for a check that waits for a working child process."""
    _progress[0] += 1


def run_with_deadline(
    check: Callable[[], None], timeout_s: float
) -> BaseException | None:
    """Run a check, allowing ``timeout_s`` per plugin call; return any exception."""
    unrelated_threads = set(_stacks())
    thread = CallThread(check)
    previous, samples = _position(thread), 0.0
    while thread.is_alive():
        thread.join(timeout_s / _SAMPLES)
        # Count samples rather than seconds, in case this process gets suspended.
        samples += 1 / BUSY_FACTOR if is_busy() else 1
        if (position := _position(thread)) != previous:
            previous, samples = position, 0.0
        elif thread.is_alive() and samples > _SAMPLES:
            error = CallTimeoutError(_stack(thread), timeout_s)
            for ident, stack in _stacks().items():
                if ident not in unrelated_threads:
                    error.add_note(_format(stack))
            return error
    return thread.exception()


def _stacks() -> dict[int, list[FrameType]]:
    """Return the frames of each thread, innermost first.

    Python 3.11 can collect garbage in the middle of looking up a frame. A finalizer
    then lets the other thread leave that frame, and the process crashes.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return {
            ident: [frame for frame, _ in traceback.walk_stack(top)]
            for ident, top in sys._current_frames().items()
        }
    finally:
        if was_enabled:
            gc.enable()


def _stack(thread: threading.Thread) -> list[FrameType]:
    return _stacks().get(thread.ident or 0, [])


def _format(stack: list[FrameType]) -> str:
    lines = ((frame, frame.f_lineno) for frame in reversed(stack))
    return "".join(traceback.StackSummary.extract(lines).format())


def _position(thread: threading.Thread) -> object:
    """Identify the call that the check is currently making.

    Activity inside that call is ignored, since retrying forever is a hang too.
    """
    stack = _stack(thread)
    for callee in list(takewhile(lambda f: not in_suite(f), stack))[-1:]:
        # The calls of a loop get frames at the same address, so mark each one. Keeping
        # the frame instead would keep its variables alive, which looks like a leak.
        if callee.f_trace is not _seen:
            callee.f_trace = _seen
            note_progress()
    calls = [(id(frame), frame.f_lasti) for frame in stack if in_suite(frame)]
    return _progress[0], calls


def _seen(*_: object) -> None:
    """Marks a frame. Python calls it only under a debugger."""


def _first_suite_line(frames: Iterable[FrameType]) -> str:
    for frame in filter(is_reportable, frames):
        return linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip()
    return ""


def _pending_awaits(stack: list[FrameType]) -> str:
    """If the event loop is idle, return the suite lines where tasks are suspended."""
    loops = [f.f_locals["self"] for f in stack if f.f_code.co_name == "run_forever"]
    if not loops or stack[0].f_globals.get("__name__") != "selectors":
        return ""
    lines = []
    for task in asyncio.all_tasks(loops[0]):
        coroutine: Any = task.get_coro()
        frames = []
        while frame := getattr(coroutine, "cr_frame", None):
            frames.append(frame)
            coroutine = coroutine.cr_await
        lines.append(_first_suite_line(reversed(frames)))
    return "\n".join(filter(None, lines))
