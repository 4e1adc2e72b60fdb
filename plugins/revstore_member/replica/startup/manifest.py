"""The manifest of a data directory, and its spare copy.

The spare has a checksum. It replaces a manifest that is lost or damaged.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from revstore.common.damage import damaged
from revstore.errors import ConfigError, CorruptionError, FormatError
from revstore.plugin.kinds import NO_LAYER
from revstore.version import DIRECTORY_FORMAT, DIRECTORY_FORMAT_MAX
from revstore_member.replica.startup.checksum_line import ChecksumLine

if TYPE_CHECKING:
    from revstore_member.layers.stack import Layers

MANIFEST = "revstore.json"
UNFINISHED = "revstore.json.new"
SPARE = "member/manifest.spare"
DAMAGED = "damaged"
"""The directory in which a repair keeps the member's old files."""
STAGED = ".staged"
INCOMING = ".incoming"
"""The subdirectories that have the new files of a change of layers; see ``staging``."""
LAYERS = "layers"
"""The manifest's ``stack.Record``, if the directory has layers."""
SWITCHING = "switching"
"""Set in a manifest that describes the staged files, until they are all in place."""
JUMPS = "jumps"
"""Set if the store jumps at its first start. It stays, as a restart may replay the jump."""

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
        _check_record(manifest)
    except (ValueError, KeyError, TypeError, FileNotFoundError) as exc:
        if spare is None:
            raise damaged(path / name, f"is corrupt: {exc!r}") from exc
        manifest = spare
    if spare is None or is_foreign(manifest.get("id"), spare.get("id")):
        return manifest
    _check_format(path, spare)
    unlayered = {key: value for key, value in manifest.items() if key != LAYERS}
    return unlayered | {
        key: spare[key] for key in ("backend", "wal", "id", LAYERS) if key in spare
    }


def _check_format(path: Path, manifest: Manifest) -> None:
    if (version := int(manifest["format"])) > DIRECTORY_FORMAT_MAX:
        raise FormatError(
            f"data directory {path} has format {version}, but this version supports up "
            f"to {DIRECTORY_FORMAT_MAX}; upgrade revstore (the data was written by "
            f"{manifest.get('revstore', 'a newer version')})"
        )


def _check_record(manifest: Manifest) -> None:
    """Raise KeyError, TypeError or ValueError if the record of the layers is damaged."""
    for layer in manifest.get(LAYERS, ()):
        samples = list(map(bytes.fromhex, dict(layer["samples"]).values()))
        if not samples or not isinstance(layer["name"], str):
            raise TypeError("a layer has no name or no sample")


def with_format(manifest: Manifest) -> Manifest:
    """Return a manifest without its unused keys, in the lowest format that fits it."""
    format_3_keys = LAYERS, SWITCHING, JUMPS
    unused = [key for key in format_3_keys if not manifest.get(key)]
    kept = {key: value for key, value in manifest.items() if key not in unused}
    needs_3 = any(key in kept for key in format_3_keys)
    return kept | {"format": DIRECTORY_FORMAT_MAX if needs_3 else DIRECTORY_FORMAT}


def layer_names(manifest: Manifest) -> list[str]:
    """Return the names of a directory's layers, in order."""
    return [layer["name"] for layer in manifest.get(LAYERS, ())]


def check_layers(path: Path, manifest: Manifest, layers: Layers | None) -> None:
    """Raise ConfigError unless these layers can read all that the directory has."""
    stored, wanted = layer_names(manifest), layers.names if layers else []
    if stored != wanted:
        raise ConfigError(
            f"data directory {path} has layer {','.join(stored) or NO_LAYER!r}, not "
            f"{','.join(wanted) or NO_LAYER!r}. To keep that, leave the setting out. To "
            "change it, set convert-backend (convert_backend=True in Python)"
        )
    if layers is not None:
        layers.check_samples(manifest[LAYERS], f"data directory {path}")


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
