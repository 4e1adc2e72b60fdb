"""Moves a damaged member's files out of the way, so that it can take a peer's data.

In etcd, an operator would move the ``member`` directory away by hand. Here a repair does
that, and must survive a crash at any step. It *sets the files aside*:

    revstore.json      ->  damaged/revstore.json
    member/wal/        ->  damaged/member/wal/
    member/<backend>/  ->  damaged/member/<backend>/

``revstore.json``, the *manifest*, marks the directory as having a member. Until the move
is complete, ``damaged`` is called ``damaged.tmp``.

``RepairFiles`` also measures the disk's space, and reads and writes *notes*: small files
at the top of the data directory, such as ``cluster.json`` with the peers' URLs. They stay
readable when the log and the backend are not. ``layout`` lists them.

Invariants:

1. Files are only renamed, so setting them aside needs no space and loses nothing.
2. Only the files of the last repair are kept, and only until a snapshot needs their
   space (``make_room``).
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
from typing import TYPE_CHECKING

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

if TYPE_CHECKING:
    from revstore.interfaces.layer import Layer

LOG = logs.get(__name__)

GROWTH = 1.5
"""While a backend is being filled, it needs this multiple of its final size."""
MOVING = f"{DAMAGED}.tmp"
"""The name of ``damaged`` until all files have arrived in it."""
ELSEWHERE = ".damaged"
"""Takes the files that are on another disk than ``damaged``; see ``_make_target``."""


class RepairFiles:
    """A data directory on a real disk. The protocol ``Files`` describes the methods.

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
        """The directories of a received snapshot, of the backend and of the log. Each
        may be on a disk of its own.
        """

    @classmethod
    def of(cls, settings: MemberSettings) -> RepairFiles:
        return cls(settings.data_dir, settings.wal_dir, settings.backend.name)

    def make_inbox(self, layers: Layer | None) -> FileInbox:
        """Return the inbox for a peer's snapshots. It calls ``make_room`` for space."""
        path = self._member / "snapshot.in"
        return FileInbox(path, partial(make_room, self), layers)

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
        # Count by device: free space on the log's disk is of no use to the backend.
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

        ``keep_log`` is for a member whose log is intact, and moves only the backend.
        The caller must then have the log open, and so already holds the directory's lock.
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
        moving = data_dir / MOVING
        if not moving.is_dir():
            if is_set_aside(data_dir):
                return  # An earlier call has finished the move.
            self.drop_damaged()
            make_durable(moving)
        # The manifest goes first. Otherwise, a crash could leave it with half of the
        # log's files, and the directory would still look like a whole member. The other
        # three files say that the old data is open, may be damaged, or has lost entries.
        # They must not apply to the new data.
        names = (MANIFEST, open_marker.NAME, layout.SUSPECT, layout.OUTDATED)
        _move(data_dir, [data_dir / name for name in names], moving)
        self._move_member_directory(moving / MEMBER)
        moving.rename(data_dir / DAMAGED)
        sync_directory(data_dir)

    def _move_member_directory(self, target: Path) -> None:
        """Move the contents of ``member`` to ``target``, and the log wherever it is.

        ``member``, the backend's directory and the log's may each be a mount point or a
        link. So this moves their contents, and not the directories themselves.
        """
        member = self._member
        make_durable(member)
        _make_target(member, target)
        by_name = {self.backend_path.name: self.backend_path, "wal": self._wal_path}
        backend_and_log = {path.resolve() for path in by_name.values()}
        # With --wal-dir, ``member`` may still have an unused "wal". Rename it, because
        # the real log moves to that name in ``target``.
        wal = member / "wal"
        if os.path.lexists(wal) and wal.resolve() not in backend_and_log:
            wal.rename(member / "wal.unused")
        # These include the spare copy of the manifest, so they go before the data too.
        others = [
            path
            for path in list_contents(member)
            if path.resolve() not in backend_and_log
        ]
        _move(member, others, target)
        for name, path in by_name.items():
            _move_contents(path, target / name)
        for path in (self.backend_path, wal, member):
            with suppress(OSError):  # Links and mount points stay, for the new files.
                path.rmdir()

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            raise StorageError(f"cannot {action} in {self._path}: {exc}") from exc


def make_room(files: Files, is_received: bool) -> None:
    """Delete the files that a repair has set aside, if the new data needs their space.

    A repair has set 4 GB aside. The peer's snapshot takes another 4 GB, and the backend
    that is filled from it up to 6 GB (``GROWTH``). The disk need not hold all 14 GB. So
    this is called before a snapshot is received, to check that it fits, and again with
    ``is_received``, to check that the backend does.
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

    Normally, it is a directory. But with ``--wal-dir=/ssd/wal`` on a disk of its own,
    the log cannot be renamed into ``damaged``. It then goes to ``/ssd/wal/.damaged``, and
    ``target`` is a link to that.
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
