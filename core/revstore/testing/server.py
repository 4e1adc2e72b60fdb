"""A server for one test."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from revstore.common import native
from revstore.errors import Unavailable

ANY_PORT = "http://127.0.0.1:0"
READY = "ready to serve client requests"
START_TIMEOUT_S = 60.0
POLL_S = 0.02


class TemporaryServer:
    """A single member on a free port of the loopback interface."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._process: subprocess.Popen[bytes] | None = None
        self.url = ANY_PORT
        """The client URL, which stays the same after the first start."""

    def start(self) -> None:
        """Start the server with the data that it had, and wait until it serves.

        Has no effect while it runs. Raises Unavailable with its log if it fails.
        """
        if self._process is not None and self._process.poll() is None:
            return
        log_path = self._folder / "server.log"
        with log_path.open("wb") as log:
            process = self._process = subprocess.Popen(
                self._command(), stdout=log, stderr=log, env=_environment()
            )
        deadline = native.monotonic() + START_TIMEOUT_S
        while not (url := _ready_url(log_path)):
            if process.poll() is not None or native.monotonic() > deadline:
                self.kill()
                raise Unavailable(f"the server did not start:\n{log_path.read_text()}")
            with suppress(subprocess.TimeoutExpired):
                process.wait(POLL_S)
        self.url = url

    def kill(self) -> None:
        """End the server as a crash would. It loses no acknowledged write."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def _command(self) -> list[str]:
        return [
            *(sys.executable, "-P", "-m", "revstore", "serve"),
            f"--data-dir={self._folder / 'data'}",
            f"--listen-client-urls={self.url}",
            f"--advertise-client-urls={self.url}",
            f"--listen-peer-urls={ANY_PORT}",
        ]


def _environment() -> dict[str, str]:
    """Leave out the settings of a real server, such as its archive or its database."""
    return {
        name: value
        for name, value in os.environ.items()
        if name == "REVSTORE_KERNELS" or not name.startswith(("REVSTORE_", "ETCD_"))
    }


def _ready_url(log_path: Path) -> str:
    whole_lines = log_path.read_text(errors="replace").split("\n")[:-1]
    for line in whole_lines:
        if READY in line:
            return str(json.loads(line)["addresses"][0])
    return ""
