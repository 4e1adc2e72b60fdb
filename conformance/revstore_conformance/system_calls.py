"""System calls of a process, recorded by strace and replayed on a simulated disk.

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
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from shutil import which

import msgspec

from revstore_conformance.simulated_disk import SimulatedFiles
from revstore_conformance.tracebacks import child_failed
from revstore_conformance.verdict import NotRun

STRACE = which("strace")
TRACED = (
    "openat,close,lseek,write,pwrite64,writev,pwritev,fsync,fdatasync,ftruncate,"
    "fallocate,mkdir,rename,unlink,unlinkat,renameat,renameat2,mkdirat,link,symlink,"
    "open,creat,truncate,dup,dup2,dup3,copy_file_range,sendfile,pwritev2,rmdir"
)
STRING_MAX = 1 << 24
SYNCS = ("fsync", "fdatasync")
HISTORY_MAX = 12
_LINE = re.compile(r"(\d+) +(.*)")
_UNFINISHED = " <unfinished ...>"
_RESUMED = re.compile(r"<\.\.\. \w+ resumed>(.*)")
_CALL = re.compile(r"(\w+)\((.*)\) += (-?\d+)")
_STRING = re.compile(r'"((?:\\x[0-9a-f]{2})*)"(\.\.\.)?')


class Call(msgspec.Struct, frozen=True):
    """A successful call, a failed sync, or ``END_OF_PROCESS``."""

    name: str
    args: str
    result: int

    def is_output(self) -> bool:
        return self.name == "write" and self.args.startswith("1,")

    def strings(self) -> list[bytes]:
        """Return the string arguments, in order."""
        strings = []
        for text, is_truncated in _STRING.findall(self.args):
            assert not is_truncated, "strace has truncated a string"
            strings.append(bytes.fromhex(text.replace("\\x", "")))
        return strings

    def numbers(self) -> list[int]:
        """Return the numeric arguments, ignoring strings and structs."""
        rest = re.sub(r"\[.*\]", "", _STRING.sub("", self.args))
        parts = (part.strip() for part in rest.split(","))
        return [int(part) for part in parts if re.fullmatch(r"-?\d+", part)]


END_OF_PROCESS = Call("exit", "", 0)


@cache
def unavailable_reason() -> str:
    """Return why calls cannot be recorded on this system; empty if they can."""
    if STRACE is None:
        return "strace is not installed (Debian package strace)"
    process = subprocess.run([STRACE, "-o", "/dev/null", "true"], capture_output=True)
    return (
        ""
        if process.returncode == 0
        else "strace is not allowed to trace processes on this system"
    )


def child_environment() -> dict[str, str]:
    """Return an environment in which a child process finds the same modules."""
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}


def record(arguments: list[str], trace: Path, fault: str = "") -> None:
    """Run ``python -m`` with arguments and record its system calls.

    ``fault`` uses strace's syntax. It can make a call fail (``fsync:error=EIO:when=3``)
    or kill the process during a call (``fsync:signal=KILL:when=3``).

    Raises:
        NotRun: calls cannot be recorded on this system.
        ClauseError: the process failed.
    """
    if unavailable_reason() or STRACE is None:
        raise NotRun(unavailable_reason())
    options = ["-f", "-xx", "-s", str(STRING_MAX), "-e", f"trace={TRACED}", "-e"]
    command = [STRACE, *options, "signal=none", "-o", str(trace), sys.executable, "-m"]
    if fault:
        command[1:1] = ["-e", f"inject={fault}"]
    process = subprocess.run(
        [*command, *arguments],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        env=child_environment(),
        timeout=240,
    )
    if process.returncode != 0 and "signal=KILL" not in fault:
        raise child_failed(process.stderr)


def parse_trace(trace: Path) -> Iterator[Call]:
    """Yield the calls in a trace, in the order in which they returned."""
    unfinished: dict[str, str] = {}
    with trace.open() as lines:
        for line in lines:
            match = _LINE.match(line)
            assert match is not None, line[:200]
            process, text = match.groups()
            if text.endswith(_UNFINISHED):
                unfinished[process] = text.removesuffix(_UNFINISHED)
                continue
            resumed = _RESUMED.match(text)
            if resumed is not None:
                text = unfinished.pop(process) + resumed.group(1)
            call = _CALL.match(text)
            if call is None:
                continue
            if int(call.group(3)) >= 0 or call.group(1) in SYNCS:
                yield Call(call.group(1), call.group(2), int(call.group(3)))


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
    syncs, counts, has_output = list[tuple[str, int]](), Counter[str](), False
    for call in calls:
        has_output = has_output or call.is_output()
        if call.name in SYNCS:
            counts[call.name] += 1
            if has_output:
                syncs.append((call.name, counts[call.name]))
    return syncs


class _OpenFile:
    """An open file or directory under the root."""

    def __init__(
        self, path: Path, handle: int, end: int, through: bool = False
    ) -> None:
        self.path = path
        self.handle = handle
        """-1 for a directory."""
        self.position = end
        self.through = through
        """True if each write is durable when it returns."""


class Replay:
    """Replays calls on files under ``root`` on a simulated disk."""

    def __init__(self, root: Path) -> None:
        self.files = SimulatedFiles()
        self._root = root
        self._open: dict[int, _OpenFile] = {}
        self.output = bytearray()
        """Output written so far."""
        self.history: deque[str] = deque(maxlen=HISTORY_MAX)
        """The last calls that changed files under the root, for reports."""
        current = Path("/")
        for part in root.parts[1:]:
            self.files.make_dir(current / part)
            self.files.fsync_dir(current)
            current = current / part

    def apply(self, call: Call) -> None:
        """Replay one call. Raises: AssertionError for an unsupported call."""
        method = getattr(self, "_" + call.name, None)
        if method is not None:
            text = self._describe(call)
            if text and [text] != [*self.history][-1:]:
                self.history.append(text)
            method(call)
            return
        paths = [Path(text.decode(errors="replace")) for text in call.strings()]
        is_inside = any(self._inside(path) for path in paths)
        is_open = call.numbers()[:1] and call.numbers()[0] in self._open
        assert not is_inside, f"{call.name} under {self._root} is not supported"
        assert not is_open, f"{call.name} of an open file is not supported"

    def _describe(self, call: Call) -> str:
        """Describe a call that changes files under the root; empty for others."""
        if call.name in ("close", "lseek", "exit") or call.is_output():
            return ""
        if call.name in ("openat", "mkdir", "rename", "unlink"):
            paths = [Path(text.decode(errors="replace")) for text in call.strings()]
            if not self._inside(paths[0]) or not re.search(
                "CREAT|TRUNC|^[^O]*$", call.args
            ):
                return ""
            return f"{call.name}({', '.join(map(self._relative, paths))})"
        file = self._file(call)
        if file is None:
            return ""
        detail = {
            "write": f", {call.result} bytes",
            "pwrite64": f", {call.result} bytes",
        }
        failed = " failed" * (call.result < 0)
        return f"{call.name}({self._relative(file.path)}{detail.get(call.name, '')}){failed}"

    def _relative(self, path: Path) -> str:
        return str(path.relative_to(self._root)) if self._inside(path) else str(path)

    def _exit(self, call: Call) -> None:
        self._open.clear()

    def _inside(self, path: Path) -> bool:
        return path.is_relative_to(self._root)

    def _path(self, call: Call) -> Path | None:
        path = Path(call.strings()[0].decode())
        return path if self._inside(path) else None

    def _file(self, call: Call) -> _OpenFile | None:
        return self._open.get(call.numbers()[0])

    def _openat(self, call: Call) -> None:
        self._open.pop(call.result, None)
        path = self._path(call)
        if path is None or "O_TMPFILE" in call.args:
            # A file without a name does not survive a crash.
            return
        if self.files.is_dir(path):
            self._open[call.result] = _OpenFile(path, -1, 0)
            return
        exists = path.name in self.files.listdir(path.parent)
        handle = self.files.open(path, create=not exists)
        if "O_TRUNC" in call.args and exists:
            self.files.truncate(handle, 0)
        end = self.files.size(handle) if "O_APPEND" in call.args else 0
        through = "O_DSYNC" in call.args or "O_SYNC" in call.args
        self._open[call.result] = _OpenFile(path, handle, end, through)

    def _close(self, call: Call) -> None:
        file = self._open.pop(call.numbers()[0], None)
        if file is not None and file.handle >= 0:
            self.files.close(file.handle)

    def _lseek(self, call: Call) -> None:
        file = self._file(call)
        if file is not None:
            file.position = call.result

    def _write(self, call: Call) -> None:
        data = b"".join(call.strings())[: call.result]
        if call.is_output():
            self.output += data
            return
        file = self._file(call)
        if file is not None:
            self._put(file, data, file.position)
            file.position += len(data)

    _writev = _write

    def _put(self, file: _OpenFile, data: bytes, offset: int) -> None:
        put = self.files.pwrite_through if file.through else self.files.pwrite
        put(file.handle, data, offset)

    def _pwrite64(self, call: Call) -> None:
        file = self._file(call)
        if file is not None:
            data = b"".join(call.strings())[: call.result]
            self._put(file, data, call.numbers()[-1])

    _pwritev = _pwrite64

    def _fdatasync(self, call: Call) -> None:
        file = self._file(call)
        if file is None:
            return
        if call.result < 0:
            # The simulated disk drops the data being synced; see SimulatedFiles.
            self.files.fail("fdatasync")
            with suppress(OSError):
                self.files.fdatasync(file.handle)
        elif file.handle < 0:
            self.files.fsync_dir(file.path)
        else:
            self.files.fdatasync(file.handle)

    _fsync = _fdatasync

    def _ftruncate(self, call: Call) -> None:
        file = self._file(call)
        if file is not None:
            self.files.truncate(file.handle, call.numbers()[1])

    def _fallocate(self, call: Call) -> None:
        file = self._file(call)
        if file is not None and "KEEP_SIZE" not in call.args:
            self.files.fallocate(file.handle, sum(call.numbers()[-2:]))

    def _mkdir(self, call: Call) -> None:
        path = self._path(call)
        if path is not None:
            self.files.make_dir(path)

    def _rename(self, call: Call) -> None:
        path = self._path(call)
        if path is not None:
            self.files.rename(path, Path(call.strings()[1].decode()))

    def _unlink(self, call: Call) -> None:
        path = self._path(call)
        if path is not None:
            self.files.remove(path)
