"""Serves a private copy of a backup, a stopped member or an archive.

Every command can then read it as it reads a cluster. The server listens only on a Unix
socket in a directory that no other user can enter.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from revstore.cli import output
from revstore.cli.files import Flags, copy_variables, temporary_copy
from revstore.errors import StorageError
from revstore_commands.ctl.progress import Progress, no_progress

POLL_S = 0.02
_SOCKET_PATH = re.compile(r"[\w./-]{1,100}", re.ASCII)
"""A path that is short enough for a socket, and means the same in a list of URLs."""
KEPT_VARIABLES = ("REVSTORE_KERNELS", "REVSTORE_PLUGINS")


@contextmanager
def serve_copy(
    source: str, flags: Flags, progress: Progress = no_progress
) -> Iterator[str]:
    """Yield the endpoint of a copy of ``source``. Raises: as ``temporary_copy``."""
    done = 0

    def count(size: int) -> None:
        nonlocal done
        progress("bytes copied", done := done + size)

    with ExitStack() as stack:
        directory, notes = stack.enter_context(temporary_copy(source, flags, count))
        output.warn(*notes)
        path = directory.with_name("socket")
        if not _SOCKET_PATH.fullmatch(str(path)):
            path = Path(stack.enter_context(TemporaryDirectory(dir="/tmp")), "socket")
        log = directory.with_name("server.log")
        variables = copy_variables(source, flags)
        server = stack.enter_context(
            _start(directory, f"unix://{path}", log, variables)
        )
        while not _is_listening(path):
            if server.poll() is not None:
                reason = log.read_text(errors="replace").strip().rpartition("\n")[2]
                raise StorageError(f"the copy of {source} cannot be opened: {reason}")
            time.sleep(POLL_S)
        yield f"unix://{path}"


def _start(
    directory: Path, url: str, log: Path, variables: dict[str, str]
) -> subprocess.Popen[bytes]:
    """Start the server. Leaving the result's with block closes its input, and waits."""
    command = [
        *(sys.executable, "-P", "-m", "revstore_commands.ctl.copy_server", "serve"),
        *(f"--data-dir={directory}", "--consensus=solo", "--scrub-interval=0"),
        *(f"--listen-client-urls={url}", f"--advertise-client-urls={url}"),
        *(f"--quota-backend-bytes={1 << 60}", "--log-level=error"),
    ]
    environment = {
        name: value
        for name, value in os.environ.items()
        if name in KEPT_VARIABLES or not name.startswith(("ETCD_", "REVSTORE_"))
    }
    with log.open("wb") as file:
        return subprocess.Popen(
            command,
            env=environment | variables,
            stdin=subprocess.PIPE,
            stdout=file,
            stderr=file,
            start_new_session=True,  # Ctrl-C is for the command.
        )


def _is_listening(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0
