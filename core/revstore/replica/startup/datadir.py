"""The data directory: its layout, manifest and lock.

::

    <data-dir>/            0700
        revstore.json      the manifest: format number, plugins, directory ID
        lock               locked by the process that has the directory open
        open               exists while the directory is open; see ``open_marker``
        member/wal/        the write-ahead log, unless ``wal-dir`` is set
        member/<backend>/  the backend's files

The server and the embedded library share this layout. Invariants:

1. The manifest exists only if the directory is complete; until then it is named
   ``revstore.json.new``. An interrupted or failed creation is rolled back.
2. The log and backend directories record the data directory's ID. This detects
   subdirectories copied from elsewhere, as well as an unmounted WAL disk.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any

from revstore.common.directory_lock import DirectoryLock
from revstore.common.platform import (
    check_platform,
    make_durable,
    sync_directory,
    sync_file,
)
from revstore.errors import ConfigError, FormatError, StorageError
from revstore.replica.startup.open_marker import (
    check_not_copied,
    remove_marker,
    set_marker,
)
from revstore.version import DATA_FORMAT, revstore_version

MANIFEST = "revstore.json"
UNFINISHED = "revstore.json.new"
LOCK = "lock"
MEMBER = "member"
ID_FILE = "directory.id"


class DataDir:
    """An open, locked data directory."""

    def __init__(
        self, path: Path, wal_dir: Path | None, backend: str, wal: str
    ) -> None:
        """Open and lock the directory, or begin creating it; see ``complete``.

        Raises:
            LockedError: the directory is already open.
            FormatError: the directory uses a newer format.
            ConfigError: the directory was created with a different backend or WAL
                plugin, or its log is missing.
            StorageError: the directory cannot be created or read.
        """
        # Resolve symbolic links now: they could change while the store is open.
        path = Path(os.path.realpath(path))
        self.path = path
        self.backend_path = path / MEMBER / backend
        self.wal_path = Path(os.path.realpath(wal_dir or path / MEMBER / "wal"))
        self._lock: DirectoryLock | None = None
        self._unfinished = self._marked = False
        self._new_lock = not (path / LOCK).exists()
        self._new_directories = [*_missing_dirs(path), *_missing_dirs(self.wal_path)]
        check_platform()
        try:
            make_durable(path)
            self._lock = DirectoryLock(path / LOCK)
            if (path / MANIFEST).exists():
                self._open(backend, wal)
            else:
                self._create(backend, wal)
        except OSError as exc:
            self.close()
            raise StorageError(f"data directory {path}: {exc}") from exc
        except BaseException:
            self.close()
            raise

    def _open(self, backend: str, wal: str) -> None:
        manifest = read_manifest(self.path)
        check_not_copied(self.path)
        for kind, expected in (("backend", backend), ("wal", wal)):
            actual = manifest.get(kind)
            if actual != expected:
                raise ConfigError(
                    f"data directory {self.path} was created with {kind} {actual!r}; "
                    f"keep that setting, or use a new directory for {expected!r}"
                )
        self._check_ids(manifest)
        for subdir in (self.backend_path, self.wal_path):
            make_durable(subdir)
        self._mark_open()

    def _mark_open(self) -> None:
        """Set the open marker. From here on, ``close`` has nothing to roll back."""
        self._unfinished = self._new_lock = False
        self._new_directories.clear()
        self._marked = True
        set_marker(self.path)

    def _check_ids(self, manifest: dict[str, Any]) -> None:
        """Check invariant 2. The backend may be missing if the log is complete."""
        expected = manifest.get("id")
        if _read_id(self.backend_path) not in (expected, None):
            raise ConfigError(
                f"{self.backend_path} was copied from another data directory; restore "
                f"all of {self.path} from one backup"
            )
        actual = _read_id(self.wal_path)
        if expected == actual:
            return
        problem = "belongs to another data directory" if actual else "has no log"
        raise ConfigError(
            f"data directory {self.path} needs its write-ahead log, but "
            f"{self.wal_path} {problem}; mount the log's disk, or point wal-dir at the "
            f"log (originally in {manifest.get('wal_dir', 'the data directory')})"
        )

    # ----- creating a directory

    @property
    def is_new(self) -> bool:
        """True if the directory is still being created; see ``complete``."""
        return self._unfinished

    def _create(self, backend: str, wal: str) -> None:
        self._remove_unfinished()
        if (self.path / MEMBER).exists():
            raise ConfigError(
                f"{self.path} has a {MEMBER!r} directory but no {MANIFEST}: it was not "
                "created by revstore. If it belongs to etcd, stop etcd and convert "
                f"it: revstore migrate {self.path} --data-dir NEW"
            )
        _check_separate(self.path, self.wal_path)
        if self.wal_path.is_dir() and _list_files(self.wal_path):
            raise ConfigError(
                f"data directory {self.path} is new, but {self.wal_path} is not "
                "empty; set wal-dir to an empty directory, or data-dir to the one "
                "that this log belongs to"
            )
        with suppress(PermissionError):
            # A killed process may have created the directory without syncing it.
            sync_directory(self.path.parent)
        directory_id = secrets.token_hex(8)
        self._unfinished = True
        manifest = {
            "format": DATA_FORMAT,
            "backend": backend,
            "wal": wal,
            "revstore": revstore_version(),
            "id": directory_id,
            "wal_dir": str(self.wal_path),
        }
        _write(self.path / UNFINISHED, json.dumps(manifest, indent=2))
        for subdir in (self.backend_path, self.wal_path):
            make_durable(subdir)
            _write(subdir / ID_FILE, directory_id)

    def complete(self) -> None:
        """Finish creating the directory, if it is new. Raises: StorageError.

        This must be called before any write is acknowledged.
        """
        if not self._unfinished:
            return
        try:
            (self.path / UNFINISHED).rename(self.path / MANIFEST)
            self._mark_open()
            sync_directory(self.path)
        except OSError as exc:
            raise StorageError(f"data directory {self.path}: {exc}") from exc

    def _remove_unfinished(self) -> None:
        """Roll back an interrupted creation. Raises: OSError."""
        if not (self.path / UNFINISHED).exists():
            return
        manifest = read_manifest(self.path, UNFINISHED)
        log = Path(manifest["wal_dir"])
        # Another data directory may have claimed the log directory in the meantime.
        if _read_id(log) == manifest["id"]:
            _clear_directory(log)
        if (self.path / MEMBER).exists():
            shutil.rmtree(self.path / MEMBER)
            sync_directory(self.path)
        (self.path / UNFINISHED).unlink()

    def close(self) -> None:
        """Release the lock and roll back an incomplete creation. Idempotent."""
        lock, self._lock = self._lock, None
        if lock is not None:
            if self._unfinished:
                # If this fails, the next process to open the directory will retry.
                with suppress(OSError, StorageError):
                    self._remove_unfinished()
            if self._marked:
                remove_marker(self.path)
            lock.release(remove=self._new_lock)
        while self._new_directories:
            with suppress(OSError):
                self._new_directories.pop().rmdir()


def read_manifest(path: Path, name: str = MANIFEST) -> dict[str, Any]:
    """Read a manifest. Raises: FormatError if it is corrupt or too new."""
    try:
        manifest = json.loads((path / name).read_text())
        format_version = int(manifest["format"])
    except (ValueError, KeyError, TypeError) as exc:
        raise FormatError(f"{path / name} is corrupt: {exc}") from exc
    if format_version > DATA_FORMAT:
        raise FormatError(
            f"data directory {path} has format {format_version}, but this version supports up "
            f"to {DATA_FORMAT}; upgrade revstore (the data was written by "
            f"{manifest.get('revstore', 'a newer version')})"
        )
    return dict(manifest)


def has_data(path: Path) -> bool:
    """Return whether the path is a complete data directory."""
    return (path / MANIFEST).exists()


def manifest_backend(path: Path) -> str | None:
    """Return the directory's backend name, or None if there is no data yet."""
    name = read_manifest(path).get("backend") if has_data(path) else None
    return name if isinstance(name, str) else None


