"""Configuration: file, environment and flags."""

from __future__ import annotations

from revstore.config.flags import ServerConfig
from revstore.config.load import ConfigProblems, LoadedConfig, load_config
from revstore.config.parser import parse_flags

__all__ = [
    "ConfigProblems",
    "LoadedConfig",
    "ServerConfig",
    "load_config",
    "parse_flags",
]
