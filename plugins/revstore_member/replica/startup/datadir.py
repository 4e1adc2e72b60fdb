"""Opens, locks and creates a data directory; ``layout`` draws its files.

Invariants:

1. The manifest exists only if the directory is complete; until then it is named
   ``revstore.json.new``. An interrupted or failed creation is rolled back.
2. The log and backend directories record the data directory's ID. This detects
   subdirectories copied from elsewhere, as well as an unmounted WAL disk.
3. An existing directory is not changed before ``complete``, apart from its lock,
   a ``conversion``, ``migrations`` and ``record_layers``.
4. The manifest has a sample of each form in which the layers have written.
"""

from __future__ import annotations

import json
import os
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from revstore.common import logs
from revstore.common.damage import damaged
from revstore.common.directory_lock import DirectoryLock
from revstore.common.platform import (
    check_platform,
    make_durable,
    sync_directory,
    sync_file,
)
from revstore.errors import ConfigError, StorageError
from revstore.version import revstore_version
from revstore_member.replica.startup.manifest import (
    INCOMING,
    JUMPS,
    LAYERS,
    MANIFEST,
    SPARE,
    STAGED,
    SWITCHING,
    UNFINISHED,
    Manifest,
    check_layers,
    has_data,
    is_foreign,
    is_intact,
    manifest_backend,
    read_manifest,
    save_spare,
    with_format,
)
from revstore_member.replica.startup.neighbors import nested_stores
from revstore_member.replica.startup.open_marker import (
    check_not_copied,
    remove_marker,
    set_marker,
)
from revstore_member.state.migrations import mark_manifest

if TYPE_CHECKING:
    from revstore_member.layers.stack import Layers

__all__ = [
    "ID_FILE",
    "LOCK",
    "MANIFEST",
    "MEMBER",
    "UNFINISHED",
    "DataDir",
    "check_ids",
    "has_data",
    "list_contents",
    "manifest_backend",
    "read_manifest",
    "write_file",
]

LOG = logs.get(__name__)

LOCK = "lock"
MEMBER = "member"
ID_FILE = "directory.id"
CONVERTING = "member/converting"


