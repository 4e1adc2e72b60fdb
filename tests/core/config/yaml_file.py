"""Loads a configuration from the text of a YAML file."""

from __future__ import annotations

from pathlib import Path

from revstore.config import LoadedConfig, load_config, parse_flags


def load(
    path: Path, text: str, *flags: str, environ: dict[str, str] | None = None
) -> LoadedConfig:
    """Load a configuration from an etcd YAML file."""
    file = path / "etcd.conf.yml"
    file.write_text(text, encoding="utf-8")
    return load_config(parse_flags([f"--config-file={file}", *flags]), environ or {})
