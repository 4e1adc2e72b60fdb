"""The data directory as a repair sees it: its notes, its space, and moving its files.

A repair replaces a member's damaged files with a peer's data. It first *sets them
aside*: it moves them to the subdirectory ``damaged``, which is called ``damaged.tmp``
until the move is complete. The next repair deletes them, and so does a snapshot that
needs their space (``make_room``). A *note* is a small file at the top of the directory,
which stays readable when the log and the backend are not (``layout``).

The log and the backend each have a directory, by default in the subdirectory
``member``. Any of these three directories may be on another file system, from which
files cannot be renamed into ``damaged``. Its files then go to its own subdirectory
``.damaged``, and ``damaged`` has a link to that.

Invariants:

1. Files are only renamed, so setting them aside needs no space and loses nothing.
2. Only the files of the last repair are kept.
3. After a crash at any step, the log is either in place, or ``is_set_aside`` holds and
   ``set_aside`` can be called again to finish.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from revstore.common import logs
from revstore.common.directory_lock import DirectoryLock
from revstore.common.platform import make_durable, sync_directory
from revstore.errors import ConfigError, StorageError
from revstore_member.replica.damage.files import Files, Sizes
from revstore_member.replica.damage.notes import Contacts, History, read_note
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout, open_marker
from revstore_member.replica.startup.datadir import (
    ID_FILE,
    LOCK,
    MANIFEST,
    MEMBER,
    UNFINISHED,
    has_data,
    list_contents,
    write_file,
)
from revstore_member.replica.startup.manifest import DAMAGED, Manifest, read_manifest
from revstore_member.replica.storage.snapshot_inbox import FileInbox

LOG = logs.get(__name__)

GROWTH = 1.5
"""While a backend is being filled, it needs this multiple of its final size."""
MOVING = f"{DAMAGED}.tmp"
ELSEWHERE = ".damaged"


class RepairFiles:
    """``files.Files`` on a real disk; that protocol describes the methods.

    ``backend`` names the backend's subdirectory. Omit it only to read or write notes.
    """

    def __init__(
        self, path: Path, wal_dir: Path | None = None, backend: str = ""
    ) -> None:
        self._path = path
        self._member = path / MEMBER
        self.backend_path = self._member / backend
        self._wal_path = wal_dir or self._member / "wal"
        self._places = self._member, self.backend_path, self._wal_path
        """The directories of the snapshot, the backend and the log, as in ``Sizes``."""

    @classmethod
    def of(cls, settings: MemberSettings) -> RepairFiles:
        return cls(settings.data_dir, settings.wal_dir, settings.backend.name)

    def make_inbox(self) -> FileInbox:
        """Return the inbox for a peer's snapshots. It calls ``make_room`` for space."""
        return FileInbox(self._member / "snapshot.in", partial(make_room, self))

    def read_note(self, name: str) -> bytes | None:
        try:
            return (self._path / name).read_bytes()
        except OSError:  # An unreadable note still counts: some only need to exist.
            return b"" if os.path.lexists(self._path / name) else None

    def write_note(self, name: str, content: bytes | None) -> None:
        with self._errors(f"write {name}"):
            if content is not None:
                # Some notes only need to exist. On a full disk, the write may fail, but
                # an empty file can usually still be created.
                (self._path / name).touch(0o600)
                write_file(self._path / name, content)
            else:
                (self._path / name).unlink(missing_ok=True)
                sync_directory(self._path)

    def sizes(self) -> Sizes:
        with self._errors("measure the snapshots"):
            inbox = sum(map(os.path.getsize, self._member.glob("snapshot.*")))
        return Sizes(
            snapshot=inbox,
            backend=_usage(self.backend_path).total(),
            log=_usage(self._wal_path).total(),
            damaged=_usage(self._path / DAMAGED).total(),
        )

    def missing_bytes(self, needs: Sizes, *, keep_damaged: bool) -> int:
        # All three are by device, since the parts may be on different disks.
        deletable = Counter[int]() if keep_damaged else _usage(self._path / DAMAGED)
        needed = Counter[int]()
        free = {}
        sizes = needs.snapshot, needs.backend, needs.log
        with self._errors("measure the free space"):
            for place, size in zip(self._places, sizes, strict=True):
                path = place if place.exists() else self._path
                device = path.stat().st_dev
                free[device] = shutil.disk_usage(path).free
                needed[device] += size
        return sum(
            max(needed[device] - free[device] - deletable[device], 0) for device in free
        )

    def lacks_member(self) -> bool:
        return _lacks_member(self._path)

    def is_set_aside(self) -> bool:
        return is_set_aside(self._path)

    def set_aside(self, *, keep_log: bool) -> None:
        """Move the files. Raises: LockedError if the directory is in use.

        With ``keep_log``, only the backend moves, and the directory's lock is not taken
        here. The caller must have the log open, and so already holds that lock.
        """
        with self._errors("set the files aside"):
            if keep_log:
                # This needs no ``damaged.tmp``. A crash leaves a damaged or empty backend,
                # which the next start replaces anyway.
                self.drop_damaged()
                make_durable(kept := self._path / DAMAGED / MEMBER)
                _move_contents(self.backend_path, kept / self.backend_path.name)
                return
            lock = DirectoryLock(self._path / LOCK)
            try:
                self._move_all()
            finally:
                lock.release()

    def drop_damaged(self) -> None:
        with self._errors("delete the damaged files"):
            for path in (self._path / DAMAGED, *(p / ELSEWHERE for p in self._places)):
                _remove(path)

    def _move_all(self) -> None:
        """Move the whole member. Each step can be repeated after a crash."""
        data_dir = self._path
        member = self._member
        moving = data_dir / MOVING
        if not moving.is_dir():
            if is_set_aside(data_dir):
                return  # An earlier call has finished the move.
            self.drop_damaged()
            make_durable(moving)
        # The manifest goes first, so that no start takes what remains for a whole member.
        # The other three files say that the old data is open, suspect or outdated. They
        # must not apply to the new data.
        names = (MANIFEST, open_marker.NAME, layout.SUSPECT, layout.OUTDATED)
        _move(data_dir, [data_dir / name for name in names], moving)
        make_durable(member)
        _make_target(member, moving / MEMBER)
        parts = {self.backend_path.name: self.backend_path, "wal": self._wal_path}
        places = {path.resolve() for path in parts.values()}
        # With --wal-dir, ``member`` may still have an unused "wal". Rename it, because
        # the real log moves to that name in ``damaged``.
        if os.path.lexists(member / "wal") and (member / "wal").resolve() not in places:
            (member / "wal").rename(member / "wal.unused")
        # Next goes everything in ``member`` but the backend and the log. That includes
        # the spare copy of the manifest, which must not outlast the data either.
        others = [
            path for path in list_contents(member) if path.resolve() not in places
        ]
        _move(member, others, moving / MEMBER)
        for name, path in parts.items():
            _move_contents(path, moving / MEMBER / name)
        for path in (self.backend_path, member / "wal", member):
            with suppress(OSError):  # Links and mount points stay, for the new files.
                path.rmdir()
        moving.rename(data_dir / DAMAGED)
        sync_directory(data_dir)

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            raise StorageError(f"cannot {action} in {self._path}: {exc}") from exc


