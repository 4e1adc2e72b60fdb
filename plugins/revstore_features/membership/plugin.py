"""Adds ``--auto-membership`` and discovery to a server, and ``revstore scale-down``."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from revstore import hookspecs as core_hooks
from revstore_features.membership import flags
from revstore_member.server.hookspecs import (
    FeatureSettings,
    Preparation,
    Setup,
    hookimpl,
)

if TYPE_CHECKING:
    from revstore_member.replica.components import Component
    from revstore_member.replica.replica import Replica
    from revstore_member.server.config.flags import ServerConfig


@hookimpl
def add_settings() -> FeatureSettings:
    return FeatureSettings(flags.SETTINGS, flags.check)


@hookimpl
def complete_config(config: ServerConfig) -> ServerConfig | None:
    if not (config.get("discovery-srv") or config.get("discovery-token")):
        return None
    from revstore_features.membership.discovery import with_discovered_members

    return with_discovered_members(config)


@hookimpl
def prepare_member(setup: Setup) -> Preparation | None:
    if not setup.flags["auto-membership"]:
        return None
    from revstore_features.membership.startup import AutoOpening

    return AutoOpening(setup)


@hookimpl
def attach_member(replica: Replica, setup: Setup) -> Sequence[Component]:
    if not setup.flags["auto-membership"]:
        return []
    from revstore_features.membership.startup import make_agent

    return [make_agent(replica, setup)]


@core_hooks.hookimpl
def revstore_register_command(
    register: Callable[[core_hooks.CommandPlugin], None],
) -> None:
    register(
        core_hooks.CommandPlugin(
            name="scale-down",
            summary="Shrink a cluster to the members in --initial-cluster.",
            target="revstore_features.membership.scale_down:scale_down",
        )
    )
