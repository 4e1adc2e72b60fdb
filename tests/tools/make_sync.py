"""Generates the synchronous API from the asyncio modules.

``make fix`` runs ``python -m tests.tools.make_sync``, and a test checks that the
generated modules are up to date. See docs/design/library.md.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.support.repository import REPOSITORY

LIBRARY = REPOSITORY / "plugins"

HEADER = "# Generated from {source} by tests.tools.make_sync; do not edit.\n"

REPLACEMENTS = {
    # Synchronous functions return the store directly instead of an AsyncOpening.
    r"\bAsyncOpening\[(.*)\]:": r"\1:",
    r"\bAsyncOpening\((.*)\)$": r"\1",
    r"^ +@opening\n": "",
    r"\basync (def|for|with)\b": r"\1",
    r"\bawait ": "",
    r"\bCoroutine\[Any, Any, (\w+)\]": r"\1",
    r"(\b|(?<=Stop))Async(?=[A-Z])": "",
    r"\b__a(?=enter|exit|iter|next)": "__",
    r"\ba(next|closing)\b": r"\1",
    r"\baio\b": "sync",
    r"\bLoopPromise\b": "ThreadPromise",
    r"\bcalling_task\b": "calling_thread",
    r"\bloop_promises\b": "promises",
    r"\[(\w+) for \1 in (\w+)\]": r"list(\2)",
    r"\basyncio API": "synchronous API",
}


def sources() -> list[Path]:
    """Return the asyncio modules to convert."""
    patterns = (
        "revstore_library/embedded/**/*aio.py",
        "revstore_library/store/**/aio/*.py",
    )
    return [file for pattern in patterns for file in LIBRARY.glob(pattern)]


def target_path(source: Path) -> Path:
    return LIBRARY / str(source.relative_to(LIBRARY)).replace("aio", "sync")


def make_sync(source: Path) -> str:
    """Return the formatted text of the synchronous module."""
    text = source.read_text()
    for pattern, replacement in REPLACEMENTS.items():
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
    for action in (["check", "--select=I,F401", "--fix-only"], ["format"]):
        stdin = [f"--stdin-filename={target_path(source)}", "-"]
        command = [sys.executable, "-m", "ruff", *action, "--quiet", *stdin]
        text = subprocess.check_output(command, input=text, text=True)
    return HEADER.format(source=source.relative_to(LIBRARY).as_posix()) + text


if __name__ == "__main__":
    for module in sources():
        target_path(module).write_text(make_sync(module))
