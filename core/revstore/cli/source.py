"""Finds the options with which a stopped member ran, for the offline commands."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from revstore.config import load_config
from revstore.offline.member_files import inspect_manifest
from revstore.replica.settings import MemberSettings
from revstore.replica.startup.stopped_member import SourceOptions
from revstore.server.member_settings import member_settings

Flags = Mapping[str, str | list[str]]


def source_settings(path: Path, flags: Flags) -> MemberSettings:
    """Load the settings as ``serve`` would, with the plugins that ``path`` uses."""
    if path.is_dir():
        manifest = inspect_manifest(path)
        flags = {**flags, "backend": manifest["backend"], "wal": manifest["wal"]}
    return member_settings(load_config(flags))


def source_options(settings: MemberSettings) -> SourceOptions:
    """Return the settings that locate a member's data."""
    return SourceOptions(
        settings.backend.options, settings.wal.options, settings.wal_dir
    )
