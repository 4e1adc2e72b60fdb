"""A member's simulated storage: WAL, backend and snapshot inbox.

Everything written survives a process exit, but only synced data is guaranteed to
survive a power failure. The backend then keeps some prefix of its unsynced batches
(B-01, B-07), and ``SimulatedFiles`` decides how much of the WAL is left.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from io import BytesIO
from pathlib import Path
from random import Random
from typing import Any, BinaryIO

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import (
    Backend,
    BackendCapabilities,
    BackendStats,
    Durability,
    WriteBatch,
)
from revstore.interfaces.consensus import Consensus, ConsensusStart
from revstore.interfaces.layer import Layer
from revstore.interfaces.policy import Policy
from revstore.interfaces.wal import OnDurable
from revstore.types import Entry, HardState
from revstore_conformance.simulated_disk import Operation, PowerCut, SimulatedFiles
from revstore_member.replica.startup.layout import OUTDATED, SUSPECT
from revstore_member.state.mvcc.tables import META
from revstore_memory.backend import MemoryBackend, Tables
from revstore_memory.table import Table
from revstore_sim.consensus import plugins
from revstore_sim.world import World
from revstore_wal.log import SegmentWal
from revstore_wal.options import SegmentOptions

WAL_DIRECTORY = Path("/wal")
DAMAGE_ATTEMPTS = 5
COPY_BYTES = 1000
"""The space that a backend or a snapshot takes; computing real sizes is slow."""
LARGE_DISK_BYTES = 10 * COPY_BYTES


class Disk:
    """The data that outlives a member's process."""

    def __init__(self, segment_bytes: int, on_cut: Callable[[], None]) -> None:
        """``on_cut`` is called when a scheduled power failure hits."""
        self.files = SimulatedFiles()
        self.files.before = self._before_file
        self.segment_bytes = segment_bytes
        self.tables: list[Tables] = []
        """The backend's contents at its last sync, and after each later batch."""
        self.inbox: bytes | None = None
        """The received snapshot that has not been installed yet."""
        self.notes: dict[str, bytes | None] = {}
        self.capacity_bytes, self.damaged_bytes = LARGE_DISK_BYTES, 0
        self.is_set_aside = False
        """True from when a repair moves the log until a new one is complete."""
        self.is_unreadable = self.breaks_after_write = False
        """The engine reports damage instead of opening or measuring the backend."""
        self.operations_until_power_cut = 0
        """0 if no power failure is scheduled."""
        self.fail_sync = False
        """Make the next WAL sync fail."""
        self.fail_write = False
        """Make the next backend write fail."""
        self.failed = False
        """True if a fault has occurred since the member was started."""
        self.dead = False
        self._on_cut = on_cut
        self._synced_from: dict[str, int] = {}
        self._unsynced_from: dict[str, int] = {}

    def before(self) -> None:
        """Raise PowerCut if the power is out. Call this before every disk change."""
        if self.operations_until_power_cut:
            self.operations_until_power_cut -= 1
            if not self.operations_until_power_cut:
                self.dead = True
                self._on_cut()
        if self.dead:
            raise PowerCut

    def _before_file(self, operation: Operation) -> None:
        self.before()
        if self.fail_sync and operation.kind == "fdatasync":
            self.fail_sync = False
            self.failed = True
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        if operation.kind == "pwrite":
            self._unsynced_from.setdefault(operation.path, operation.offset)
        elif operation.kind == "fdatasync":
            start = self._unsynced_from.pop(operation.path, None)
            if start is not None:
                self._synced_from[operation.path] = start

    def backend_bytes(self) -> int:
        has_rows = bool(self.tables) and any(
            self.tables[-1][META].runs(b"", None, False)
        )
        return COPY_BYTES if has_rows or self.is_unreadable else 0

    def free_bytes(self) -> int:
        used = self.backend_bytes() + COPY_BYTES * (self.inbox is not None)
        return self.capacity_bytes - used - self.damaged_bytes

    def remove_backend(self) -> None:
        self.tables = []
        self.is_unreadable = self.breaks_after_write = False

    def remove_log(self) -> None:
        self.replace_log(SimulatedFiles())
        self.inbox, self.is_set_aside = None, True
        self.notes[OUTDATED] = self.notes[SUSPECT] = None

    def replace_log(self, files: SimulatedFiles) -> None:
        self.files, files.before = files, self._before_file
        self._synced_from.clear()
        self._unsynced_from.clear()

    def check_readable(self) -> None:
        if self.is_unreadable:
            raise CorruptionError("simulated: the engine's own structures are damaged")

    def in_tail(self, path: str, offset: int) -> bool:
        """Return True if an offset is in or after a file's last synced batch.

        Corruption there cannot be distinguished from a torn write.
        """
        return offset >= self._synced_from.get(path, 0)

    def before_write(self) -> None:
        """Called before a batch is written. Raises: PowerCut, StorageError."""
        self.before()
        if self.fail_write:
            self.fail_write = False
            self.failed = True
            raise StorageError("simulated: the backend's device failed")

    def _reset_faults(self) -> None:
        self.dead = False
        self.operations_until_power_cut = 0
        self.fail_sync = self.fail_write = self.failed = False

    def cut_power(self, random: Random) -> None:
        """Simulate a power failure, which loses unsynced data."""
        self._reset_faults()
        self.files.crash(random)
        self.files.before = self._before_file
        if self.tables:
            self.tables = [random.choice(self.tables)]

    def end_process(self) -> None:
        """Simulate a process exit, which loses no written data."""
        self._reset_faults()
        self.files.kill()


