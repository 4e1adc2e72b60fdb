"""Records a process's system calls with strace and replays them on a simulated disk.

All of a process's disk I/O is visible in its system calls, whatever library it uses.
This lets us reconstruct its files at any point, including after a power failure,
since ``SimulatedFiles`` knows what was synced.

Approximations: a call that was interrupted by another thread is replayed when it
returns, so a sync may include a write that happened while it ran. Writes to
memory-mapped files are not visible. Among the backends, this affects only LMDB's lock
file, which holds no data.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from shutil import which

import msgspec

from revstore_conformance.deadline import note_progress
from revstore_conformance.failures import NotRun, child_error
from revstore_conformance.simulated_disk import SimulatedFiles

STRACE = which("strace")
TRACED = (
    "openat,close,lseek,write,pwrite64,writev,pwritev,fsync,fdatasync,ftruncate,"
    "fallocate,mkdir,rename,unlink,unlinkat,renameat,renameat2,mkdirat,link,symlink,"
    "open,creat,truncate,dup,dup2,dup3,copy_file_range,sendfile,pwritev2,rmdir"
)
STRING_MAX = 1 << 24
SYNCS = ("fsync", "fdatasync")
HISTORY_MAX = 12
CHILD_TIMEOUT_S = 240
POLL_S = 0.2
_WRITES = ("write", "writev", "pwrite64", "pwritev")
_AT_CALLS = ("openat", "unlinkat", "mkdirat", "renameat", "renameat2")
_UNFINISHED = " <unfinished ...>"
_RESUMED = re.compile(r"<\.\.\. \w+ resumed>(.*)")
_CALL = re.compile(r"(\w+)\((.*)\) += (-?\d+)")
_NO_RESULT = re.compile(r"\w+\(.*\) += \?")
_CHANGES_NOTHING = re.compile(
    r"(close|lseek|fsync|fdatasync|dup\d?)\(|open(at)?\((?!.*O_(CREAT|TRUNC))|.*ERESTART"
)
_STRING = re.compile(r'"([^"]*)"(\.\.\.)?')


class Call(msgspec.Struct, frozen=True):
    """A successful call, a failed sync, ``CUT_SHORT`` or ``END_OF_PROCESS``."""

    name: str
    args: str
    result: int

    def is_output(self) -> bool:
        return self.name == "write" and self.args.startswith("1,")

    def event(self) -> str:
        """Return the first word of an output call, or "" for any other call."""
        text = self.strings()[0] if self.is_output() else b""
        return text.partition(b" ")[0].decode(errors="replace")

    def strings(self) -> list[bytes]:
        """Return the string arguments, in order."""
        strings = []
        for text, is_truncated in _STRING.findall(self.args):
            assert not is_truncated, "strace truncated a string"
            strings.append(bytes.fromhex(text.replace("\\x", "")))
        return strings

    def paths(self) -> list[Path]:
        return [Path(text.decode(errors="replace")) for text in self.strings()]

    def numbers(self) -> list[int]:
        """Return the numeric arguments, ignoring strings and structs."""
        scalar_args = re.sub(r"\[.*\]", "", _STRING.sub("", self.args))
        parts = (part.strip() for part in scalar_args.split(","))
        return [int(part) for part in parts if re.fullmatch(r"-?\d+", part)]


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


def record(arguments: list[str], trace: Path, fault: str = "") -> None:
    """Run ``python -m`` with the given arguments and record its system calls.

    ``fault`` uses strace's syntax. It can make a call fail (``fsync:error=EIO:when=3``)
    or kill the process during a call (``fsync:signal=KILL:when=3``).

    Raises:
        NotRun: calls cannot be recorded on this system.
        ClauseError: the process failed.
    """
    options = ["-xx", "-s", str(STRING_MAX), f"--trace={TRACED}"]
    options += [f"--inject={fault}"] if fault else []
    run_under_strace(options, arguments, trace, may_die="signal=KILL" in fault)


def run_under_strace(
    options: list[str], arguments: list[str], trace: Path, may_die: bool = False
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
        errors = wait_for_child(process, lambda: trace.stat().st_size)[1]
    if process.returncode != 0 and not may_die:
        raise child_error(errors)


def wait_for_child(
    process: subprocess.Popen[str], progress: Callable[[], object]
) -> tuple[str, str]:
    """Return a child's output. It counts as hung only while ``progress`` is constant."""
    previous = progress()
    for _ in range(round(CHILD_TIMEOUT_S / POLL_S)):
        with suppress(subprocess.TimeoutExpired):
            return process.communicate(timeout=POLL_S)
        if (current := progress()) != previous:
            previous = current
            note_progress()
    process.kill()
    raise child_error(f"the child process ran for more than {CHILD_TIMEOUT_S} s")


def parse_trace(trace: Path) -> Iterator[Call]:
    """Yield the calls in a trace, in the order in which they returned.

    ``close`` counts when it begins: another thread may get the same descriptor before
    it returns, and the replay would then close that thread's file.
    """
    unfinished: dict[str, str] = {}
    with trace.open() as lines:
        for line in lines:
            process, text = line.rstrip().split(maxsplit=1)
            if text.endswith(_UNFINISHED):
                text = text.removesuffix(_UNFINISHED)
                if text.startswith("close("):
                    yield Call("close", text.removeprefix("close("), 0)
                    text = ""  # The resumed line then matches no call.
                unfinished[process] = text
                continue
            if resumed := _RESUMED.match(text):
                text = unfinished.pop(process) + resumed[1]
            if call := _CALL.match(text):
                if int(call[3]) >= 0 or call[1] in SYNCS:
                    yield Call(call[1], call[2], int(call[3]))
            elif _NO_RESULT.match(text) and not _CHANGES_NOTHING.match(text):
                yield CUT_SHORT


