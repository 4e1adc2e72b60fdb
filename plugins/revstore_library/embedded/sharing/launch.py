"""Starts the owner process of ``shared="process"``, and hears how its start went.

The process gets three descriptors: the request as stdin, a pipe for its report as stderr,
and the lock on ``SharedFiles.process``. While it works on opening the store, it writes
``PROGRESS_MARK`` to the pipe, and it closes the pipe once the store is served.
"""

from __future__ import annotations

import os
import pickle
import signal
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from math import inf
from pathlib import Path
from typing import Any

import msgspec

from revstore.common import native
from revstore.common.fork import guard_forks, no_fork
from revstore.common.platform import duplicate_above, resize_pipe, try_lock
from revstore.errors import ConfigError, RevstoreError, Unavailable
from revstore_library.client.shared_files import SharedFiles
from revstore_library.embedded.sharing.client_files import INSTALLATION
from revstore_member.replica.settings import MemberSettings

PYTHON_VARIABLE = "REVSTORE_PYTHON"
ADVICE = (
    f"set {PYTHON_VARIABLE} to a Python interpreter that has revstore installed, or "
    "open the store with shared=True"
)
ERROR_MARK = b"\0"
"""In the report, it separates any other output from a pickled error."""
PROGRESS_MARK = b"\x01"
LOAD_S = 5.0
"""The time that Python gets to load revstore, before it can report any progress."""
PROGRESS_S = 0.25
"""The interval between two reports of progress."""
LOCK_HANDLE = 3
READ_BYTES = 1 << 16
OUTPUT_CHARACTERS_MAX = 2000

# A session of its own keeps a terminal's Ctrl-C away. ``posix_spawn`` could start one,
# but not in the builds of conda-forge and uv. So signals are blocked until the fork,
# whose child inherits no pending ones.
# The fork leaves the caller no child to reap or to kill. Servers keep their listening
# sockets inheritable, so all other descriptors are closed.
BOOTSTRAP = f"""\
import os, pickle, signal, sys
os.setsid()
if os.fork():
    os._exit(0)
signal.pthread_sigmask(signal.SIG_SETMASK, ())
for handle in map(int, os.listdir("/dev/fd")):
    if handle > {LOCK_HANDLE}:
        os.closerange(handle, handle + 1)
sys.path[:] = pickle.load(sys.stdin.buffer) or sys.path
from revstore_library.embedded.sharing.owner_process import main
main()"""


class Launch:
    """An owner process that is starting."""

    def __init__(self, python: str, report: int, timeout_s: float | None) -> None:
        self._python = python
        self._report = report
        self._output = b""
        self._works_until = -inf
        # The process counts ``timeout_s`` from its own start, and then reports an error.
        wait_s = inf if timeout_s is None else timeout_s
        self.due_at = native.monotonic() + LOAD_S + wait_s
        """Until then, a process that reports nothing need not be stuck."""
        guard_forks(self)

    @property
    def is_working(self) -> bool:
        """True if ``is_done`` has just read a report of progress."""
        return native.monotonic() < self._works_until

    def is_done(self) -> bool:
        """Return True once the process has started or ended; then call ``error``."""
        with suppress(BlockingIOError):
            while data := os.read(self._report, READ_BYTES):
                self._output += data
                if PROGRESS_MARK in data:
                    self._works_until = native.monotonic() + 2 * PROGRESS_S
            return True
        return False

    def error(self) -> RevstoreError | None:
        output, mark, pickled = self._output.partition(ERROR_MARK)
        if mark:
            error: RevstoreError | None = pickle.loads(pickled)
            return error
        output = output.replace(PROGRESS_MARK, b"")
        text = output.decode(errors="replace").strip()[-OUTPUT_CHARACTERS_MAX:]
        if not text:
            return Unavailable("the store's owner process ended while it was starting")
        return ConfigError(f"{self._python} cannot run the owner; {ADVICE}:\n{text}")

    def close(self) -> None:
        report, self._report = self._report, -1
        if report >= 0:
            os.close(report)

    after_fork_in_child = close


