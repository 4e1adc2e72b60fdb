"""The manifest of a data directory, and its spare copy.

The spare has a checksum. It replaces a manifest that is lost or damaged.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import Any

from revstore.common.damage import damaged
from revstore.errors import CorruptionError, FormatError
from revstore.version import DIRECTORY_FORMAT
from revstore_member.replica.startup.checksum_line import ChecksumLine

MANIFEST = "revstore.json"
UNFINISHED = "revstore.json.new"
SPARE = "member/manifest.spare"
DAMAGED = "damaged"
"""The directory in which a repair keeps the member's old files."""

Manifest = dict[str, Any]

_ID = re.compile("[0-9a-f]{16}")


def read_manifest(path: Path, name: str = MANIFEST) -> Manifest:
    """Read a directory's manifest.

    Raises:
        FormatError: the directory uses a newer format.
        CorruptionError: the manifest is damaged, and has no spare.
    """
    spare = _read_spare(path) if name == MANIFEST else None
    try:
        manifest = dict(json.loads((path / name).read_bytes()))
        _check_format(path, manifest)
        if not all(isinstance(manifest[key], str) for key in ("backend", "wal")):
            raise TypeError("a plugin name is not a string")
    except (ValueError, KeyError, TypeError, FileNotFoundError) as exc:
        if spare is None:
            raise damaged(path / name, f"is corrupt: {exc!r}") from exc
        manifest = spare
    if spare is None or is_foreign(manifest.get("id"), spare.get("id")):
        return manifest
    _check_format(path, spare)
    return manifest | {
        key: spare[key] for key in ("backend", "wal", "id") if key in spare
    }


def _check_format(path: Path, manifest: Manifest) -> None:
    if (version := int(manifest["format"])) > DIRECTORY_FORMAT:
        raise FormatError(
            f"data directory {path} has format {version}, but this version supports up "
            f"to {DIRECTORY_FORMAT}; upgrade revstore (the data was written by "
            f"{manifest.get('revstore', 'a newer version')})"
        )


def is_intact(path: Path) -> bool:
    """Return True if the manifest can be read without the help of its spare."""
    with suppress(FileNotFoundError, ValueError, CorruptionError):
        return bool(json.loads((path / MANIFEST).read_bytes()) == read_manifest(path))
    return False


def is_foreign(actual: object, expected: object) -> bool:
    """Return True if an ID is another directory's, rather than equal or damaged.

    IDs are random, so one that differs in at most two digits counts as damaged.
    """
    if not isinstance(actual, str) or not _ID.fullmatch(actual):
        return False
    return (
        sum(a != b for a, b in zip(actual, str(expected).ljust(16), strict=False)) > 2
    )


def has_data(path: Path) -> bool:
    """Return whether the path is a complete data directory."""
    has_spare = (path / SPARE).exists() and not (path / UNFINISHED).exists()
    return (path / MANIFEST).exists() or has_spare


def manifest_backend(path: Path) -> str | None:
    """Return the directory's backend name, or None if there is no data yet."""
    return str(read_manifest(path)["backend"]) if has_data(path) else None


def _read_spare(path: Path) -> Manifest | None:
    with suppress(OSError):
        if text := ChecksumLine.HEX.verify((path / SPARE).read_bytes()):
            return dict(json.loads(text))
    return None


def save_spare(path: Path, manifest: Manifest) -> None:
    """Write the spare if it differs, without a sync. Raises: OSError."""
    if _read_spare(path) != manifest:
        text = json.dumps(manifest).encode()
        (path / SPARE).touch(0o600)
        (path / SPARE).write_bytes(ChecksumLine.HEX.add(text))
