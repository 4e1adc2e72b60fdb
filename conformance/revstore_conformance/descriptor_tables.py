"""Follows which file each descriptor of each traced process refers to."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import msgspec

from revstore_conformance.system_calls import FORKS, Call

_OWN_DESCRIPTOR = re.compile(r"/(?:proc/(?:self|thread-self|\d+)|dev)/fd/(\d+)(.*)")


class OpenFile(msgspec.Struct):
    """An open file description, which duplicates and forks share."""

    path: Path
    handle: int | None = None
    """None for a directory, and for a file that is not on the simulated disk."""
    position: int = 0
    appends: bool = False
    writes_through: bool = False


class DescriptorTable(msgspec.Struct):
    """The descriptors and the working directory that a process's threads share."""

    directory: OpenFile
    files: dict[int, OpenFile] = {}
    closed_on_exec: set[int] = set()

    def copy(self) -> DescriptorTable:
        return DescriptorTable(
            self.directory, dict(self.files), set(self.closed_on_exec)
        )

    def get(self, argument: str) -> OpenFile | None:
        return self.files.get(int(argument)) if argument.isdigit() else None

    def assign(self, descriptor: int, file: OpenFile | None, flags: str = "") -> None:
        self.files.pop(descriptor, None)
        if file is not None:
            self.files[descriptor] = file
        self._mark(descriptor, "CLOEXEC" in flags)

    def resolve(self, call: Call) -> list[Path | OpenFile]:
        """Return a call's absolute paths, or the open file that a path stands for."""
        starts = re.findall(r'(?:(\w+), )?"[^"]*"', call.args)
        places: list[Path | OpenFile] = []
        for start, name in zip(starts, map(os.fsdecode, call.strings()), strict=True):
            base = self.get(start) or self.directory
            if (own := _OWN_DESCRIPTOR.match(name)) and (file := self.get(own[1])):
                base, name = file, own[2].lstrip("/")
            if name or base.handle is None:
                places.append(Path(os.path.normpath(base.path / name)))
            else:
                places.append(base)
        return places

    def follow(self, call: Call) -> bool:
        """Apply a call that changes only this table; return False for any other."""
        first, *others = call.arguments()
        file = self.get(first)
        match call.name, *others:
            case "close", *_:
                self.assign(int(first), None)
            case "close_range", last, flags:
                end = int(last) if last.isdigit() else 1 << 32
                for descriptor in [n for n in self.files if int(first) <= n <= end]:
                    kept = self.files[descriptor] if "CLOEXEC" in flags else None
                    self.assign(descriptor, kept, flags)
            case "execve" | "execveat", *_:
                for descriptor in list(self.closed_on_exec):
                    self.assign(descriptor, None)
            case ("dup" | "dup2" | "dup3", *_) | ("fcntl", "F_DUPFD", _):
                self.assign(call.result, file, call.args)
            case "fcntl", "F_DUPFD_CLOEXEC", _:
                self.assign(call.result, file, call.args)
            case ("fcntl", "F_SETFD", _) | ("ioctl", "FIOCLEX" | "FIONCLEX"):
                self._mark(int(first), others[-1] in ("FD_CLOEXEC", "FIOCLEX"))
            case "fcntl", "F_SETFL", flags if file:
                file.appends = "O_APPEND" in flags
            case "lseek", *_ if file:
                file.position = call.result
            case "read" | "readv", *_ if file:
                file.position += call.result
            case "fchdir", *_ if file:
                self.directory = file
            case "chdir", *_ if isinstance(path := self.resolve(call)[0], Path):
                self.directory = OpenFile(path)
            case _:
                return False
        return True

    def _mark(self, descriptor: int, is_closed_on_exec: bool) -> None:
        self.closed_on_exec.discard(descriptor)
        if is_closed_on_exec:
            self.closed_on_exec.add(descriptor)


class Processes:
    """The descriptor tables of one traced process and its descendants."""

    def __init__(self) -> None:
        self._first = DescriptorTable(OpenFile(Path.cwd()))
        self._tables: dict[int, DescriptorTable] = {}

    def table(self, call: Call) -> DescriptorTable:
        return self._tables.get(call.thread, self._first)

    def follow(self, call: Call) -> bool:
        """Apply a call that changes no file; return False for any other."""
        table = self.table(call)
        if call.name not in FORKS:
            return table.follow(call)
        is_shared = "CLONE_FILES" in call.args
        self._tables[call.result] = table if is_shared else table.copy()
        return True

    def rename(self, moves: dict[Path, Path]) -> None:
        """Give open files their new paths, since a directory is found by its path."""
        for file in {id(file): file for file in self._open_files()}.values():
            for old, new in moves.items():
                if file.path.is_relative_to(old):
                    file.path = new / file.path.relative_to(old)
                    break

    def _open_files(self) -> Iterator[OpenFile]:
        for table in (self._first, *self._tables.values()):
            yield table.directory
            yield from table.files.values()
