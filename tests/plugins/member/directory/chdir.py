"""Changes the working directory while a store is open; run by ``test_paths``.

Run ``python -m tests.plugins.member.directory.chdir BACKEND`` in an empty directory. Fails if
Python opens, renames or removes anything by a relative path after the store is open.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Any

from tests.support.members.virtual_shell import VirtualShell

PATH_ARGUMENT_COUNTS = {
    "open": 1,
    "os.listdir": 1,
    "os.mkdir": 1,
    "os.remove": 1,
    "os.rename": 2,
    "os.rmdir": 1,
    "os.scandir": 1,
    "os.truncate": 1,
}
"""File audit events, and how many of their arguments are paths."""

watching = False


def reject_relative(event: str, arguments: tuple[Any, ...]) -> None:
    """Audit hook that fails on any relative path."""
    if not watching:
        return
    for path in arguments[: PATH_ARGUMENT_COUNTS.get(event, 0)]:
        if isinstance(path, str | bytes | os.PathLike):
            assert os.path.isabs(path), f"{event} of {path!r}"


def main(backend: str) -> None:
    """Open a store, change directory, and fill several WAL segments."""
    global watching
    Path("elsewhere").mkdir()
    Path("disk").mkdir()
    Path("link").symlink_to("disk")
    shell = VirtualShell()
    shell.open(Path("link/data"), backend=backend, wal_dir=Path("link/../log"))
    shell.settle()
    home = Path.cwd()
    os.chdir("elsewhere")
    (home / "link").unlink()
    (home / "link").symlink_to("elsewhere")
    sys.addaudithook(reject_relative)
    watching = True
    for number in range(300):
        shell.put(b"k%d" % number, bytes(500_000))
        shell.settle()
    shell.close()
    assert not list(Path.cwd().iterdir())
    shell.open(home / "disk" / "data", backend=backend, wal_dir=home / "log")
    shell.settle()
    assert shell.replica.store.revision == 301
    shell.close()
    watching = False


if __name__ == "__main__":
    main(sys.argv[1])
