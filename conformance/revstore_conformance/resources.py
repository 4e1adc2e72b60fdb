"""Process resources: leaks, limits and CPU activity."""

from __future__ import annotations

import os
import resource
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from revstore_conformance.failures import summarize

RELEASE_TIMEOUT_S = 5.0


@contextmanager
def no_leaks(what: str, limit: int, directory: Path | None = None) -> Iterator[None]:
    """Fail if the block leaks ``limit`` or more threads, descriptors or files."""
    before = _in_use(directory)
    yield
    deadline = time.monotonic() + RELEASE_TIMEOUT_S
    for kind in before:
        # Comparing totals would hide a leak if something else was released meanwhile.
        while (leaked := _in_use(directory)[kind] - before[kind]).total() >= limit:
            text = (
                f"{what} leaked {leaked.total()} {kind}, such as {sorted(leaked)[:5]}"
            )
            assert time.monotonic() < deadline, text
            time.sleep(0.01)


@contextmanager
def file_size_limit(size_bytes: int) -> Iterator[None]:
    """Simulate a full disk. This affects the whole process."""
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, hard))
    yield
    resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))


def run_in_fork(call: Callable[[], None]) -> None:
    """Run ``call`` in a copy of this process, which may end in a kill.

    This is much faster than starting Python again. If the call fails, this process
    exits with its message. No plugin may have been opened yet.
    """
    if (pid := os.fork()) == 0:
        try:
            call()
        except Exception as exc:
            os.write(2, summarize(exc).encode())
            os._exit(1)
        os._exit(0)
    while os.WIFSTOPPED(status := os.waitpid(pid, os.WUNTRACED)[1]):
        if os.WSTOPSIG(status) == signal.SIGSTOP:
            _wait_for_strace()
            os.kill(pid, signal.SIGKILL)  # See ``kill_between_calls``.
    code = os.waitstatus_to_exitcode(status)
    if code not in (0, -signal.SIGKILL, -signal.SIGXFSZ):
        sys.exit(code if code > 0 else f"the process died of {signal_name(-code)}")


def _wait_for_strace() -> None:
    """Return once strace, if it runs, has handled all stops that have happened so far.

    strace fails if a thread is killed while it handles that thread's stop. It handles
    all waiting events before it takes new ones, so these traced calls end after them.
    """
    os.close(os.open(os.devnull, os.O_RDONLY))


def kill_self() -> None:
    """End this process without running any destructor."""
    os.kill(os.getpid(), signal.SIGKILL)


def kill_between_calls() -> None:
    """Like ``kill_self`` under ``run_in_fork``, once every thread has left the kernel.

    A trace cannot tell how much of a write that a kill cut short has reached the file.
    """
    os.kill(os.getpid(), signal.SIGSTOP)
    kill_self()  # Another process has resumed this one.


def signal_name(number: int) -> str:
    """Name a signal; most real-time signals have only a number."""
    try:
        return signal.Signals(number).name
    except ValueError:
        return f"signal {number}"


def is_busy(process: int | str = "self") -> bool:
    """Return True if a process or any descendant is running or waiting for the disk.

    This distinguishes a slow call on a loaded machine from a blocked one. The calling
    thread is ignored. Always False outside Linux.
    """
    this_thread = threading.get_native_id()
    for task in Path(f"/proc/{process}/task").glob("*"):
        with suppress(OSError):
            state = (task / "stat").read_text().rpartition(")")[2].split()[0]
            if state in "DR" and task.name != str(this_thread):
                return True
            if any(map(is_busy, (task / "children").read_text().split())):
                return True
    return False


def _in_use(directory: Path | None) -> dict[str, Counter[str]]:
    threads = [task.name for task in Path("/proc/self/task").glob("*")]
    return {
        "threads": Counter(threads or [str(t.ident) for t in threading.enumerate()]),
        "descriptors": Counter(map(_describe, os.listdir("/dev/fd"))),
        "files": Counter(map(str, directory.rglob("*") if directory else ())),
    }


def _describe(descriptor: str) -> str:
    try:
        return os.readlink(f"/dev/fd/{descriptor}")
    except OSError:
        return descriptor
