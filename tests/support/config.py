"""Loads a server's configuration from flags and an environment."""

from __future__ import annotations

from pathlib import Path

from revstore_member.server.config.load import LoadedConfig, load_config
from revstore_member.server.config.parser import parse_flags


def load(
    *flags: str, file: Path | None = None, environ: dict[str, str] | None = None
) -> LoadedConfig:
    """Load a configuration from flags, ignoring the process environment."""
    return load_config(parse_flags(flags), environ or {}, file)