class SimulatedBackend(MemoryBackend):
    """The memory backend on a simulated disk."""

    capabilities = BackendCapabilities(
        durability_max=Durability.SYNC, persistent=True, verify=True
    )

    def __init__(self, keyspaces: Sequence[str], disk: Disk) -> None:
        disk.check_readable()
        super().__init__(keyspaces)
        self._disk = disk
        if disk.tables:
            self._tables = disk.tables[-1]
        else:
            disk.tables.append({name: Table([]) for name in keyspaces})

    def write(self, batch: WriteBatch, durability: Durability) -> None:
        self._disk.before_write()
        super().write(batch, durability)
        self._disk.tables.append(self._open_tables())
        self._disk.is_unreadable |= self._disk.breaks_after_write
        if durability is Durability.SYNC:
            self.sync()

    def sync(self) -> None:
        self._disk.before()
        del self._disk.tables[:-1]

    def stats(self) -> BackendStats:
        self._disk.check_readable()
        return BackendStats(COPY_BYTES, COPY_BYTES)


@dataclass(eq=False)
class SimulatedSpool:
    """A snapshot that is being received; lost when the process exits."""

    _disk: Disk
    _data: bytearray = field(default_factory=bytearray)
    _finished: bool = False

    def write(self, piece: bytes) -> None:
        self._disk.before()
        self._data += piece

    def finish(self) -> None:
        self._disk.before()
        self._finished = True

    def open(self) -> BinaryIO:
        return BytesIO(self._data)

    def commit(self) -> None:
        assert self._finished, "the committed snapshot has not been synced"
        self._disk.before()
        self._disk.inbox = bytes(self._data)

    def discard(self) -> None:
        """See ``Spool``."""


@dataclass(eq=False)
class SimulatedInbox:
    _disk: Disk
    _make_room: Callable[[bool], None]

    def prepare_install(self) -> None:
        self._make_room(True)

    def spool(self) -> SimulatedSpool:
        self._make_room(False)
        if self._disk.free_bytes() < COPY_BYTES:
            raise StorageError(f"simulated: {os.strerror(errno.ENOSPC)}")
        return SimulatedSpool(self._disk)

    def open(self) -> BinaryIO | None:
        snapshot = self._disk.inbox
        return None if snapshot is None else BytesIO(snapshot)

    def clear(self) -> None:
        self._disk.before()
        self._disk.inbox = None