def make_room(files: Files, is_received: bool) -> None:
    """Delete the files that a repair has set aside, if the new data needs their space.

    The inbox calls this before it receives a snapshot, and with ``is_received`` before
    it installs the snapshot. So the disk never needs room for the old files, the
    snapshot and the new backend all at once.
    """
    if not (sizes := files.sizes()).damaged:
        return
    history = read_note(files, layout.HISTORY, History) or History()
    # Estimate the snapshot's size. The last repair has recorded what it expected, and
    # the damaged files are the next best guess. But this snapshot may come long after
    # that repair, so use the backend's current size if that is larger.
    data_bytes = max(history.copy_bytes or sizes.damaged, sizes.backend)
    if is_received:
        needs = Sizes(backend=int(GROWTH * data_bytes) - sizes.backend)
    else:
        needs = Sizes(snapshot=data_bytes)
    if files.missing_bytes(needs, keep_damaged=True):
        LOG.warn("deleting the damaged files, to make room for a snapshot")
        files.drop_damaged()


def read_contacts(data_dir: Path) -> Contacts | None:
    """Return the saved IDs and peer URLs, or None if they are missing or unreadable."""
    return read_note(RepairFiles(data_dir), layout.CONTACTS, Contacts)


def replace_notes(data_dir: Path, source: Path | None) -> None:
    """Replace all notes with those of ``source``, or with none. Raises: StorageError.

    This is for an offline command that creates a member, perhaps from another directory.
    """
    for name in layout.NOTES:
        content = None if source is None else RepairFiles(source).read_note(name)
        RepairFiles(data_dir).write_note(name, content)