class DataDir:
    """An open, locked data directory."""

    def __init__(
        self,
        path: Path,
        wal_dir: Path | None,
        backend: str,
        wal: str,
        layers: Layers | None = None,
        *,
        jumps: bool = False,
    ) -> None:
        """Open and lock the directory, or begin creating it; see ``complete``.

        ``jumps`` says that a new directory's store will jump; see ``manifest.JUMPS``.

        Raises:
            LockedError: the directory is already open.
            FormatError: the directory uses a newer format.
            ConfigError: the directory was created with a different backend or WAL
                plugin, its log is missing, or ``layers`` cannot read it.
            StorageError: the directory cannot be created or read.
        """
        # Resolve symbolic links now: they could change while the store is open.
        path = Path(os.path.realpath(path))
        self.path = path
        self.backend_path = path / MEMBER / backend
        self.wal_path = Path(os.path.realpath(wal_dir or path / MEMBER / "wal"))
        self.layers = layers
        """All that is stored in the directory must pass through these."""
        self._given_wal_dir = wal_dir
        self._lock: DirectoryLock | None = None
        self._unfinished = self._marked = False
        self._log_files: set[Path] = set()
        self._new_lock = not (path / LOCK).exists()
        self._new_directories = [*_missing_dirs(path), *_missing_dirs(self.wal_path)]
        check_platform()
        try:
            make_durable(path)
            self._lock = DirectoryLock(path / LOCK)
            if has_data(path):
                self._open(backend, wal)
            else:
                self._create(backend, wal, jumps)
        except OSError as exc:
            from revstore.common.file_kinds import file_kind

            self.close()
            reason = f"it is {file_kind(path)}" if os.path.isfile(path) else exc
            raise StorageError(f"data directory {path}: {reason}") from exc
        except BaseException:
            self.close()
            raise

    def _open(self, backend: str, wal: str) -> None:
        manifest = read_manifest(self.path)
        check_layers(self.path, manifest, self.layers)
        check_not_copied(self.path)
        wanted = {"backend": backend, "wal": wal}
        if changes := {k: name for k, name in wanted.items() if name != manifest[k]}:
            raise self._other_plugins_error(manifest, changes)
        check_ids(self.path, self.backend_path, self.wal_path, manifest)
        for subdir in (self.backend_path, self.wal_path):
            make_durable(subdir)
        if manifest.get(SWITCHING):
            self._finish_switch()
        self._log_files = set(_list_files(self.wal_path))
        self._keep()

    def _other_plugins_error(
        self, manifest: Manifest, changes: dict[str, str]
    ) -> ConfigError:
        # Only a refused start needs this module.
        from revstore_member.replica.startup.hints import migrate_command

        command = migrate_command(self.path, changes, self._given_wal_dir)
        advice = f"copy it with '{command}'"
        if "wal" not in changes:
            advice = (
                "set convert-backend (convert_backend=True in Python) to convert it in "
                f"place, or {advice}"
            )
        differences = ", and ".join(
            f"{kind} {manifest[kind]!r}, not {name!r}" for kind, name in changes.items()
        )
        return ConfigError(
            f"data directory {self.path} was created with {differences}. "
            f"To keep that, leave the setting out. To change it, {advice}"
        )

    def _keep(self) -> None:
        """Keep the directory: from now on, ``close`` rolls nothing back."""
        self._unfinished = self._new_lock = False
        self._new_directories.clear()

    # ----- creating a directory

    @property
    def is_new(self) -> bool:
        """True if the directory is still being created; see ``complete``."""
        return self._unfinished

    def _create(self, backend: str, wal: str, jumps: bool) -> None:
        self._remove_unfinished()
        if any(self.path.glob(f"{MEMBER}/*/{ID_FILE}")):
            raise damaged(self.path / MANIFEST, "is missing")
        member = self.path / MEMBER
        if member.exists() and not _is_vacant(member, self.backend_path):
            plugins = {"backend": backend, "wal": wal}
            # Only a refused start needs this module.
            from revstore_member.replica.startup.hints import migrate_command

            command = migrate_command(self.path, plugins, self._given_wal_dir)
            raise ConfigError(
                f"{self.path} has a {MEMBER!r} directory but no {MANIFEST}: it was not "
                "created by revstore. If it belongs to etcd, stop etcd and convert "
                f"it: {command}"
            )
        _check_separate(self.path, self.wal_path)
        if self.wal_path.is_dir() and _list_files(self.wal_path):
            raise ConfigError(
                f"data directory {self.path} is new, but {self.wal_path} is not "
                "empty; set wal-dir to an empty directory, or data-dir to the one "
                "that this log belongs to"
            )
        _warn_if_nested(self.path)
        with suppress(PermissionError):
            # A killed process may have created the directory without syncing it.
            sync_directory(self.path.parent)
        directory_id = os.urandom(8).hex()
        self._unfinished = True
        manifest = {
            "backend": backend,
            "wal": wal,
            "revstore": revstore_version(),
            "id": directory_id,
            "wal_dir": str(self.wal_path),
            LAYERS: self.layers and self.layers.record(),
            JUMPS: jumps,
        }
        write_file(self.path / UNFINISHED, json.dumps(with_format(manifest), indent=2))
        for subdir in (self.backend_path, self.wal_path):
            make_durable(subdir)
            write_file(subdir / ID_FILE, directory_id)

    def complete(self) -> None:
        """Accept the directory: finish creating or repair it, and mark it as open.

        This must be called before any write is acknowledged. Raises: StorageError.
        """
        try:
            is_new = self._unfinished
            if is_new:
                (self.path / UNFINISHED).rename(self.path / MANIFEST)
            self._keep()
            self._marked = True
            set_marker(self.path)
            if is_new:
                sync_directory(self.path)
        except OSError as exc:
            raise StorageError(f"data directory {self.path}: {exc}") from exc
        with suppress(OSError):  # The next start tries again.
            self.drop_other_backend()
        with suppress(OSError):  # A full disk must not prevent a start.
            self._repair_small_files()

    def _repair_small_files(self) -> None:
        """Rewrite the small files that are damaged, lost or in an older format."""
        stored = read_manifest(self.path)
        manifest = mark_manifest(stored)
        save_spare(self.path, manifest)
        if manifest != stored or not is_intact(self.path):
            write_file(self.path / MANIFEST, json.dumps(manifest, indent=2))
        for subdir in (self.backend_path, self.wal_path):
            if _read_id(subdir) != manifest.get("id"):
                write_file(subdir / ID_FILE, manifest.get("id", ""))

    def record_layers(self) -> None:
        """Call this before a write to an existing directory (invariant 4).

        Raises: StorageError.
        """
        if self.layers is None or self._unfinished:
            return
        try:
            stored = read_manifest(self.path)[LAYERS]
            if (record := self.layers.record(stored)) != stored:
                self._change_manifest({LAYERS: record})
        except OSError as exc:
            raise StorageError(f"data directory {self.path}: {exc}") from exc
        if not self.layers.is_uniform(record):
            LOG.warn(
                "older values still need a layer's previous key or options; start "
                "once with convert-backend to rewrite them"
            )

    def _change_manifest(self, changes: dict[str, Any]) -> None:
        """Change the manifest atomically. Raises: OSError."""
        manifest = read_manifest(self.path)
        # The spare overrides the manifest, so first repair the manifest and delete the
        # spare. One rename then makes the change.
        write_file(self.path / MANIFEST, json.dumps(manifest, indent=2))
        (self.path / SPARE).unlink(missing_ok=True)
        sync_directory(self.path / MEMBER)
        manifest = with_format(manifest | changes | {"revstore": revstore_version()})
        write_file(self.path / MANIFEST, json.dumps(manifest, indent=2))

    def remove_new_log(self) -> None:
        """Remove the files that have appeared in the log's directory since opening."""
        with suppress(OSError):
            for path in set(_list_files(self.wal_path)) - self._log_files:
                path.unlink()

    def _remove_unfinished(self) -> None:
        """Roll back an interrupted creation. Raises: OSError."""
        if not (self.path / UNFINISHED).exists():
            return
        manifest = read_manifest(self.path, UNFINISHED)
        log = Path(manifest["wal_dir"])
        # Another data directory may have claimed the log directory in the meantime.
        if _read_id(log) == manifest["id"]:
            _clear_directory(log, _list_files(log))
        if (self.path / MEMBER).exists():
            _clear_member(self.path / MEMBER, manifest["id"])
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

    # ----- changing the backend or the layers; see ``conversion``. All raise OSError.

    def add_backend(self, name: str) -> None:
        """Prepare an empty directory for a second backend. Also raises ConfigError."""
        place = self.path / MEMBER / name
        if place.is_symlink() and not place.exists():
            raise ConfigError(
                f"{place} is a link to {place.readlink()}, which does not exist; mount "
                "its disk, or create that directory"
            )
        if place.exists() and self._backend_files(place):
            raise ConfigError(
                f"backend {name!r} needs {place}, which is not empty; give it an empty "
                "directory of its own"
            )
        write_file(self.path / CONVERTING, f"{self.backend_path.name}\n{name}\n")
        make_durable(place)
        write_file(place / ID_FILE, read_manifest(self.path).get("id", ""))

    def switch_backend(self, name: str) -> None:
        """Make the second backend the store, atomically. Close the directory next."""
        self._change_manifest({"backend": name})

    def switch_layers(self, backend: str, layers: Layers | None) -> None:
        """Make the staged files the store, atomically. Close the directory next.

        The next one to open it moves them into place.
        """
        record = layers and layers.record()
        self._change_manifest({"backend": backend, LAYERS: record, SWITCHING: True})

    def _finish_switch(self) -> None:
        from revstore_member.replica.startup.staging import move_in

        member = self.path / MEMBER
        snapshots = list(member.glob("snapshot.*"))
        move_in(member, partial(_clear_directory, member, snapshots))
        for place in (self.backend_path, self.wal_path):
            move_in(place, partial(self._clear_replaced, place))
        self._change_manifest({SWITCHING: False})

    def _clear_replaced(self, place: Path) -> None:
        paths = self._old_files(place)
        _clear_directory(place, [path for path in paths if path.name != ID_FILE])

    def drop_other_backend(self) -> None:
        """Delete what a conversion has left: its unfinished copy, or the old files."""
        for place in (self.path / MEMBER, self.backend_path, self.wal_path):
            if left := list(filter(Path.exists, (place / STAGED, place / INCOMING))):
                _clear_directory(place, left)
        record = self.path / CONVERTING
        if not record.exists():
            return
        sync_directory(self.path)  # Make the switch durable before deleting files.
        names = record.read_text(errors="replace").splitlines()
        in_use = (self.backend_path.resolve(), self.wal_path)
        for place in filter(Path.is_dir, list_contents(self.path / MEMBER)):
            if place.name in names and place.resolve() not in in_use:
                self._drop_backend(place, is_old=place.name == names[0])
        record.unlink()
        sync_directory(record.parent)

    def _drop_backend(self, place: Path, *, is_old: bool) -> None:
        paths = self._old_files(place) if is_old else self._backend_files(place)
        _clear_directory(place, paths)
        with suppress(OSError):  # Links and mount points stay.
            place.rmdir()

    def _old_files(self, place: Path) -> list[Path]:
        """List the files of a backend or log that a conversion has replaced."""
        paths = self._backend_files(place)
        if place.is_symlink() or place.is_mount() or place.parent.name != MEMBER:
            # The disk may also hold other directories, such as an archive.
            for kept in list(filter(Path.is_dir, paths)):
                LOG.warn(f"kept {kept}; delete it if it belongs to the old backend")
                paths.remove(kept)
        return paths

    def _backend_files(self, place: Path) -> list[Path]:
        """List a backend's directory, without any log or backend that lies inside."""
        in_use = (self.path, self.backend_path.resolve(), self.wal_path)
        return [
            path
            for path in list_contents(place)
            if not any(part.is_relative_to(path.resolve()) for part in in_use)
            and not any(path.rglob(ID_FILE))  # Paths do not reveal a bind mount.
        ]