def is_ambiguous(calls: Sequence[Call]) -> bool:
    """Return True if a process started on files that the trace cannot reconstruct."""
    is_cut = has_ended = False
    for call in calls:
        if has_ended and call.name == "openat":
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
        if call.name in SYNCS:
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
        if call.name in SYNCS:
            counts[call.name] += 1
            if event:
                syncs.setdefault(event, []).append((call.name, counts[call.name]))
    return syncs


class _OpenFile(msgspec.Struct):
    path: Path
    handle: int = -1
    """-1 for a directory."""
    position: int = 0
    write_through: bool = False


class Replay:
    """Applies the calls that touch files under ``root`` to a simulated disk."""

    def __init__(self, root: Path) -> None:
        self.files = SimulatedFiles()
        self.output = bytearray()
        self.history: deque[str] = deque(maxlen=HISTORY_MAX)
        """The most recent calls that changed the disk, for failure reports."""
        self._root = root
        self._open: dict[int, _OpenFile] = {}
        self._links: set[Path] = set()
        """Symbolic links to files under /proc, which are not on the disk."""
        for directory in reversed([root, *root.parents]):
            self.files.make_dir(directory)
            self.files.fsync_dir(directory.parent)

    def apply(self, call: Call) -> None:
        """Replay one call. Raises AssertionError if it is not supported."""
        first = call.args.partition(",")[0]
        if call == END_OF_PROCESS:
            self._open.clear()
        elif call.is_output():
            self.output += call.strings()[0][: call.result]
            if call.event() == "killed":  # A forked process has ended.
                self._open.clear()
        elif (
            first.isdigit() and int(first) in self._open and call.name not in _AT_CALLS
        ):
            self._apply_to_file(call, int(first))
        elif call.name not in _WRITES:
            paths = self._resolve(call)
            if call.name == "openat":
                self._open.pop(call.result, None)
            if call.name == "symlink" and paths[0].is_relative_to("/proc"):
                self._links.add(paths[1])
            elif self._links.intersection(paths):
                if call.name.startswith("unlink"):
                    self._links.difference_update(paths)
            elif any(path.is_relative_to(self._root) for path in paths):
                self._apply_to_paths(call, paths)

    def _resolve(self, call: Call) -> list[Path]:
        """Return a call's paths, which may be relative to an open directory."""
        paths = call.paths()
        if call.name in _AT_CALLS:
            for n, descriptor in enumerate(re.findall(r'(\w+), "', call.args)):
                if descriptor.isdigit() and int(descriptor) in self._open:
                    paths[n] = self._open[int(descriptor)].path / paths[n]
        return paths

    def _apply_to_paths(self, call: Call, paths: list[Path]) -> None:
        if call.name != "openat" or "O_CREAT" in call.args or "O_TRUNC" in call.args:
            names = ", ".join(os.path.relpath(path, self._root) for path in paths)
            self._log(f"{call.name}({names})")
        match call.name:
            case "openat":
                if "O_TMPFILE" not in call.args:  # Unnamed files never survive a crash.
                    self._open[call.result] = self._open_file(paths[0], call.args)
            case "mkdir" | "mkdirat":
                self.files.make_dir(*paths)
            case "rename" | "renameat" | "renameat2" if "EXCHANGE" not in call.args:
                self.files.rename(*paths)
            case "link":
                self.files.link(*paths)
            case "unlink" | "unlinkat" | "rmdir":
                self.files.remove(*paths)
            case _:
                raise AssertionError(f"{call.name} under {self._root} is not supported")

    def _open_file(self, path: Path, flags: str) -> _OpenFile:
        if self.files.is_dir(path):
            return _OpenFile(path)
        exists = path.name in self.files.listdir(path.parent)
        handle = self.files.open(path, create=not exists)
        if "O_TRUNC" in flags and exists:
            self.files.truncate(handle, 0)
        position = self.files.size(handle) if "O_APPEND" in flags else 0
        return _OpenFile(
            path, handle, position, "O_DSYNC" in flags or "O_SYNC" in flags
        )

    def _apply_to_file(self, call: Call, descriptor: int) -> None:
        file = self._open[descriptor]
        if call.name not in ("close", "lseek"):
            size = f", {call.result} bytes" if call.name in _WRITES else ""
            status = " failed" if call.result < 0 else ""
            self._log(f"{call.name}({file.path.relative_to(self._root)}{size}){status}")
        match call.name:
            case "close":
                if self._open.pop(descriptor).handle >= 0:
                    self.files.close(file.handle)
            case "lseek":
                file.position = call.result
            case "write" | "writev":
                self._write(file, call, file.position)
                file.position += call.result
            case "pwrite64" | "pwritev":
                self._write(file, call, call.numbers()[-1])
            case "fsync" | "fdatasync":
                self._sync(file, failed=call.result < 0)
            case "ftruncate":
                self.files.truncate(file.handle, call.numbers()[1])
            case "fallocate":
                if "KEEP_SIZE" not in call.args:
                    self.files.fallocate(file.handle, sum(call.numbers()[-2:]))
            case _:
                raise AssertionError(f"{call.name} on an open file is not supported")

    def _write(self, file: _OpenFile, call: Call, offset: int) -> None:
        write = self.files.pwrite_through if file.write_through else self.files.pwrite
        write(file.handle, b"".join(call.strings())[: call.result], offset)

    def _sync(self, file: _OpenFile, failed: bool) -> None:
        if file.handle >= 0:
            if failed:
                self.files.fail("fdatasync")  # Drops the data being synced.
            with suppress(OSError):
                self.files.fdatasync(file.handle)
        elif not failed:
            self.files.fsync_dir(file.path)

    def _log(self, text: str) -> None:
        if not self.history or self.history[-1] != text:
            self.history.append(text)
