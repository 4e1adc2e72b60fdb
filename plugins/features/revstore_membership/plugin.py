"""Adds ``--auto-membership`` and discovery to a server."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from revstore.server.hookspecs import FeatureSettings, Preparation, Setup, hookimpl
from revstore_membership import flags

if TYPE_CHECKING:
    from revstore.config.flags import ServerConfig
    from revstore.replica.components import Component
    from revstore.replica.replica import Replica


@hookimpl
def add_settings() -> FeatureSettings:
    return FeatureSettings(flags.SETTINGS, flags.check)


@hookimpl
def complete_config(config: ServerConfig) -> ServerConfig | None:
    if not (config.get("discovery-srv") or config.get("discovery-token")):
        return None
    from revstore.discovery import with_discovered_members

    return with_discovered_members(config)


@hookimpl
def prepare_member(setup: Setup) -> Preparation | None:
    if not setup.flags["auto-membership"]:
        return None
    from revstore.server.auto_membership import AutoOpening

    return AutoOpening(setup)


@hookimpl
def attach_member(replica: Replica, setup: Setup) -> Sequence[Component]:
    if not setup.flags["auto-membership"]:
        return []
    from revstore.server.auto_membership import make_resident

    return [make_resident(replica, setup)]