def _warn_if_nested(path: Path) -> None:
    """Warn, because the path is probably a mistake. Programs may nest stores on purpose."""
    for other in nested_stores(path):
        relation = "is inside" if other in path.parents else "contains"
        LOG.warn(
            f"the new store {path} {relation} another store's directory, and shares no "
            f"data with it; if you meant that store, use the directory {other}"
        )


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


def list_contents(directory: Path) -> list[Path]:
    """List a member's files in a directory that may be the root of a file system."""
    return [
        path
        for path in sorted(directory.iterdir())
        if path.name != "lost+found" and not (path.name[0] == "." and path.is_dir())
    ]


def _is_vacant(member: Path, backend_path: Path) -> bool:
    """Return whether ``member`` has at most empty places for the log and the backend."""
    return member.is_dir() and all(
        path.name in ("wal", backend_path.name)
        and path.is_dir()
        and not _list_files(path)
        for path in _list_files(member)
    )


def _clear_directory(directory: Path, paths: list[Path]) -> None:
    """Remove files. The ID file goes last because it records their owner."""
    for path in sorted(paths, key=lambda path: path.name == ID_FILE):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    sync_directory(directory)


def _clear_member(member: Path, directory_id: str) -> None:
    """Remove the directory, except for its symbolic links and mount points."""
    for part in filter(Path.is_dir, list_contents(member)):
        if not part.is_symlink() or _read_id(part) == directory_id:
            _clear_directory(part, list_contents(part))
        with suppress(OSError):
            part.rmdir()
    _clear_directory(member, list(filter(Path.is_file, list_contents(member))))
    with suppress(OSError):
        member.rmdir()
    sync_directory(member.parent)