def launch(
    files: SharedFiles, settings: MemberSettings, timeout_s: float | None
) -> Launch | None:
    """Start an owner, unless ``files.process`` is locked. ``timeout_s`` is ``open``'s.

    Raises:
        ConfigError: there is no Python to run it.
        OSError: the system is short of something.
    """
    python = _find_python()
    # By name, because the package may have been upgraded since this process started.
    request = {
        "settings": msgspec.structs.asdict(settings),
        "timeout_s": timeout_s,
        "installation": INSTALLATION,
    }
    # A child that is forked meanwhile would keep the lock and the pipes open.
    with no_fork, ExitStack() as stack:
        lock = os.open(files.process, os.O_RDWR | os.O_CREAT, 0o600)
        stack.callback(os.close, lock)
        if not try_lock(lock):
            return None
        stdin = _pipe_with(_search_path(), request)
        stack.callback(os.close, stdin)
        report, stderr = os.pipe()
        stack.callback(os.close, stderr)
        os.set_blocking(report, False)
        started = Launch(python, report, timeout_s)
        try:
            pid = _spawn(python, files, {0: stdin, 2: stderr, LOCK_HANDLE: lock})
        except BaseException:
            started.close()
            raise
    with suppress(RuntimeError):  # Without a thread, only a zombie is left.
        native.Thread(target=_reap, args=(pid,), daemon=True).start()
    return started


def _reap(pid: int) -> None:
    """A container's first process also adopts the owner, which is in the child's group."""
    for target in (pid, -pid):
        with suppress(ChildProcessError):  # The application may reap any child.
            native.original("os", "waitpid")(target, 0)


def _find_python() -> str:
    if chosen := os.environ.get(PYTHON_VARIABLE):
        if _is_program(chosen):
            return chosen
        raise ConfigError(f"{chosen} is not the path of a program; {ADVICE}")
    # In uWSGI, ``sys.executable`` is the server.
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    candidates = [f"{prefix}/bin/{name}" for prefix in (sys.prefix, sys.base_prefix)]
    if Path(sys.executable or "").name.lower().startswith("python"):
        candidates.insert(0, sys.executable)
    if not getattr(sys, "frozen", False):
        for candidate in filter(_is_program, candidates):
            return candidate
    raise ConfigError(f'shared="process" finds no Python to start; {ADVICE}')


def _is_program(path: str) -> bool:
    return Path(path).is_file() and os.access(path, os.X_OK)


def _search_path() -> list[str]:
    """Return where the owner finds revstore and its plugins; empty for its own path."""
    if os.environ.get(PYTHON_VARIABLE):
        return []
    # A relative entry keeps its meaning after a change of the working directory.
    finders = sys.path_importer_cache
    return [getattr(finders.get(entry), "path", entry) for entry in map(str, sys.path)]


def _isolating_flags() -> list[str]:
    """Return the options with which this Python has left out parts of its environment."""
    if os.environ.get(PYTHON_VARIABLE):
        return []
    return ["-E"] * sys.flags.ignore_environment + ["-s"] * sys.flags.no_user_site


def _pipe_with(*items: Any) -> int:
    """Return a pipe from which the items can be unpickled. Arguments would show secrets."""
    data = b"".join(map(pickle.dumps, items))
    reading, writing = os.pipe()
    try:
        os.set_blocking(writing, False)
        resize_pipe(writing, len(data))
        if os.write(writing, data) < len(data):
            os.close(reading)
            raise ConfigError("the settings and sys.path are too long for a pipe")
    finally:
        os.close(writing)
    return reading


def _spawn(python: str, files: SharedFiles, handles: Mapping[int, int]) -> int:
    """Unlike ``subprocess``, this works on a native thread under gevent."""
    environment = dict(os.environ)
    if getattr(sys, "frozen", False):  # PyInstaller points it to the bundle.
        environment["LD_LIBRARY_PATH"] = environment.get("LD_LIBRARY_PATH_ORIG", "")
    with ExitStack() as stack:
        actions: list[tuple[Any, ...]] = []
        for target, handle in handles.items():
            # In a program that has closed stdin, a source may be another one's target.
            copy = duplicate_above(handle, LOCK_HANDLE)
            stack.callback(os.close, copy)
            actions.append((os.POSIX_SPAWN_DUP2, copy, target))
        actions.append((os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0))
        command = [python, *_isolating_flags(), "-P", "-c", BOOTSTRAP]
        command += ["revstore-owner", f"{files.directory}"]  # Only for ``ps``.
        pid: int = native.original("os", "posix_spawn")(
            python,
            command,
            environment,
            file_actions=actions,
            setsigmask=(signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP),
            setsigdef=(signal.SIGTERM, signal.SIGCHLD),
        )
    return pid