def is_moving(data_dir: Path) -> bool:
    """Return whether ``set_aside`` was interrupted."""
    return (data_dir / MOVING).is_dir()


def check_in_place(data_dir: Path) -> None:
    """Raise ConfigError if a repair has moved some or all of the files."""
    if is_moving(data_dir):
        raise ConfigError(
            f"a repair was interrupted while it moved the files of {data_dir}; start "
            f"the member once, which moves the rest to {data_dir / DAMAGED}"
        )
    if is_set_aside(data_dir):
        raise ConfigError(
            f"{data_dir} has no data: a repair has moved it to {data_dir / DAMAGED}"
        )


def is_set_aside(data_dir: Path) -> bool:
    """Return whether a repair has begun to move the log, but not yet replaced it."""
    if is_moving(data_dir):
        return True
    return (data_dir / DAMAGED).is_dir() and _lacks_member(data_dir)


def find_manifest(data_dir: Path) -> Manifest | None:
    """Return the manifest, even in the middle of a repair. Raises: StorageError."""
    places = [data_dir]
    if is_set_aside(data_dir):
        places += [data_dir / MOVING, data_dir / DAMAGED]
    return next(map(read_manifest, filter(has_data, places)), None)


def _lacks_member(data_dir: Path) -> bool:
    """Return whether there is no member, or only the remains of creating one."""
    if has_data(data_dir):  # It has a manifest.
        return False
    # The directories of the log and of the backend each have an ``ID_FILE``. If one is
    # there, this is a member that has lost its manifest, unless the file ``UNFINISHED``
    # shows that its creation was interrupted.
    has_files = any(data_dir.glob(f"{MEMBER}/*/{ID_FILE}"))
    return not has_files or (data_dir / UNFINISHED).exists()


def _usage(directory: Path) -> Counter[int]:
    """Return the bytes that a directory's files take, by device."""
    usage = Counter[int]()
    for parent, children, names in os.walk(directory, followlinks=True):
        # Skip ``.damaged``, which is counted through its link in ``damaged``.
        children[:] = set(children) - {ELSEWHERE}
        for name in names:
            with suppress(OSError):  # An engine may delete it meanwhile.
                status = Path(parent, name).stat()
                usage[status.st_dev] += status.st_blocks * 512
    return usage


def _move_contents(source: Path, target: Path) -> None:
    if source.is_dir():
        _make_target(source, target)
        _move(source, list_contents(source), target)


def _make_target(source: Path, target: Path) -> None:
    """Create ``target`` so that the files in ``source`` can be renamed into it.

    It is a directory if both are on one mount, and else a link to ``source/.damaged``.
    """
    if target.is_dir():
        return
    local = source.resolve() / ELSEWHERE
    _remove(local)
    make_durable(local)
    try:
        # A rename fails across mounts. Comparing device numbers would not predict that,
        # since two mounts may share one. So try it with this empty directory.
        local.rename(target)
    except OSError as exc:
        if exc.errno != errno.EXDEV:
            raise
        target.symlink_to(local)
    sync_directory(target.parent)


def _move(source: Path, paths: list[Path], target: Path) -> None:
    for path in paths:
        with suppress(FileNotFoundError):
            path.rename(target / path.name)
    sync_directory(target)
    sync_directory(source)


def _remove(directory: Path) -> None:
    if directory.exists():
        shutil.rmtree(directory)
        sync_directory(directory.parent)
