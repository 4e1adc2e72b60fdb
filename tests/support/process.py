"""Run a child process and wait for output in its log."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar

READY_S = 60.0
REVSTORE = str(Path(sys.executable).with_name("revstore"))
STOP_S = 30.0
POLL_S = 0.005
LOG_POLL_S = 0.025
"""Each poll reads the whole log, and no line can be missed."""

Result = TypeVar("Result")


def wait_for(
    condition: Callable[[], Result | None],
    what: str,
    timeout_s: float = READY_S,
    poll_s: float = POLL_S,
) -> Result:
    """Poll until ``condition`` is truthy and return its value. Raises: TimeoutError."""
    pause = threading.Event()
    deadline = time.monotonic() + timeout_s
    while True:
        result = condition()
        if result:
            return result
        if time.monotonic() > deadline:
            raise TimeoutError(f"{what}: timed out after {timeout_s} s")
        pause.wait(poll_s)


def system_tool(name: str) -> str | None:
    """Find a program on the path, ignoring the etcd 3.7 tools in ``.tools/bin``.

    Tests that use the system's etcd expect the output of Debian's version.
    """
    folders = os.environ["PATH"].split(os.pathsep)
    others = [folder for folder in folders if ".tools" not in Path(folder).parts]
    return shutil.which(name, path=os.pathsep.join(others))


def run_command(*command: object, status: int = 0, **options: Any) -> str:
    """Run a command, assert its exit status, and return its standard output."""
    arguments = list(map(str, command))
    result = subprocess.run(arguments, capture_output=True, text=True, **options)
    assert result.returncode == status, f"{command}\n{result.stdout}{result.stderr}"
    return str(result.stdout)


def format_flags(**flags: object) -> list[str]:
    """Turn keyword arguments into ``--flag-name=value`` strings."""
    return [f"--{name.replace('_', '-')}={value}" for name, value in flags.items()]


class LoggingProcess:
    """A restartable command whose runs all append to one log file.

    When used as a context manager, it kills the process on exit.
    """

    def __init__(
        self, command: Sequence[str], log_path: Path, env: Mapping[str, str] | None
    ) -> None:
        self.command = list(command)
        self.log_path = log_path
        self._env = None if env is None else dict(env)
        self._process: subprocess.Popen[bytes] | None = None
        self._run_offset = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def spawn(self) -> None:
        """Start the command, appending to the log."""
        self.log_path.parent.mkdir(parents=True, exist_ok=True)
        with self.log_path.open("ab") as log:
            self._run_offset = log.tell()
            self._process = subprocess.Popen(
                self.command, stdout=log, stderr=log, env=self._env
            )

    @property
    def pid(self) -> int:
        """The PID of the current or last run."""
        assert self._process is not None
        return self._process.pid

    @property
    def returncode(self) -> int | None:
        """The last run's exit status, or None while it is running."""
        return None if self._process is None else self._process.poll()

    @property
    def log_text(self) -> str:
        """The log output of all runs."""
        return self.log_path.read_text(errors="replace")

    @property
    def run_log_text(self) -> str:
        """The log output of the current or last run."""
        with self.log_path.open("rb") as log:
            log.seek(self._run_offset)
            return log.read().decode(errors="replace")

    def wait_for_log(
        self, find: Callable[[str], Result | None], timeout_s: float = READY_S
    ) -> Result:
        """Wait until ``find`` matches this run's log, and return its result.

        Raises:
            RuntimeError: the process exited first.
            TimeoutError: there was no match in time.
        """

        def poll() -> Result | None:
            exited = self.returncode is not None
            result = find(self.run_log_text)
            if result is None and exited:
                raise RuntimeError(
                    f"{self.command[:2]} exited with status {self.returncode}:\n"
                    f"{self.run_log_text[-4000:]}"
                )
            return result

        try:
            return wait_for(poll, f"{self.command[:2]} ready", timeout_s, LOG_POLL_S)
        except TimeoutError as exc:
            raise TimeoutError(f"{exc}:\n{self.run_log_text[-4000:]}") from exc

    def wait(self) -> int:
        """Wait for the process to exit on its own, and return the exit status."""
        assert self._process is not None
        return self._process.wait(READY_S)

    def stop(self, timeout_s: float = STOP_S) -> int:
        """Send SIGTERM and return the exit status. Raises: TimeoutExpired."""
        return self._terminate(signal.SIGTERM, timeout_s)

    def kill(self) -> int:
        """Send SIGKILL if the process is running, and return the exit status."""
        return self._terminate(signal.SIGKILL, STOP_S)

    def _terminate(self, number: signal.Signals, timeout_s: float) -> int:
        if self._process is None:
            return 0
        if self._process.poll() is None:
            self._process.send_signal(number)
        return self._process.wait(timeout_s)