def _read_id(directory: Path) -> str | None:
    try:
        return (directory / ID_FILE).read_text("ascii", "replace").strip()
    except FileNotFoundError:
        return None


def check_ids(
    path: Path, backend_path: Path, wal_path: Path, manifest: Manifest
) -> None:
    """Check invariant 2. The backend may be missing if the log is complete."""
    expected = manifest.get("id")
    if is_foreign(_read_id(backend_path), expected):
        raise ConfigError(
            f"{backend_path} was copied from another data directory; restore "
            f"all of {path} from one backup"
        )
    actual = _read_id(wal_path)
    if actual == expected:
        return
    if is_foreign(actual, expected):
        problem = "belongs to another data directory"
    elif not wal_path.is_dir() or not _list_files(wal_path):
        problem = "has no log"
    elif wal_path == path / MEMBER / "wal" or str(wal_path) == manifest.get("wal_dir"):
        return  # Only the ID file is damaged.
    else:
        problem = f"has no valid {ID_FILE}"
    raise ConfigError(
        f"data directory {path} needs its write-ahead log, but "
        f"{wal_path} {problem}; mount the log's disk, or point wal-dir at the "
        f"log (originally in {manifest.get('wal_dir', 'the data directory')})"
    )


def write_file(path: Path, content: str | bytes) -> None:
    """Write a small file atomically and durably. Raises: OSError."""
    partial = path.with_name(f".{path.name}.tmp")
    try:
        with open(partial, "wb", opener=_open_private) as file:
            file.write(content.encode() if isinstance(content, str) else content)
            file.flush()
            sync_file(file.fileno())
        partial.rename(path)
    except BaseException:
        partial.unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def _open_private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
