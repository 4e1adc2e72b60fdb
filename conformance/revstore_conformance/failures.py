"""Exceptions raised by checks, and helpers that trace a failure to plugin code."""

from __future__ import annotations

import builtins
import re
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from types import FrameType

_HOST_PACKAGES = {
    *("__main__", "_pytest", "pytest", "pluggy", "hypothesis", "revstore"),
    *("revstore_member", "revstore_library", "revstore_features", "revstore_commands"),
}


class Unsupported(Exception):  # noqa: N818 - a verdict, not an error
    """The check needs a capability that the plugin does not declare."""


class NotRun(Exception):  # noqa: N818 - a verdict, not an error
    """The check cannot run on this system."""


class ClauseError(AssertionError):
    """A failure that carries the actual and expected results and the clause number."""

    def __init__(self, found: str, expected: str = "", clause: str = "") -> None:
        super().__init__(f"{found}; expected: {expected}" if expected else found)
        self.found = found
        self.expected = expected
        self.clause = clause


def child_error(output: str) -> ClauseError | NotRun:
    """Return the verdict that a failed child process has printed with ``summarize``."""
    if stopped := re.search(rf"^{NotRun.__name__}: (.*)", output, re.MULTILINE):
        return NotRun(stopped[1])
    return ClauseError(output.strip()[-2000:] or "the child process died unexpectedly")


def expect_error(kind: type[Exception], call: Callable[[], object], what: str) -> str:
    """Assert that ``call`` raises ``kind``, and return the error message.

    Child processes use this instead of ``pytest.raises`` to avoid importing pytest.
    """
    __tracebackhide__ = True
    try:
        call()
    except kind as error:
        return str(error)
    raise AssertionError(f"{what} did not raise {kind.__name__}")


def in_suite(frame: FrameType) -> bool:
    return str(frame.f_globals.get("__name__")).startswith("revstore_conformance.")


def is_reportable(frame: FrameType) -> bool:
    """Return True for suite frames, except helpers that set ``__tracebackhide__``."""
    return in_suite(frame) and "__tracebackhide__" not in frame.f_code.co_varnames


def plugin_location(error: BaseException) -> str:
    """Return the innermost plugin line in the traceback, or "" if there is none."""
    location = ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if in_suite(frame):
            location = ""
        elif package not in _HOST_PACKAGES and package not in sys.stdlib_module_names:
            file = frame.f_code.co_filename.removeprefix(f"{Path.cwd()}/")
            location = f"{file}:{line} in {frame.f_code.co_name}"
    return location


def summarize(error: BaseException) -> str:
    """Describe an exception, including the plugin line that raised it."""
    if isinstance(error, AssertionError):
        text = str(error) or "assertion failed"
    else:
        text = f"{type(error).__name__}: {error}"
    location = plugin_location(error)
    return f"{text}\n  at {location}" if location else text


def bug_location(summary: str) -> str:
    """Return the plugin line if ``summary`` describes a coding error like TypeError.

    This parses text because the summary may come from a child process.
    """
    kind = getattr(builtins, summary.partition(":")[0], None)
    is_bug = isinstance(kind, type) and not issubclass(kind, OSError | AssertionError)
    match = re.search(r"^  at (.*)$", summary, re.MULTILINE)
    return match[1] if match and is_bug else ""
