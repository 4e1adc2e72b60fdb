"""Records a process's system calls with strace, and parses the trace.

A process's disk I/O shows in its system calls, whatever library it uses.
``replay`` reconstructs its files from them, including after a power failure.

Approximation: a call that was interrupted by another thread counts when it returns, so
a sync may include a write that happened while it ran.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from shutil import which

import msgspec

from revstore_conformance.deadline import MORE_TIME, note_progress
from revstore_conformance.failures import NotRun, child_error

STRACE = which("strace")
OPENS = ("open", "openat", "openat2", "creat")
WRITES = ("write", "writev", "pwrite64", "pwritev", "pwritev2")
COPIES = ("copy_file_range", "sendfile", "splice")
SYNCS = ("fsync", "fdatasync")
"""The syncs that can be made to fail."""
PATH_CHANGES = (
    *("mkdir", "mkdirat", "rmdir", "unlink", "unlinkat", "truncate"),
    *("rename", "renameat", "renameat2", "link", "linkat"),
    *("symlink", "symlinkat", "mknod", "mknodat"),
)
FORKS = ("clone", "clone3", "fork", "vfork")
BLIND_SPOTS = {
    "io_uring_enter": "uses io_uring",
    "io_uring_setup": "uses io_uring",
    "io_submit": "uses Linux's asynchronous I/O",
    "connect": "connects to another process",
    "sendmsg": "sends descriptors to another process",
}
"""Calls after which the kernel or another process may do I/O that no trace shows."""
_READS = ("read", "readv")
_EXECS = ("execve", "execveat")
_CHANGES = (*WRITES, *COPIES, *PATH_CHANGES, "ftruncate", "fallocate")
TRACED = (
    *(*OPENS, *_CHANGES, *SYNCS, *FORKS, *_EXECS, *_READS, *BLIND_SPOTS),
    *("sync", "syncfs", "sync_file_range", "mmap", "msync", "lseek", "ioctl", "fcntl"),
    *("close", "close_range", "dup", "dup2", "dup3", "chdir", "fchdir"),
)
_RELEVANT = {
    "mmap": r"MAP_SHARED(?!.*MAP_ANON)",
    "msync": r"MS_SYNC",
    "fcntl": r"F_DUPFD|F_SETF[DL]",
    "ioctl": r"FION?CLEX|CLONE",
    "sendmsg": r"SCM_RIGHTS",
    "io_uring_setup": r"SQPOLL",  # Any other ring needs ``io_uring_enter``.
}
"""Calls that matter only with certain arguments."""
STRING_MAX = 1 << 24
CHILD_TIMEOUT_S = 240
POLL_S = 0.2
_UNFINISHED = " <unfinished ...>"
_RESUMED = re.compile(r"<\.\.\. \w+ resumed>(.*)")
_CALL = re.compile(r"(\w+)\((.*)\) += (0x[0-9a-f]+|-?\d+|\?(?! ERESTART))")
_STRING = re.compile(r'"([^"]*)"(\.\.\.)?')


class Call(msgspec.Struct, frozen=True):
    """A successful call, a failed sync, ``CUT_SHORT`` or ``END_OF_PROCESS``."""

    name: str
    args: str
    result: int
    thread: int = 0
    is_helper: bool = False
    """True in another program, which the traced one has started."""

    def is_output(self) -> bool:
        is_stdout = self.name == "write" and self.args.startswith("1,")
        return is_stdout and not self.is_helper

    def is_sync(self) -> bool:
        return self.name in (*SYNCS, "sync", "syncfs")

    def event(self) -> str:
        """Return the first word of an output call, or "" for any other call."""
        text = self.strings()[0] if self.is_output() else b""
        return text.partition(b" ")[0].decode(errors="replace")

    def strings(self) -> list[bytes]:
        """Return the string arguments, in order."""
        strings = []
        for text, is_truncated in _STRING.findall(self.args):
            if is_truncated:
                raise NotRun(
                    f"the suite cannot record a write of over {STRING_MAX} bytes"
                )
            strings.append(bytes.fromhex(text.replace("\\x", "")))
        return strings

    def arguments(self) -> list[str]:
        """Return the arguments as text. Strings and arrays of buffers are left empty."""
        scalars = re.sub(r"\[\{.*\}\]", "", _STRING.sub("", self.args))
        return [part.strip() for part in scalars.split(",")]


END_OF_PROCESS = Call("exit", "", 0)
CUT_SHORT = Call("cut_short", "", 0)
"""A change during which its process died. The trace does not show if it took effect."""


@cache
def unavailable_reason() -> str:
    """Return the reason strace cannot be used, or "" if it is available."""
    if STRACE is None:
        return "strace is not installed (Debian package strace)"
    process = subprocess.run([STRACE, "-o", "/dev/null", "true"], capture_output=True)
    return "this system does not allow strace" if process.returncode else ""


def child_environment() -> dict[str, str]:
    """Return an environment in which a child process finds the same modules."""
    path = os.pathsep.join(filter(None, sys.path))
    return {**os.environ, "PYTHONPATH": path, "PYTHONOPTIMIZE": ""}  # Keep assertions.


def record(
    arguments: list[str],
    trace: Path,
    fault: str = "",
    timeout_s: float = CHILD_TIMEOUT_S,
) -> None:
    """Run ``python -m`` with the given arguments and record its system calls.

    ``fault`` uses strace's syntax. It can make a call fail (``fsync:error=EIO:when=3``)
    or kill the process during a call (``fsync:signal=KILL:when=3``).

    Raises:
        NotRun: calls cannot be recorded on this system.
        ClauseError: the process failed.
    """
    # With "?", strace accepts a call that this processor does not have.
    names = ",".join(f"?{name}" for name in TRACED)
    options = ["-xx", "-s", str(STRING_MAX), f"--trace={names}"]
    options.append(f"--raw={','.join(_READS)}")  # Their data is of no use.
    options += [f"--inject={fault}"] if fault else []
    run_under_strace(options, arguments, trace, "signal=KILL" in fault, timeout_s)


def run_under_strace(
    options: list[str],
    arguments: list[str],
    trace: Path,
    may_die: bool = False,
    timeout_s: float = CHILD_TIMEOUT_S,
) -> None:
    """Run ``python -m`` under strace. Raises: same as ``record``."""
    if unavailable_reason() or STRACE is None:
        raise NotRun(unavailable_reason())
    command = [
        STRACE,
        "-f",
        "--signal=none",
        "-o",
        str(trace),
        *options,
        sys.executable,
    ]
    if not may_die:  # Faster, because other calls do not stop the process.
        command.insert(1, "--seccomp-bpf")
    trace.touch()
    with subprocess.Popen(
        [*command, "-m", *arguments],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        env=child_environment(),
    ) as process:
        errors = wait_for_child(process, lambda: trace.stat().st_size, timeout_s)[1]
    if process.returncode != 0 and not may_die:
        raise child_error(errors)


def wait_for_child(
    process: subprocess.Popen[str],
    progress: Callable[[], object],
    timeout_s: float = CHILD_TIMEOUT_S,
) -> tuple[str, str]:
    """Return a child's output. It counts as hung only while ``progress`` is constant."""
    previous = progress()
    for _ in range(round(timeout_s / POLL_S)):
        with suppress(subprocess.TimeoutExpired):
            return process.communicate(timeout=POLL_S)
        if (current := progress()) != previous:
            previous = current
            note_progress()
    process.kill()
    raise child_error(
        f"the child process ran for more than {timeout_s:g} s; {MORE_TIME}"
    )


