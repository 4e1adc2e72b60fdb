"""A deterministic simulated disk with power failures and I/O errors on demand.

The disk keeps two versions of everything: the *live* one, which callers see, and the
*durable* one, which survives a power failure. The durability rules are:

1. ``fdatasync`` makes a file's contents and length durable. Until then, any subset of
   the written sectors may reach the disk, with or without the new length. A sector is
   never partially written.
2. ``fsync_dir`` makes a directory's entries durable. Until then, a power failure keeps
   some prefix of the changes; a rename counts as one change in each directory. A file
   whose entry is lost is gone even if its contents were synced.
3. As on Linux, a failed ``fdatasync`` drops the dirty sectors for good, and the next
   call succeeds.

The ``before`` hook lets a test intervene between any two operations::

    files = SimulatedFiles()
    files.before = lambda operation: check(files.crashed(random))
    files.fail("fdatasync", count=2, code=errno.EIO)  # The second call fails.

The disk is thread-safe. The hook runs on the calling thread with no lock held.
"""

from __future__ import annotations

import errno
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from random import Random
from typing import cast

import msgspec

from revstore.errors import LockedError

SECTOR_BYTES = 512
_SYNC_FAILED = "had a failed sync, whose data no later sync writes"


class Operation(msgspec.Struct, frozen=True):
    """An operation that changes the disk."""

    number: int
    kind: str
    """The method name."""
    path: str
    offset: int = 0
    size: int = 0


class CrashOutcome(msgspec.Struct, frozen=True):
    """Unsynced changes that survive a power failure."""

    text: str
    names: bool = True
    first: int | None = None
    """The unsynced sectors of each file that survive: ``sectors[first:end]``."""
    end: int | None = None


EVERYTHING = CrashOutcome("everything")
NOTHING = CrashOutcome("no unsynced data or directory entries", names=False, end=0)
METADATA_ONLY = CrashOutcome("new directory entries, but no unsynced data", end=0)
CRASH_OUTCOMES = (
    NOTHING,
    METADATA_ONLY,
    CrashOutcome("everything but the first unsynced sector of each file", first=1),
    CrashOutcome("everything but the last unsynced sector of each file", end=-1),
    EVERYTHING,
)
"""The outcomes that exhaustive power failure tests try."""


class PowerCut(Exception):  # noqa: N818 - an event, not an error
    """Raised by a hook to interrupt the code that is using the disk."""


