"""Reads the manual's pages, and types their examples into a shell."""

import os
import re
import shlex
import signal
import subprocess
import textwrap
from contextlib import suppress
from pathlib import Path

from tests.support.cluster import free_host
from tests.support.process import REVSTORE
from tests.support.repository import REPOSITORY

BLOCK = re.compile(r"^( *)```(console|python)\n(.*?)^\1```", re.MULTILINE | re.DOTALL)
STEP = re.compile(
    r"^\$ ((?:.*\n)(?:    .*\n|  [d}].*\n)*)((?:[^$].*\n)*)", re.MULTILINE
)
"""A command with its indented further lines, and then its output."""


def page(name):
    return (REPOSITORY / "docs" / name).read_text()


def opening(name):
    """Return the text of a page before its first section."""
    return page(name).partition("\n## ")[0]


def section(name, title):
    """Return the section of a page with this title, including its subsections."""
    lines = page(name).splitlines(keepends=True)
    is_code, level, found = False, None, []
    for line in lines:
        is_code ^= line.lstrip().startswith("```")
        marks, _, text = line.strip().partition(" ")
        if not is_code and set(marks) == {"#"}:
            if level is not None and len(marks) <= level:
                break
            if level is None and text == title:
                level = len(marks)
        if level is not None:
            found.append(line)
    assert found, f"{name} has no section {title!r}"
    return "".join(found)


def steps(text):
    """Yield each command of a page, and the output that the page shows."""
    for _, language, body in BLOCK.findall(text):
        if language == "python":
            yield f"python -c {shlex.quote(body)}", ""
        else:
            yield from STEP.findall(textwrap.dedent(body))


def follow(text, folder, **variables):
    """Type a page's commands into one shell; only those that show an error may fail.

    In the output that a page shows, "..." stands for any text.
    """
    typed = list(steps(text.replace("127.0.0.1", free_host())))
    assert typed
    lines = []
    for number, (command, shown) in enumerate(typed):
        status = "-ne" if shown.startswith("error:") else "-eq"
        lines.append(f"{{ {command.strip()}\n}} >{number}.out 2>&1")
        lines.append(f"[ $? {status} 0 ] || {{ tail {number}.out *.log; exit 1; }}")
    patience = {"REVSTORECTL_DIAL_TIMEOUT": "60s", "REVSTORECTL_COMMAND_TIMEOUT": "60s"}
    path = f"{Path(REVSTORE).parent}:{os.environ['PATH']}"
    with subprocess.Popen(
        ["bash", "-c", "\n".join(lines)],
        cwd=folder,
        env={**os.environ, **patience, **variables, "PATH": path},
        start_new_session=True,
    ) as shell:
        try:
            assert shell.wait() == 0
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    outputs = [(folder / f"{n}.out").read_text() for n in range(len(typed))]
    for (command, shown), printed in zip(typed, outputs, strict=True):
        pieces = (re.escape(" ".join(piece.split())) for piece in shown.split("..."))
        pattern = ".*".join(pieces) or ".*"
        assert re.fullmatch(pattern, " ".join(printed.split())), (command, printed)
    return outputs
