"""Kill a process at many points while it creates a data directory, then reopen it.

This forks, so it runs as a separate program:
``python -m tests.plugins.member.directory.kills BACKEND STRIDE WORKDIR`` tries a kill every
STRIDE lines. It prints the number of kills, or the first kill point from which recovery
failed.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from types import FrameType
from typing import Any

from revstore_member.replica.settings import PluginChoice
from tests.support.members.virtual_shell import VirtualShell

TRACED_PATHS = (
    "startup/datadir",
    "startup/bootstrap",
    "revstore/common/directory_lock",
    "revstore_wal/",
    "/backend.py",
)

LOG = PluginChoice("segment", {"segment_bytes": 1 << 16})
"""A small WAL is quick to create."""


def open_and_close(path: Path, **settings: Any) -> None:
    """Open a member, creating it if necessary, and close it again."""
    with closing(VirtualShell()) as shell:
        shell.open(path, **settings)


def put_once(path: Path, **settings: Any) -> int:
    """Open a member, put one key, close it, and return the new revision."""
    with closing(VirtualShell(path)) as shell:
        replica = shell.serve(**settings)
        shell.put(b"k")
        shell.settle()
        return replica.store.revision


def open_and_die(path: Path, backend: str, at: int) -> str:
    """Kill a child ``at`` lines into open(); return that line, or "" if it finishes."""
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        seen: set[tuple[str, int]] = set()

        def trace(frame: FrameType, event: str, argument: Any) -> Any:
            name = frame.f_code.co_filename
            if not any(part in name for part in TRACED_PATHS):
                return None
            seen.add((name, frame.f_lineno))
            if len(seen) == at:
                os.write(writer, f"{name}:{frame.f_lineno}".encode())
                os.kill(os.getpid(), signal.SIGKILL)
            return trace

        sys.settrace(trace)
        VirtualShell().open(
            path / "data", backend=backend, wal_dir=path / "log", wal=LOG
        )
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        line = pipe.read()
    os.waitpid(child, 0)
    return line


def main(backend: str, stride: int, workdir: Path) -> None:
    """Kill the child at successive lines until it manages to open the directory."""
    # Warm up, so that imports are not traced.
    open_and_close(workdir / "warm", backend=backend)
    for at in count(1, stride):
        path = workdir / str(at)
        path.mkdir()
        line = open_and_die(path, backend, at)
        try:
            revision = put_once(
                path / "data", backend=backend, wal_dir=path / "log", wal=LOG
            )
            assert revision == 2, revision
        except Exception as error:
            sys.exit(f"killed at {line}, reopening failed: {error!r}")
        shutil.rmtree(path)
        if not line:
            break
    sys.stdout.write(f"{at // stride}\n")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]))