def _check_separate(path: Path, wal_dir: Path) -> None:
    member = path / MEMBER
    if wal_dir == member / "wal":
        return
    if wal_dir in (path, *path.parents, member) or member in wal_dir.parents:
        raise ConfigError(
            f"wal-dir {wal_dir} and data-dir {path} overlap; set wal-dir to a "
            "separate directory"
        )


def _missing_dirs(path: Path) -> list[Path]:
    """Return the directories to create for a path, outermost first."""
    return [parent for parent in (*reversed(path.parents), path) if not parent.exists()]


def _list_files(directory: Path) -> list[Path]:
    """List a directory, skipping hidden files and ``lost+found``."""
    return [
        path
        for path in directory.iterdir()
        if path.name != "lost+found" and not path.name.startswith(".")
    ]


def _clear_directory(directory: Path) -> None:
    """Remove all files. The ID file goes last because it records their owner."""
    for path in sorted(_list_files(directory), key=lambda path: path.name == ID_FILE):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def _read_id(log: Path) -> str | None:
    try:
        return (log / ID_FILE).read_text().strip()
    except FileNotFoundError:
        return None


def _write(path: Path, text: str) -> None:
    """Write a small file atomically and durably. Raises: OSError."""
    partial = path.with_name(f".{path.name}.tmp")
    try:
        with open(partial, "w", opener=_open_private) as file:
            file.write(text)
            file.flush()
            sync_file(file.fileno())
        partial.rename(path)
    except BaseException:
        partial.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
