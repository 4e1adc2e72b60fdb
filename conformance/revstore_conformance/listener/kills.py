"""Kills a listener before each line of its code, and lets it resume."""

from __future__ import annotations

import os
import signal
import sys
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

from revstore_conformance.failures import summarize
from revstore_conformance.listener.harness import ListenerHarness
from revstore_conformance.listener.script import (
    ORDINARY,
    expect_contents,
    expect_cursor,
    perform,
)

EVERY_LINE_UNTIL = 150
"""Beyond this many lines, the steps between kills grow."""


def check_kill_at_every_line(harness: ListenerHarness) -> None:
    """F-04, F-05: after a kill, the destination has exactly what its cursor says."""
    root = harness.new_directory()
    harness.require_changes(root)
    harness.run_child((kill_at_every_line,), root)
    for directory in sorted(root.iterdir()):
        with harness.started(directory) as listener:
            try:
                done = expect_cursor(
                    listener, ORDINARY, range(len(ORDINARY) + 1), "F-03"
                )
                expect_contents(listener, ORDINARY[:done], "")
                for number in range(done, len(ORDINARY)):
                    perform(listener, ORDINARY, number)
                expect_contents(listener, ORDINARY, "")
            except AssertionError as error:
                if (place := directory / "killed-at").exists():
                    error.add_note(f"after a kill before {place.read_text()}")
                raise


def kill_at_every_line(harness: ListenerHarness, root: Path) -> None:
    """In a child, fill a new destination for each kill, until the script completes."""
    harness.create(root)  # Every fork would import the plugin again.
    line = 1
    while True:
        directory = root / f"{line:09d}"
        directory.mkdir()
        if not (pid := os.fork()):
            os._exit(_run_until(harness, directory, line))
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if status != -signal.SIGKILL:
            sys.exit(status)
        line += 1 if line < EVERY_LINE_UNTIL else line // 10


def _run_until(harness: ListenerHarness, directory: Path, last_line: int) -> int:
    """Run the script until the listener has reached so many lines; return a status."""
    lines = count(1)

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if _package(frame.f_globals.get("__name__", "")) not in packages:
            return None
        if event == "line" and next(lines) == last_line:
            place = f"line {frame.f_lineno} of {frame.f_code.co_filename}"
            (directory / "killed-at").write_text(place)
            os.kill(os.getpid(), signal.SIGKILL)
        return trace

    try:
        with harness.started(directory) as listener:
            packages = {_package(cls.__module__) for cls in type(listener).__mro__}
            sys.settrace(trace)
            listener.resume()
            for number in range(len(ORDINARY)):
                perform(listener, ORDINARY, number)
    except BaseException as exc:
        os.write(2, f"{summarize(exc)}\n".encode())
        return 1
    return 0


def _package(module: str) -> str:
    return module.partition(".")[0]


if __name__ == "__main__":
    ListenerHarness.child_main()