def parse_trace(trace: Path) -> Iterator[Call]:
    """Yield the calls in a trace that matter to a replay, in the order of their effect."""
    first_thread = 0
    helpers = set[int]()
    read_only = set[int]()
    for thread, text in _whole_lines(trace):
        first_thread = first_thread or thread
        if not (match := _CALL.match(text)):
            continue
        name, args = match[1], match[2]
        if match[3] == "?":
            if name in _CHANGES or (name in OPENS and re.search("CREAT|TRUNC", args)):
                yield CUT_SHORT
            continue
        result = int(match[3], 0)
        if result < 0 and name not in SYNCS and "EINPROGRESS" not in text:
            continue
        if name in _RELEVANT and not re.search(_RELEVANT[name], args):
            continue
        if name in _EXECS and thread != first_thread:
            helpers.add(thread)
        elif name in FORKS and thread in helpers:
            helpers.add(result)
        elif name in OPENS:
            (read_only.add if "O_RDONLY" in args else read_only.discard)(result)
        elif name in _READS:
            args = str(descriptor := int(args.partition(",")[0], 0))
            if descriptor in read_only:  # No write depends on its position.
                continue
        yield Call(name, args, result, thread, thread in helpers)


def _whole_lines(trace: Path) -> list[tuple[int, str]]:
    """Return each call's thread and text, joining those that another thread has split.

    A call counts when it returns, but ``close`` and forks count when they begin. Before
    they return, another thread may get the same descriptor, or the new process may run.
    """
    calls: list[tuple[int, str]] = []
    unfinished: dict[int, tuple[str, int | None]] = {}
    with trace.open() as lines:
        for line in lines:
            number, text = line.rstrip().split(maxsplit=1)
            thread, place = int(number), None
            if text.endswith(_UNFINISHED):
                if text.partition("(")[0] in ("close", *FORKS):
                    place = len(calls)
                    calls.append((thread, ""))
                unfinished[thread] = text.removesuffix(_UNFINISHED), place
                continue
            if resumed := _RESUMED.match(text):
                start, place = unfinished.pop(thread, ("", None))
                text = start + resumed[1]
            if place is None:
                calls.append((thread, text))
            else:
                calls[place] = thread, text
    return calls


def is_ambiguous(calls: Sequence[Call]) -> bool:
    """Return True if a process started on files that the trace cannot reconstruct."""
    is_cut = has_ended = False
    for call in calls:
        if has_ended and call.name in OPENS:
            return True
        is_cut |= call == CUT_SHORT
        has_ended |= is_cut and (call == END_OF_PROCESS or call.event() == "killed")
    return False


def sync_boundaries(calls: Sequence[Call]) -> list[int]:
    """Return the calls after which a power failure is most likely to expose a bug.

    These are the calls before each sync, those that wrote output, and the last one.
    """
    positions = {len(calls) - 1}
    for number, call in enumerate(calls):
        if call.is_sync():
            positions.add(max(number - 1, 0))
        elif call.is_output():
            positions.add(number)
    return sorted(positions)


def syncs_after_output(calls: Sequence[Call]) -> list[tuple[str, int]]:
    """Return the name and ordinal of each sync after the first output."""
    return [sync for syncs in syncs_by_event(calls).values() for sync in syncs]


def syncs_by_event(calls: Sequence[Call]) -> dict[str, list[tuple[str, int]]]:
    """Like ``syncs_after_output``, but grouped by the preceding output's event."""
    syncs, counts, event = dict[str, list[tuple[str, int]]](), Counter[str](), ""
    for call in calls:
        event = call.event() or event
        # strace counts a helper's calls separately, so it cannot pick one of them.
        if call.name in SYNCS and not call.is_helper:
            counts[call.name] += 1
            if event:
                syncs.setdefault(event, []).append((call.name, counts[call.name]))
    return syncs
