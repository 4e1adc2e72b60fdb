"""Replays recorded system calls on a simulated disk.

A verdict must never rest on a write or a sync that the trace does not show, so each way
to change a file has one of four treatments:

1. Calls whose whole effect is in the trace are modeled.
2. A call that is known to hide its effect raises NotRun. A writable map does so only
   once it is synced: until then, a power failure may lose all that was written to it.
3. A call through which a sync may pass unseen sets ``blind_spot``. A missed sync can
   make a correct plugin fail, but cannot make a faulty one pass.
4. ``compare_with_real_files`` finds any other write that the replay has missed.
"""

from __future__ import annotations

import os
import re
from collections import deque
from contextlib import suppress
from pathlib import Path

from revstore_conformance.descriptor_tables import OpenFile, Processes
from revstore_conformance.failures import NotRun
from revstore_conformance.simulated_disk import SimulatedFiles
from revstore_conformance.system_calls import (
    BLIND_SPOTS,
    COPIES,
    CUT_SHORT,
    END_OF_PROCESS,
    OPENS,
    PATH_CHANGES,
    WRITES,
    Call,
)

HISTORY_MAX = 12
UNSEEN = "as if by a process or a call that the suite cannot see"


class Replay:
    """Applies the calls that touch files under ``root`` to a simulated disk."""

    def __init__(self, root: Path) -> None:
        self.files = SimulatedFiles()
        self.output = bytearray()
        self.history: deque[str] = deque(maxlen=HISTORY_MAX)
        """The most recent calls that changed the disk, for failure reports."""
        self.blind_spot = ""
        """What the plugin has done that may hide a sync."""
        self._root = root
        self._processes = Processes()
        self._links: set[Path] = set()
        """Symbolic links to files under /proc, which are not on the disk."""
        self._has_shared_map = False
        self._writable_maps: dict[object, Path] = {}
        """The files that were ever mapped for writing, by inode."""
        for directory in reversed([root, *root.parents]):
            self.files.make_dir(directory)
            self.files.fsync_dir(directory.parent)

    def apply(self, call: Call) -> None:
        """Replay one call. Raises NotRun if its effect is unknown."""
        if call == END_OF_PROCESS:
            self._processes = Processes()
        elif call.is_output():
            self.output += call.strings()[0][: call.result]
        elif call.name in BLIND_SPOTS:
            self.blind_spot = BLIND_SPOTS[call.name]
        elif call != CUT_SHORT and not self._processes.follow(call):
            try:
                self._change_disk(call)
            except OSError as exc:  # The real call succeeded.
                name = self._name(Path(exc.filename or self._root))
                raise NotRun(f"{name!r} was created {UNSEEN}") from exc

    def compare_with_real_files(self) -> None:
        """After the last call, raise NotRun unless the replay gave the real files."""
        simulated = self.files.contents(self._root)
        names = {self._name(path) for path in self._root.rglob("*")}
        for name in sorted(names | simulated.keys()):
            path = self._root / name
            if name not in simulated:
                is_same = not path.is_file() or path in self._links
            elif simulated[name] is None:
                is_same = path.is_dir()
            else:
                is_mapped = self.files.inode(path) in self._writable_maps
                is_same = is_mapped or (
                    path.is_file() and path.read_bytes() == simulated[name]
                )
            if not is_same and self.blind_spot:
                raise self.cannot_see()
            if not is_same:
                raise NotRun(f"{name!r} was changed {UNSEEN}")

    def cannot_see(self) -> NotRun:
        """Return the verdict for a result that ``blind_spot`` may explain."""
        return NotRun(
            f"the plugin {self.blind_spot}, which can hide writes and syncs from the suite"
        )

    def _change_disk(self, call: Call) -> None:
        table = self._processes.table(call)
        if call.name in OPENS:
            opened = self._open(call, table.resolve(call)[0])
            table.assign(call.result, opened, call.args)
        elif call.name in PATH_CHANGES:
            self._change_paths(call, table.resolve(call))
        elif call.name in COPIES:
            self._copy(call)
        elif call.name in ("sync", "syncfs"):
            self._refuse_maps(*self._writable_maps.values())
            self._log(f"{call.name}()")
            self.files.sync_all()
        elif call.name == "msync":
            if self._has_shared_map:
                raise NotRun(
                    "the plugin syncs a memory map with msync, and the suite cannot "
                    "see writes through a map"
                )
        elif file := table.get(call.arguments()[4 if call.name == "mmap" else 0]):
            if file.handle is not None:
                self._change_file(call, file, file.handle)
            elif call.is_sync() and self._is_inside(file.path):
                self._log_file(call, file)
                if call.result == 0 and self.files.is_dir(file.path):
                    self.files.fsync_dir(file.path)

    def _open(self, call: Call, place: Path | OpenFile) -> OpenFile:
        flags = "O_CREAT|O_TRUNC" if call.name == "creat" else call.args
        if isinstance(place, OpenFile):
            path, handle = place.path, place.handle
        elif not self._is_inside(place):
            return OpenFile(place)
        elif "O_TMPFILE" in flags:
            path, handle = place / "(unnamed)", self.files.open_unnamed(place)
        elif self.files.is_dir(place):
            return OpenFile(place)
        elif self.files.inode(place) is None and re.search(
            "O_RDONLY(?!.*O_CREAT)", flags
        ):
            return OpenFile(
                place
            )  # Another thread removed it before this call returned.
        else:
            is_new = "O_CREAT" in flags and self.files.inode(place) is None
            path, handle = place, self.files.open(place, create=is_new)
        assert handle is not None
        if "O_CREAT" in flags or "O_TRUNC" in flags:
            self._log(f"{call.name}({self._name(path)})")
        if "O_TRUNC" in flags and self.files.size(handle):
            self.files.truncate(handle, 0)
        writes_through = "O_DSYNC" in flags or "O_SYNC" in flags
        return OpenFile(path, handle, 0, "O_APPEND" in flags, writes_through)

    def _change_paths(self, call: Call, places: list[Path | OpenFile]) -> None:
        paths = [p.path if isinstance(p, OpenFile) else p for p in places]
        source, target = paths[0], paths[-1]
        action = re.sub(r"at2?$", "", call.name)
        if action == "symlink" and call.strings()[0].startswith(b"/proc/"):
            self._links.add(target)
        if self._links.intersection(paths):
            if action == "unlink":
                self._links.remove(target)
            return
        if not any(map(self._is_inside, paths)):
            return
        self._log(f"{call.name}({', '.join(map(self._name, paths))})")
        if not all(map(self._is_inside, paths)) and action in ("rename", "link"):
            raise NotRun(
                f"the plugin uses {call.name} between its directory and another, "
                "whose files the suite does not simulate"
            )
        match action, places[0]:
            case "mkdir", _:
                self.files.make_dir(target)
            case "rename", _ if "RENAME_EXCHANGE" in call.args:
                self.files.exchange(source, target)
                self._processes.rename({source: target, target: source})
            case "rename", _:
                self.files.rename(source, target)
                self._processes.rename({source: target})
            case "link", OpenFile(handle=int(handle)):
                self.files.link(handle, target)
            case "link", _:
                self.files.link(source, target)
            case "unlink" | "rmdir", _:
                self.files.remove(target)
            case "truncate", Path():
                self.files.truncate(self.files.open(target), int(call.arguments()[1]))
            case _:
                raise _not_modeled(call)

    def _change_file(self, call: Call, file: OpenFile, handle: int) -> None:
        arguments = call.arguments()
        if call.name == "mmap":
            self._has_shared_map = True
            if "PROT_WRITE" in call.args:
                self._writable_maps[self.files.inode(handle)] = file.path
            return
        self._log_file(call, file)
        data = b"".join(call.strings())[: call.result]
        match call.name:
            case "write" | "writev":
                self._write(file, data, None)
            case "pwrite64" | "pwritev":
                self._write(file, data, int(arguments[-1]))
            case "pwritev2":
                offset = None if arguments[-2] == "-1" else int(arguments[-2])
                self._write(file, data, offset, flags=arguments[-1])
            case "fsync" | "fdatasync":
                self._sync(handle, has_failed=call.result < 0)
            case "sync_file_range":
                pass  # It flushes neither the metadata nor the disk's cache.
            case "ftruncate":
                self.files.truncate(handle, int(arguments[1]))
            case "fallocate" if not re.search("COLLAPSE|INSERT", arguments[1]):
                self._allocate(handle, arguments[1], *map(int, arguments[2:]))
            case _:
                raise _not_modeled(call)

    def _copy(self, call: Call) -> None:
        arguments = call.arguments()
        if call.name == "sendfile":
            arguments = [arguments[1], arguments[2], arguments[0], "NULL"]
        source, target = map(self._processes.table(call).get, arguments[0:3:2])
        start, offset = map(_offset, arguments[1:4:2])
        if source is not None and start is None:
            start = source.position
            source.position += call.result
        if target is None or target.handle is None or not call.result:
            return
        if source is None or source.handle is None or start is None:
            raise NotRun(
                f"the plugin fills {self._name(target.path)!r} with {call.name} from "
                "outside its directory, so the suite cannot see the data"
            )
        if mapped := self._writable_maps.get(self.files.inode(source.handle)):
            self._refuse_maps(mapped)
        self._log_file(call, target)
        self._write(target, self.files.read(source.handle, call.result, start), offset)

    def _write(
        self, file: OpenFile, data: bytes, offset: int | None, flags: str = ""
    ) -> None:
        """Write at ``offset``, or at the file's position if that is None."""
        assert file.handle is not None
        start = file.position if offset is None else offset
        if file.appends or "RWF_APPEND" in flags:  # Linux ignores the offset then.
            start = self.files.size(file.handle)
        if file.writes_through or "SYNC" in flags:
            self.files.pwrite_through(file.handle, data, start)
        else:
            self.files.pwrite(file.handle, data, start)
        if offset is None:
            file.position = start + len(data)

    def _allocate(self, handle: int, mode: str, start: int, length: int) -> None:
        zero_count = min(length, self.files.size(handle) - start)
        if re.search("PUNCH_HOLE|ZERO_RANGE", mode) and zero_count > 0:
            self.files.pwrite(handle, bytes(zero_count), start)
        if "KEEP_SIZE" not in mode:
            self.files.fallocate(handle, start + length)

    def _sync(self, handle: int, has_failed: bool) -> None:
        if mapped := self._writable_maps.get(self.files.inode(handle)):
            self._refuse_maps(mapped)
        if has_failed:
            self.files.fail("fdatasync")  # Drops the data being synced.
        with suppress(OSError):
            self.files.fdatasync(handle)

    def _refuse_maps(self, *paths: Path) -> None:
        if paths:
            raise NotRun(
                f"the plugin writes {self._name(paths[0])!r} through a memory map, and "
                "the suite cannot see those writes"
            )

    def _is_inside(self, path: Path) -> bool:
        return path.is_relative_to(self._root) and path not in self._links

    def _name(self, path: Path) -> str:
        return os.path.relpath(path, self._root)

    def _log_file(self, call: Call, file: OpenFile) -> None:
        size = f", {call.result} bytes" if call.name in WRITES + COPIES else ""
        status = " failed" if call.result < 0 else ""
        self._log(f"{call.name}({self._name(file.path)}{size}){status}")

    def _log(self, text: str) -> None:
        if not self.history or self.history[-1] != text:
            self.history.append(text)


def _offset(argument: str) -> int | None:
    """Parse a pointer to an offset: ``NULL``, ``[5]`` or ``[5] => [9]``."""
    match = re.match(r"\[(\d+)", argument)
    return int(match[1]) if match else None


def _not_modeled(call: Call) -> NotRun:
    return NotRun(f"the plugin uses {call.name} in a way that the suite does not model")