class _Inode:
    """A file: live content, durable content, and the sectors that differ."""

    def __init__(
        self, content: bytes | bytearray = b"", origin: _Inode | None = None
    ) -> None:
        self.origin = origin and weakref.ref(origin)
        """The file that this one was before a power failure."""
        self.sync_state = "was never synced"
        self.live = bytearray(content)
        self.durable = bytearray(content)
        self.dirty: set[int] = set()

    def write(self, data: bytes, offset: int) -> None:
        _write_at(self.live, data, offset)
        first = offset // SECTOR_BYTES
        last = (offset + len(data) - 1) // SECTOR_BYTES
        self.dirty.update(range(first, last + 1))

    def write_through(self, data: bytes, offset: int) -> None:
        """Write data, and make only its sectors durable."""
        already_dirty, self.dirty = self.dirty, set()
        self.write(data, offset)
        for sector in self.dirty:
            self._copy(sector, self.durable)
        self.dirty = already_dirty - self.dirty

    def resize(self, size: int) -> None:
        if size < len(self.live):
            last = len(self.live) // SECTOR_BYTES
            self.dirty.update(range(size // SECTOR_BYTES, last + 1))
        _resize(self.live, size)

    def sync(self) -> None:
        for sector in self.dirty:
            self._copy(sector, self.durable)
        _resize(self.durable, len(self.live))
        self.dirty.clear()
        if self.sync_state != _SYNC_FAILED:
            self.sync_state = "was not synced after its last change"

    def _copy(self, sector: int, target: bytearray) -> None:
        start = sector * SECTOR_BYTES
        if data := self.live[start : start + SECTOR_BYTES]:
            _write_at(target, data, start)

    def crashed(self, random: Random, keep: float, in_order: bool) -> _Inode:
        """Return a copy that kept each dirty sector with probability ``keep``."""
        content = bytearray(self.durable)
        synced = len(content)
        if len(self.live) < synced and random.random() < keep:
            del content[len(self.live) :]
        for sector in sorted(self.dirty):
            appended = sector * SECTOR_BYTES >= synced
            if not (in_order and appended) and random.random() < keep:
                self._copy(sector, content)
        missing = len(self.live) - len(content)
        if missing > 0 and in_order:
            kept = random.choice((0, missing, random.randint(0, missing)))
            kept = {0.0: 0, 1.0: missing}.get(keep, kept)
            content += self.live[len(content) : len(content) + kept]
        elif missing > 0 and random.random() < keep:
            content.extend(bytes(missing))
        return _Inode(content, self)

    def after_cut(self, outcome: CrashOutcome) -> _Inode:
        content = bytearray(self.durable)
        if kept := sorted(self.dirty)[outcome.first : outcome.end]:
            _resize(content, len(self.live))
        for sector in kept:
            self._copy(sector, content)
        return _Inode(content, self)


class _Directory:
    """A directory, stored as every version of its entries since the last sync."""

    def __init__(
        self, entries: dict[str, _Node], origin: _Directory | None = None
    ) -> None:
        self.origin = origin and weakref.ref(origin)
        self.live = entries
        self.versions = [entries]

    def change(self, change: Mapping[str, _Node | None]) -> None:
        """Atomically update some entries; None removes an entry."""
        merged = {**self.live, **change}
        self.live = {name: node for name, node in merged.items() if node is not None}
        self.versions.append(self.live)

    def sync(self) -> None:
        self.versions = [self.live]

    def crashed(self, random: Random, keep: float, in_order: bool) -> _Directory:
        version = 0
        while version + 1 < len(self.versions) and random.random() < keep:
            version += 1
        entries = sorted(self.versions[version].items())
        return _Directory(
            {name: node.crashed(random, keep, in_order) for name, node in entries}, self
        )

    def after_cut(self, outcome: CrashOutcome) -> _Directory:
        entries = sorted((self.live if outcome.names else self.versions[0]).items())
        return _Directory(
            {name: node.after_cut(outcome) for name, node in entries}, self
        )


_Node = _Inode | _Directory


class Loss(msgspec.Struct, frozen=True):
    """What a power failure took from one file or directory."""

    path: str
    text: str
    remains: _Node


class _Lock(msgspec.Struct):
    is_held: bool = True

    def release(self) -> None:
        self.is_held = False


class _Handle(msgspec.Struct):
    path: Path
    inode: _Inode


class _Fault(msgspec.Struct):
    kind: str
    count: int
    code: int
    persistent: bool


class SimulatedFiles:
    """Implements ``revstore_wal.files.Files`` on a simulated disk."""

    def __init__(self) -> None:
        self._root = _Directory({})
        self._handles: dict[int, _Handle] = {}
        self._next_handle = 3
        self._locks: dict[_Node, _Lock] = {}
        self._faults: list[_Fault] = []
        self._mutex = threading.RLock()
        self._operations = 0
        self.before: Callable[[Operation], None] | None = None
        """Called before each operation that changes the disk; may raise."""
        self.trace: list[Operation] | None = None
        """If set to a list, operations that change the disk are appended."""

    # Faults and crashes.

    def fail(
        self, kind: str, count: int = 1, code: int = errno.EIO, persistent: bool = False
    ) -> None:
        """Fail the ``count``-th call from now, and all later ones if ``persistent``."""
        with self._mutex:
            self._faults.append(_Fault(kind, count, code, persistent))

    def heal(self) -> None:
        with self._mutex:
            self._faults.clear()

    def crash(self, random: Random, keep: float | None = None) -> None:
        """Cut the power to this disk, dropping all handles and locks."""
        with self._mutex:
            self._root = self.crashed(random, keep)._root
            self.kill()

    def crashed(
        self, random: Random, keep: float | None = None, in_order: bool = False
    ) -> SimulatedFiles:
        """Return a copy of the disk as a power failure might leave it.

        Each unsynced sector and directory change survives with probability ``keep``,
        which is random by default. With ``in_order``, appended data survives up to a
        random byte, as on file systems that write the data before the new length.
        """
        if keep is None:
            keep = random.choice((0.0, 1.0, 0.5, 0.9, random.random()))
        after = SimulatedFiles()
        with self._mutex:
            after._root = self._root.crashed(random, keep, in_order)
        return after

    def after_cut(self, outcome: CrashOutcome) -> SimulatedFiles:
        """Like ``crashed``, but ``outcome`` determines what is kept."""
        after = SimulatedFiles()
        with self._mutex:
            after._root = self._root.after_cut(outcome)
        return after

    def kill(self) -> None:
        """Simulate process death: drop all handles and locks but keep the data."""
        with self._mutex:
            self._handles.clear()
            self._locks.clear()

    # Direct access for tests.

    def content(self, path: Path) -> bytes:
        with self._mutex:
            return bytes(self._file(path).live)

    def is_dir(self, path: Path) -> bool:
        with self._mutex:
            return isinstance(self._find(path), _Directory)

    def replace(self, path: Path, content: bytes) -> None:
        """Durably overwrite a file, to simulate corruption."""
        with self._mutex:
            node = self._file(path)
            node.live = bytearray(content)
            node.durable = bytearray(content)
            node.dirty.clear()

    def contents(self, directory: Path) -> dict[str, bytes | None]:
        """Map each relative path in a tree to its data, or None for a directory."""
        with self._mutex:
            return {
                name: bytes(node.live) if isinstance(node, _Inode) else None
                for name, node in _walk(self._dir(directory))
            }

    def losses(self, directory: Path) -> list[Loss]:
        """Compare the result of ``crashed`` or ``after_cut`` with its unchanged source."""
        top = self._dir(directory)
        return [
            Loss(path, text, node)
            for path, node in [(".", top), *_walk(top)]
            if (text := _describe_loss(path, node))
        ]

    def after_losses(self, losses: Iterable[Loss]) -> SimulatedFiles:
        """Return a copy of the disk that has suffered only these of its ``losses``."""
        remains = {_origin(loss.remains): loss.remains for loss in losses}

        def copy(node: _Node) -> _Node:
            kept = remains.get(node, node)
            if isinstance(kept, _Inode):
                return _Inode(kept.live, cast(_Inode, node))
            entries = kept.live if kept is node else _original_entries(kept)
            copies = {name: copy(child) for name, child in entries.items()}
            return _Directory(copies, cast(_Directory, node))

        after = SimulatedFiles()
        with self._mutex:
            after._root = cast(_Directory, copy(self._root))
        return after

    def dirty_files(self, directory: Path) -> tuple[str, ...]:
        """Return the relative paths of the files with unsynced changes."""
        with self._mutex:
            return tuple(
                name
                for name, node in _walk(self._dir(directory))
                if isinstance(node, _Inode) and node.dirty and node.live != node.durable
            )

    def inode(self, file: Path | int) -> object | None:
        """Return the identity of a path or a handle, or None if there is no such file."""
        with self._mutex:
            return (
                self._lookup(file).inode if isinstance(file, int) else self._find(file)
            )

    def open_unnamed(self, directory: Path) -> int:
        """Create a file that is lost unless ``link`` gives it a name, as O_TMPFILE does."""
        with self._mutex:
            self._next_handle += 1
            self._handles[self._next_handle] = _Handle(directory, _Inode())
            return self._next_handle

    def exchange(self, first: Path, second: Path) -> None:
        """Swap two entries; atomically if they are in the same directory."""
        self._begin("rename", second)
        with self._mutex:
            one, other = (self._find(p) or self._file(p) for p in (first, second))
            if first.parent == second.parent:
                self._dir(first.parent).change({first.name: other, second.name: one})
            else:
                self._dir(first.parent).change({first.name: other})
                self._dir(second.parent).change({second.name: one})

    def sync_all(self) -> None:
        """Make every file and directory durable, as ``syncfs`` does."""
        self._begin("sync_all", Path("/"))
        with self._mutex:
            for _, node in [("", self._root), *_walk(self._root)]:
                node.sync()

    def dump(self, directory: Path, target: Path) -> None:
        """Copy a directory tree to the real disk."""
        write_contents(self.contents(directory), target)

    def operation_count(self) -> int:
        return self._operations

    # The ``Files`` interface.

    def make_dir(self, directory: Path) -> None:
        if self.is_dir(directory):
            return
        self._begin("make_dir", directory)
        with self._mutex:
            parent = self._dir(directory.parent)
            if directory.name in parent.live:
                raise _os_error(errno.ENOTDIR, directory)
            parent.change({directory.name: _Directory({})})

    def listdir(self, directory: Path) -> list[str]:
        with self._mutex:
            return sorted(self._dir(directory).live)

    def open(self, path: Path, create: bool = False) -> int:
        if create:
            self._begin("open", path)
        with self._mutex:
            if create:
                if self._find(path) is not None:
                    raise _os_error(errno.EEXIST, path)
                self._dir(path.parent).change({path.name: _Inode()})
            self._next_handle += 1
            self._handles[self._next_handle] = _Handle(path, self._file(path))
            return self._next_handle

    def identify(self, file: Path | int) -> object | None:
        with self._mutex:
            inode = (
                self._lookup(file).inode if isinstance(file, int) else self._find(file)
            )
            return (id(inode), len(inode.live)) if isinstance(inode, _Inode) else None

    def close(self, handle: int) -> None:
        with self._mutex:
            self._lookup(handle)
            del self._handles[handle]

    def size(self, handle: int) -> int:
        with self._mutex:
            return len(self._lookup(handle).inode.live)

    def read(self, handle: int, size: int, offset: int) -> bytes:
        with self._mutex:
            return bytes(self._lookup(handle).inode.live[offset : offset + size])

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        self._begin("pwrite", self._lookup(handle).path, offset, len(data))
        with self._mutex:
            self._lookup(handle).inode.write(data, offset)

    def pwrite_through(self, handle: int, data: bytes, offset: int) -> None:
        """Write to a file that was opened with O_DSYNC."""
        self._begin("pwrite", self._lookup(handle).path, offset, len(data))
        with self._mutex:
            self._lookup(handle).inode.write_through(data, offset)

    def fdatasync(self, handle: int) -> None:
        try:
            self._begin("fdatasync", self._lookup(handle).path)
        except OSError:
            with self._mutex:
                if handle in self._handles:
                    self._lookup(handle).inode.dirty.clear()
                    self._lookup(handle).inode.sync_state = _SYNC_FAILED
            raise
        with self._mutex:
            self._lookup(handle).inode.sync()

    def fallocate(self, handle: int, size: int) -> None:
        self._begin("fallocate", self._lookup(handle).path, 0, size)
        with self._mutex:
            node = self._lookup(handle).inode
            if len(node.live) < size:
                node.resize(size)

    def suits_zeros(self, directory: Path) -> bool:
        return True

    def truncate(self, handle: int, size: int) -> None:
        self._begin("truncate", self._lookup(handle).path, 0, size)
        with self._mutex:
            self._lookup(handle).inode.resize(size)

    def rename(self, source: Path, target: Path) -> None:
        self._begin("rename", target)
        with self._mutex:
            node = self._find(source) or self._file(source)
            if source.parent == target.parent:
                self._dir(target.parent).change({source.name: None, target.name: node})
            else:
                self._dir(target.parent).change({target.name: node})
                self._dir(source.parent).change({source.name: None})

    def link(self, source: Path | int, target: Path) -> None:
        self._begin("link", target)
        with self._mutex:
            if isinstance(source, int):
                inode = self._lookup(source).inode
            else:
                inode = self._file(source)
            self._dir(target.parent).change({target.name: inode})

    def remove(self, path: Path) -> None:
        self._begin("remove", path)
        with self._mutex:
            if not self.is_dir(path):
                self._file(path)
            self._dir(path.parent).change({path.name: None})

    def fsync_dir(self, directory: Path) -> None:
        self._begin("fsync_dir", directory)
        with self._mutex:
            self._dir(directory).sync()

    def lock(self, path: Path) -> _Lock:
        with self._mutex:
            if self._find(path) is None:
                self._dir(path.parent).change({path.name: _Inode()})
            node = self._file(path)
            if node in self._locks and self._locks[node].is_held:
                raise LockedError(f"{path.parent} is already in use")
            self._locks[node] = _Lock()
            return self._locks[node]

    def _begin(self, kind: str, path: Path, offset: int = 0, size: int = 0) -> None:
        """Count an operation, call the hook, and raise any injected error."""
        with self._mutex:
            self._operations += 1
            operation = Operation(self._operations, kind, str(path), offset, size)
            if self.trace is not None:
                self.trace.append(operation)
        if self.before is not None:
            self.before(operation)
        with self._mutex:
            for fault in self._faults:
                if fault.kind != kind:
                    continue
                fault.count -= 1
                if fault.count == 0 or (fault.persistent and fault.count < 0):
                    raise _os_error(fault.code, path)

    def _lookup(self, handle: int) -> _Handle:
        if (entry := self._handles.get(handle)) is None:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        return entry

    def _find(self, path: Path) -> _Node | None:
        node: _Node | None = self._root
        for name in path.parts[1:] if path.anchor else path.parts:
            if not isinstance(node, _Directory):
                return None
            node = node.live.get(name)
        return node

    def _dir(self, path: Path) -> _Directory:
        node = self._find(path)
        if not isinstance(node, _Directory):
            raise _os_error(errno.ENOENT, path)
        return node

    def _file(self, path: Path) -> _Inode:
        node = self._find(path)
        if not isinstance(node, _Inode):
            raise _os_error(errno.ENOENT, path)
        return node


def write_contents(contents: Mapping[str, bytes | None], target: Path) -> None:
    """Create a real directory from the result of ``contents``."""
    target.mkdir()
    for name, content in contents.items():
        if content is None:
            (target / name).mkdir()
        else:
            (target / name).write_bytes(content)


def _walk(directory: _Directory, prefix: str = "") -> Iterator[tuple[str, _Node]]:
    for name, node in directory.live.items():
        yield prefix + name, node
        if isinstance(node, _Directory):
            yield from _walk(node, f"{prefix}{name}/")


def _origin(node: _Node) -> _Node:
    origin = node.origin() if node.origin else None
    assert origin is not None, "the disk before the power failure is gone"
    return origin


def _original_entries(directory: _Directory) -> dict[str, _Node]:
    return {name: _origin(node) for name, node in directory.live.items()}


def _describe_loss(path: str, node: _Node) -> str:
    """Say how a node differs from its origin; return "" if it does not."""
    origin = _origin(node)
    if isinstance(origin, _Inode):
        return f"file {path!r} {origin.sync_state}" if node.live != origin.live else ""
    entries = _original_entries(cast(_Directory, node))
    changes = []
    for name in sorted(entries.keys() | origin.live.keys()):
        if name not in entries:
            changes.append(f"{name!r} was added")
        elif name not in origin.live:
            changes.append(f"{name!r} was removed")
        elif entries[name] is not origin.live[name]:
            changes.append(f"{name!r} was replaced")
    subject = "the plugin's directory" if path == "." else f"directory {path!r}"
    return f"{subject} was not synced after {', '.join(changes)}" if changes else ""


def _resize(buffer: bytearray, size: int) -> None:
    del buffer[size:]
    buffer.extend(bytes(size - len(buffer)))


def _write_at(buffer: bytearray, data: bytes | bytearray, offset: int) -> None:
    buffer.extend(bytes(max(offset - len(buffer), 0)))
    buffer[offset : offset + len(data)] = data


def _os_error(code: int, path: Path) -> OSError:
    return OSError(code, os.strerror(code), str(path))
