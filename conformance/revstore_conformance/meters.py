"""Counts what a process holds and what a call costs, without support from the plugin.

The counts cover the whole process, so use a ``Meter`` only in a child process. Those
that the system does not provide are always zero; Linux with glibc has them all.
"""

from __future__ import annotations

import ctypes
import gc
import os
import re
import sys
import tempfile
import threading
import time
import tracemalloc
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from stat import S_ISREG
from typing import Any

from revstore_conformance.resources import is_busy

SETTLE_POLLS_MAX = 2000
_MAPPING = re.compile(r"^[0-9a-f]+-[0-9a-f]+ (?:\S+ +){4}(.*)\n((?:[A-Z].*\n)+)", re.M)
_HUGE_PAGES = re.compile(r"(?:HugePages|PmdMapped): +[1-9]")


class Unit(StrEnum):
    """What is counted. Each value follows a number in a failure report."""

    PYTHON = "bytes of Python objects"
    HEAP = "bytes of the native heap"
    RESIDENT = "bytes of resident memory"
    DISK = "bytes on disk"
    FILES = "files"
    DESCRIPTORS = "descriptors"
    THREADS = "threads"
    MAPPINGS = "file mappings"
    LINES = "executed lines of Python"
    READ = "bytes read from files"
    WRITTEN = "bytes written to files"
    SYSTEM_CALLS = "read and write calls"
    TOUCHED = "bytes of memory touched"
    TOUCHED_MAPPED = "bytes of mapped files touched"


class _HeapInfo(ctypes.Structure):
    """glibc's ``struct mallinfo2``."""

    _fields_ = (
        ("before", ctypes.c_size_t * 4),
        ("mapped", ctypes.c_size_t),
        ("between", ctypes.c_size_t * 2),
        ("allocated", ctypes.c_size_t),
        ("after", ctypes.c_size_t * 2),
    )


class Meter:
    """Measures this process, and the files under ``root``."""

    def __init__(self, root: Path) -> None:
        self.root = root.resolve()
        libc = ctypes.CDLL(None)
        self._trim_heap = getattr(libc, "malloc_trim", lambda _: None)
        self._heap_info = getattr(libc, "mallinfo2", None)
        if self._heap_info is not None:
            self._heap_info.restype = _HeapInfo
        # Temporary files count too.
        tempfile.tempdir = os.environ["TMPDIR"] = tempfile.mkdtemp(dir=self.root)
        gc.freeze()  # Collections skip all that exists now, which makes them cheap.

    def holdings(self) -> dict[Unit, int]:
        """Return what is in use. Python's objects count only under tracemalloc."""
        show_progress(self.root)
        settle()
        gc.collect()
        python = tracemalloc.get_traced_memory()[0]
        heap = self._heap_info() if self._heap_info else _HeapInfo()
        self._trim_heap(0)  # Freed memory would count as resident.
        status = _read_proc("status")
        files = file_statuses(self.root)
        return {
            Unit.DESCRIPTORS: len(os.listdir("/dev/fd")),
            Unit.THREADS: _field(status, "Threads") or threading.active_count(),
            Unit.MAPPINGS: _read_proc("maps").count(str(self.root)),
            Unit.FILES: len(files),
            Unit.DISK: sum(map(occupied_bytes, files)),
            Unit.PYTHON: python,
            Unit.HEAP: heap.allocated + heap.mapped,
            Unit.RESIDENT: 1024
            * sum(_field(status, n) for n in ("RssAnon", "RssShmem")),
        }

    def cost(self, call: Callable[[], object]) -> Counter[Unit]:
        """Return the work that a call does, and its peak of Python objects."""
        show_progress(self.root)
        settle()
        gc.collect()  # One during the call would touch every object.
        is_cleared = _clear_references()
        before = _transfers()
        tracemalloc.start()
        lines = _count_lines(call)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        cost = _transfers() - before
        cost.update(self._touched() if is_cleared else {})
        cost.update({Unit.LINES: lines, Unit.PYTHON: peak})
        return cost

    def _touched(self) -> Counter[Unit]:
        """Count referenced pages, which reveal native loops over a cache or a map."""
        touched = Counter[Unit]()
        for name, fields in _MAPPING.findall(_read_proc("smaps")):
            is_file = name.startswith(str(self.root))
            # One byte of a huge page would count as megabytes.
            if (is_file or name in ("", "[heap]")) and not _HUGE_PAGES.search(fields):
                unit = Unit.TOUCHED_MAPPED if is_file else Unit.TOUCHED
                touched[unit] += 1024 * _field(fields, "Referenced")
        return touched


def show_progress(root: Path) -> None:
    """In a child, restart the parent's time limit, which watches the files' sizes."""
    with (root / "progress").open("ab") as file:
        file.write(b".")


def settle() -> None:
    """Let background work end, such as an engine's merges."""
    for _ in range(SETTLE_POLLS_MAX):
        if not is_busy():
            return
        time.sleep(0.001)


def file_statuses(directory: Path) -> list[os.stat_result]:
    """List a tree's files, including deleted ones that this process keeps open."""
    paths = [f"{at}/{name}" for at, _, names in os.walk(directory) for name in names]
    prefix = f"{directory.resolve()}/"
    for descriptor in os.listdir("/dev/fd"):
        with suppress(OSError):
            if os.readlink(f"/dev/fd/{descriptor}").startswith(prefix):
                paths.append(f"/dev/fd/{descriptor}")
    by_inode = {}
    for path in paths:
        with suppress(OSError):  # The engine may remove a file at any time.
            status = os.stat(path)
            if S_ISREG(status.st_mode):
                by_inode[status.st_ino] = status
    return list(by_inode.values())


def occupied_bytes(status: os.stat_result) -> int:
    """Return a file's size without holes, and without space reserved past its end."""
    return min(status.st_size, 512 * status.st_blocks)


def _count_lines(call: Callable[[], object]) -> int:
    lines = 0

    def trace(*_: object) -> Any:
        nonlocal lines
        lines += 1
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(previous)
    return lines


def _transfers() -> Counter[Unit]:
    text = _read_proc("io")
    return Counter(
        {
            Unit.READ: _field(text, "rchar"),
            Unit.WRITTEN: _field(text, "wchar"),
            Unit.SYSTEM_CALLS: _field(text, "syscr") + _field(text, "syscw"),
        }
    )


def _clear_references() -> bool:
    try:
        # "1" clears the bits. "4" flushes the TLB, whose hits would not set them again.
        for command in "14":
            Path("/proc/self/clear_refs").write_text(command, "ascii")
    except OSError:
        return False
    return True


def _read_proc(name: str) -> str:
    try:
        return os.fsdecode(Path("/proc/self", name).read_bytes())
    except OSError:
        return ""


def _field(text: str, name: str) -> int:
    match = re.search(rf"{name}:\s+(\d+)", text)
    return int(match[1]) if match else 0
