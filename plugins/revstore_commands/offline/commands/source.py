"""Finds the settings of a stopped member and of its copy, for the offline commands."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from revstore.cli import output
from revstore.plugin.kinds import NO_LAYER
from revstore.plugin.options import (
    OPTION_PREFIX,
    parse_option_flag,
    parse_option_variable,
)
from revstore_commands.offline.member_files import inspect_manifest
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.manifest import layer_names
from revstore_member.replica.startup.stopped_member import SourceOptions
from revstore_member.server.config.builder import DEFAULT_ORIGIN
from revstore_member.server.config.load import LoadedConfig, load_config
from revstore_member.server.member_settings import member_settings

Flags = Mapping[str, str | list[str]]

STORED_KINDS = ("backend", "wal")
"""The kinds of plugin that a data directory records."""


class Side(NamedTuple):
    """The sources of the settings for a stopped member, or for its copy."""

    flags: Flags
    environ: Mapping[str, str] | None = None


def source_settings(path: Path, flags: Flags) -> MemberSettings:
    """Load the settings for a command that works on ``path``; report those it ignores."""
    loaded = source_config(path, flags)
    output.warn(*loaded.warnings)
    for kind in STORED_KINDS:
        actual = loaded.config.get(kind)
        if flags.get(kind, actual) != actual:
            output.warn(f"--{kind} has no effect: {path} has {kind} {actual}")
    warn_of_other_directory(path, loaded)
    return member_settings(loaded)


def source_config(
    path: Path, flags: Flags, environ: Mapping[str, str] | None = None
) -> LoadedConfig:
    """Load the settings as ``serve`` would, with the plugins that ``path`` uses."""
    if path.is_dir():
        manifest = inspect_manifest(path)
        flags = {**flags, "backend": manifest["backend"], "wal": manifest["wal"]}
        # A guessed manifest has no format, and then only the flags know the layers.
        if "format" in manifest:
            flags = {**flags, "layer": ",".join(layer_names(manifest)) or NO_LAYER}
    return load_config(flags, environ)


def warn_of_other_directory(path: Path, loaded: LoadedConfig) -> None:
    """A member's flags may be pasted whole, but its directory is not the one in use."""
    is_flag = loaded.origins["data-dir"].startswith("flag ")
    if is_flag and Path(loaded.config.data_dir).resolve() != path.resolve():
        output.warn(f"--data-dir has no effect: this command reads {path}")


def source_options(settings: MemberSettings) -> SourceOptions:
    """Return the settings that locate a member's data."""
    layers = {layer.name: layer.options for layer in settings.layers}
    return SourceOptions(
        settings.backend.options, settings.wal.options, settings.wal_dir, layers
    )


def split_flags(
    path: Path, flags: Flags, *, follows_profile: bool
) -> tuple[Side, Side]:
    """Return the flags and variables for a stopped member, and those for its copy.

    The copy keeps the member's plugins unless others are set; a profile counts only with
    ``follows_profile``. Each side gets the options of its own plugins.
    """
    manifest = inspect_manifest(path)
    # Options cannot be checked before the plugins are known.
    environ = {k: v for k, v in os.environ.items() if not k.startswith(OPTION_PREFIX)}
    given = load_config({**flags, "set": []}, environ)
    kept = {
        kind: manifest[kind]
        for kind in STORED_KINDS
        if given.origins[kind] == DEFAULT_ORIGIN
        or (given.origins[kind].startswith("profile ") and not follows_profile)
    }
    old = {manifest[kind] for kind in STORED_KINDS}
    new = {kept.get(kind, given.config.get(kind)) for kind in STORED_KINDS}
    stored = layer_names(manifest) if "format" in manifest else given.config.layer
    old.update(stored)
    new.update(given.config.layer or stored)
    if stored and not given.config.layer:
        kept["layer"] = ",".join(stored)
    plugins = {
        text: parse_option_flag(text).plugin.lower() for text in flags.get("set", [])
    }
    old_options = [text for text, name in plugins.items() if name in old]
    new_options = [text for text, name in plugins.items() if name not in old - new]

    def variables_without(others: set[str]) -> dict[str, str]:
        return {
            variable: text
            for variable, text in os.environ.items()
            if not (option := parse_option_variable(variable, text, old | new))
            or option.plugin not in others
        }

    return (
        Side({**flags, "set": old_options}, variables_without(new - old)),
        Side({**flags, **kept, "set": new_options}, variables_without(old - new)),
    )
