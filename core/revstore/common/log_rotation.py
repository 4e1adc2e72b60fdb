"""Rotates a log file by size, with the settings and file names that etcd has.

``member.log`` becomes ``member-2027-01-05T12-00-00.000.log``. Old files are deleted and
compressed on a thread of their own, so that lines are not held up meanwhile.
"""

from __future__ import annotations

import os
import stat
import threading
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated, Any

import msgspec

from revstore.common.log_sink import FileOutput
from revstore.common.platform import sync_file
from revstore.errors import ConfigError

SIZE_DEFAULT_MIB = 100
MIB = 1024 * 1024
DAY_S = 86_400
_STAMP_FORMAT = "%Y-%m-%dT%H-%M-%S.%f"
_MILLISECOND = timedelta(milliseconds=1)

_Count = Annotated[int, msgspec.Meta(ge=0)]


class Rotation(msgspec.Struct, frozen=True):
    """etcd's rotation settings."""

    maxsize: _Count = SIZE_DEFAULT_MIB
    """Size in MiB at which a file is rotated; 0 means the default."""
    maxage: _Count = 0
    """Days for which a rotated file is kept; 0 means no limit."""
    maxbackups: _Count = 0
    """Number of rotated files to keep; 0 keeps all."""
    localtime: bool = False
    """Name rotated files by the local time instead of UTC."""
    compress: bool = False


def parse_rotation(text: str) -> Rotation:
    """Parse rotation settings from JSON. Raises: ConfigError."""
    try:
        return msgspec.convert(_settings(text), Rotation)
    except msgspec.DecodeError as exc:
        raise ConfigError(f"log-rotation-config-json: {exc}") from exc


def unknown_settings(text: str) -> list[str]:
    """Return the keys that ``parse_rotation`` has ignored in a valid text."""
    return [key for key in _settings(text) if key not in Rotation.__struct_fields__]


def _settings(text: str) -> dict[str, Any]:
    """Decode as Go does, which ignores the case of keys, and skips null values."""
    data = text.encode(errors="replace")
    settings = msgspec.json.decode(data, type=dict[str, Any])
    return {key.lower(): value for key, value in settings.items() if value is not None}


class RotatingFile:
    """An ``Output`` that starts a new file before a line would exceed the size."""

    def __init__(self, path: str, rotation: Rotation) -> None:
        """Open the file for appending, and create its directory. Raises: OSError."""
        self._path = Path(path).absolute()
        self._rotation = rotation
        self._bytes_max = (rotation.maxsize or SIZE_DEFAULT_MIB) * MIB
        self._last_named = datetime.min
        self._cleaning = threading.Lock()
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._file = FileOutput(f"{self._path}", mode=0o600)
        self._start_cleaning()

    def write(self, data: bytes) -> None:
        status = self._file.status()
        mode = stat.S_IMODE(status.st_mode)
        if self._is_moved(status):
            self._reopen(mode)
        elif status.st_size and status.st_size + len(data) > self._bytes_max:
            self._rotate(mode)
        self._file.write(data)

    def close(self) -> None:
        self._file.close()

    def clean(self) -> None:
        """Delete the rotated files that are too many or too old; compress the rest."""
        rotation = self._rotation
        # Whatever fails here is tried again after the next rotation.
        with self._cleaning, suppress(OSError):
            now = self._now()
            for newer, (time, path) in enumerate(self._rotated_files()):
                is_surplus = 0 < rotation.maxbackups <= newer
                is_expired = 0 < rotation.maxage * DAY_S < (now - time).total_seconds()
                with suppress(OSError):
                    if is_surplus or is_expired:
                        path.unlink(missing_ok=True)
                        _compressed(path).unlink(missing_ok=True)
                    elif rotation.compress and path.exists():
                        _compress(path)

    def _start_cleaning(self) -> None:
        name = "revstore-log-cleaner"
        threading.Thread(target=self.clean, name=name, daemon=True).start()

    def _is_moved(self, status: os.stat_result) -> bool:
        """Return whether someone, such as logrotate, has renamed or deleted the file."""
        try:
            return not os.path.samestat(status, self._path.stat())
        except FileNotFoundError:
            return True

    def _reopen(self, mode: int) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        old, self._file = self._file, FileOutput(f"{self._path}", mode)
        old.close()

    def _rotate(self, mode: int) -> None:
        with suppress(FileNotFoundError):  # Someone may have moved or deleted the file.
            self._path.rename(self._unused_name())
        self._reopen(mode)
        self._start_cleaning()

    def _now(self) -> datetime:
        """Return the time as the file names have it, without a zone."""
        now = datetime.now(UTC)
        if self._rotation.localtime:
            now = now.astimezone()
        return now.replace(tzinfo=None)

    def _unused_name(self) -> Path:
        # Names must rise even within a millisecond, because the lowest are deleted.
        time = max(self._now(), self._last_named + _MILLISECOND)
        while (path := self._name_at(time)).exists() or _compressed(path).exists():
            time += _MILLISECOND
        self._last_named = time
        return path

    def _name_at(self, time: datetime) -> Path:
        stamp = time.isoformat(timespec="milliseconds").replace(":", "-")
        return self._path.with_name(f"{self._path.stem}-{stamp}{self._path.suffix}")

    def _rotated_files(self) -> list[tuple[datetime, Path]]:
        """Return the time and uncompressed name of each rotated file, newest first."""
        found = {}
        for path in self._path.parent.iterdir():
            stamp = path.name.removeprefix(f"{self._path.stem}-")
            stamp = stamp.removesuffix(".gz").removesuffix(self._path.suffix)
            with suppress(ValueError):
                time = datetime.strptime(stamp, _STAMP_FORMAT)
                plain = self._name_at(time)
                if path in (plain, _compressed(plain)):
                    found[time] = plain
        return sorted(found.items(), reverse=True)


def _compressed(path: Path) -> Path:
    return path.with_name(f"{path.name}.gz")


def _compress(path: Path) -> None:
    """Replace a file by its gzip. After an interruption, the original is still there."""
    import gzip
    import shutil

    with path.open("rb") as source, _compressed(path).open("wb") as target:
        shutil.copymode(path, target.name)
        with gzip.open(target, "wb", compresslevel=6) as compressor:
            shutil.copyfileobj(source, compressor)
        target.flush()
        sync_file(target.fileno())
    path.unlink()
