"""Discovers a new cluster's members through DNS or another cluster."""

from __future__ import annotations

from pathlib import Path

from revstore_member.replica.startup.manifest import has_data
from revstore_member.server.config.flags import ServerConfig


def with_discovered_members(config: ServerConfig) -> ServerConfig:
    """Fill in ``initial-cluster`` on first startup, if discovery is configured."""
    if has_data(Path(config.data_dir)):
        return config
    if config.get("discovery-srv"):
        from revstore_features.membership.discovery import dns

        return dns.discover(config)
    if config.get("discovery-token"):
        from revstore_features.membership.discovery import registry

        return registry.discover(config)
    return config
