"""Run ``revstore serve`` as a real process."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from tests.support.process import READY_S, REVSTORE, LoggingProcess, format_flags

READY = "ready to serve client requests"
ANY_PORT = "http://127.0.0.1:0"
SEGMENT_BYTES = 4 * 1024**2


class ServerProcess(LoggingProcess):
    """A single-member server on its own port; see ``start_server``."""

    clean_exits: tuple[int, ...] = (0,)
    url: str = ""
    """The current run's client URL, such as ``http://127.0.0.1:45678``."""
    ready: Mapping[str, Any] = {}
    """The fields from the current run's "ready" log line."""

    @property
    def address(self) -> str:
        """Host and port of the current run."""
        return self.url.partition("://")[2]

    def start(self, timeout_s: float = READY_S) -> None:
        """Start the server and wait until it is ready, killing it on failure."""
        self.spawn()
        try:
            self.wait_ready(timeout_s)
        except BaseException:
            self.kill()
            raise

    def wait_ready(self, timeout_s: float = READY_S) -> None:
        """Wait until a spawned server accepts clients."""
        self.ready = self.wait_for_log(ready_line, timeout_s)
        self.url = str(self.ready["addresses"][0])

    def restart(self, *, kill: bool = False) -> None:
        """Restart after a clean shutdown or a SIGKILL; the port may change."""
        status = self.kill() if kill else self.stop()
        assert kill or status in self.clean_exits, self.run_log_text[-4000:]
        self.start()


def ready_line(text: str) -> Mapping[str, Any] | None:
    """Return the fields of the "ready" log line, or None if not logged yet."""
    complete = text.rpartition("\n")[0].splitlines()
    return next((json.loads(line) for line in complete if READY in line), None)


def start_server(
    backend: str,
    data_dir: Path,
    *,
    settings: Sequence[str] = (),
    env: Mapping[str, str] | None = None,
    log_path: Path | None = None,
    prefix: Sequence[str] = (),
    **flags: object,
) -> ServerProcess:
    """Start a server on a free loopback port; use the result as a context manager.

    ``flags`` are ``revstore serve`` flags and ``settings`` are ``--set`` values.
    ``env`` extends the environment. ``prefix`` is a wrapper command such as ``nice``.
    """
    options: dict[str, object] = {
        "data_dir": data_dir,
        "backend": backend,
        "listen_client_urls": ANY_PORT,
        "advertise_client_urls": ANY_PORT,
        "listen_peer_urls": ANY_PORT,
        **flags,
    }
    command = [*prefix, REVSTORE, "serve", *format_flags(**options)]
    if "wal" not in options:
        command.append(f"--set=segment.segment_bytes={SEGMENT_BYTES}")
    command += [f"--set={setting}" for setting in settings]
    log = log_path or data_dir.with_name(f"{data_dir.name}.log")
    server = ServerProcess(command, log, None if env is None else {**os.environ, **env})
    server.start()
    return server