class SimulatedWal(SegmentWal):
    """The "segment" WAL on simulated files; the shell decides when it syncs."""

    def __init__(
        self, metadata: bytes, disk: Disk, on_append: Callable[[], None]
    ) -> None:
        """``on_append`` must schedule a call to ``drain``."""
        self._on_append = on_append
        options = SegmentOptions(segment_bytes=disk.segment_bytes)
        super().__init__(WAL_DIRECTORY, metadata, False, options, disk.files)
        self.newest_state = self.recovery().hard_state
        """The most recently appended hard state."""
        self.durable_state = self.newest_state
        """The term and vote that would survive a power failure."""
        self.durable_index = self.last_index()
        """The last index that would survive a power failure."""

    def append(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        super().append(hard_state, entries, on_durable)
        if hard_state is not None:
            self.newest_state = hard_state
        if entries:
            # Replaced entries are lost, whether or not the new ones are durable yet.
            self.durable_index = min(self.durable_index, entries[0].index - 1)
        self._on_append()

    def append_here(
        self,
        hard_state: HardState | None,
        entries: Sequence[Entry],
        on_durable: OnDurable | None = None,
    ) -> None:
        self.append(hard_state, entries, on_durable)
        self.drain()

    def sync(self) -> None:
        super().sync()
        self.durable_state = self.newest_state
        self.durable_index = self.last_index()

    def drain(self) -> None:
        """Write and sync all appends; errors are passed to their callbacks."""
        with suppress(StorageError):
            self.sync()


@dataclass(eq=False)
class SimulatedPlugins:
    """Creates a member's plugins on its simulated disk."""

    _disk: Disk
    _drain: Callable[[], None]

    def make_backend(
        self,
        name: str,
        directory: Path,
        keyspaces: Sequence[str],
        options: object = None,
    ) -> Backend:
        return SimulatedBackend(keyspaces, self._disk)

    def make_wal(
        self,
        name: str,
        directory: Path,
        metadata: bytes,
        threaded: bool,
        options: object = None,
    ) -> SimulatedWal:
        return SimulatedWal(metadata, self._disk, self._drain)

    def make_consensus(
        self, name: str, start: ConsensusStart, options: Mapping[str, Any] | None = None
    ) -> Consensus:
        return plugins().make_consensus(name, start, options)

    def make_policy(
        self, name: str, options: Mapping[str, Any] | None = None
    ) -> Policy:
        return plugins().make_policy(name, options)

    def make_layer(self, name: str, options: Mapping[str, Any] | None = None) -> Layer:
        return plugins().make_layer(name, options)


def check_corruption_detection(
    world: World, name: str, disk: Disk, random: Random
) -> None:
    """Flip one bit in a copy of the WAL; the flip must be detected or harmless."""
    if (path := _pick_segment(disk, random)) is None:
        return
    content, expected = disk.files.content(path), _recover_copy(disk, random)
    offset = _flip_bit(disk, path, random)
    try:
        actual = _recover_copy(disk, random)
    except CorruptionError:
        world.counters["fault: WAL corruption, detected"] += 1
    else:
        world.counters["fault: WAL corruption, harmless"] += 1
        if actual != expected and not disk.in_tail(str(path), offset):
            world.fail(
                "corruption detection", f"{name} recovered {actual}, not {expected}"
            )
    disk.files.replace(path, content)


def damage_wal(disk: Disk, random: Random) -> bool:
    """Flip a bit that the next start will notice; return False if none was found."""
    for _ in range(DAMAGE_ATTEMPTS):
        if (path := _pick_segment(disk, random)) is None:
            continue
        content = disk.files.content(path)
        _flip_bit(disk, path, random)
        try:
            _recover_copy(disk, random)
        except CorruptionError:
            return True
        disk.files.replace(path, content)
    return False


def _pick_segment(disk: Disk, random: Random) -> Path | None:
    files = disk.files
    names = files.listdir(WAL_DIRECTORY) if files.is_dir(WAL_DIRECTORY) else []
    if not (segments := sorted(n for n in names if n.endswith(".wal"))):
        return None
    path = WAL_DIRECTORY / random.choice(segments)
    return path if len(files.content(path).rstrip(b"\0")) >= 64 else None


def _flip_bit(disk: Disk, path: Path, random: Random) -> int:
    content = bytearray(disk.files.content(path))
    offset = random.randrange(len(content.rstrip(b"\0")))
    content[offset] ^= 1 << random.randrange(8)
    disk.files.replace(path, bytes(content))
    return offset


def _recover_copy(disk: Disk, random: Random) -> tuple[int, int, int]:
    options = SegmentOptions(segment_bytes=disk.segment_bytes)
    copy = disk.files.crashed(random, 1.0)
    with closing(SegmentWal(WAL_DIRECTORY, b"", False, options, copy)) as wal:
        state = wal.recovery().hard_state
        return state.term, state.commit, wal.recovery().last_index
