"""Discovers a new cluster's members through DNS or another cluster."""

from __future__ import annotations

from pathlib import Path

import msgspec

from revstore.config import LoadedConfig
from revstore.replica.startup.manifest import has_data


def with_discovered_members(loaded: LoadedConfig) -> LoadedConfig:
    """Fill in ``initial-cluster`` on first startup, if discovery is configured."""
    config = loaded.config
    if has_data(Path(config.data_dir)):
        return loaded
    if config.discovery_srv:
        from revstore.discovery import dns

        config = dns.discover(config)
    elif config.discovery_token:
        from revstore.discovery import registry

        config = registry.discover(config)
    return msgspec.structs.replace(loaded, config=config)
