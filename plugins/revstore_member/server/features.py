"""Loads the features, and calls their hooks (``hookspecs``) in the features' order."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache, cached_property
from importlib import import_module
from itertools import chain
from types import ModuleType
from typing import TYPE_CHECKING

import pluggy

from revstore.errors import PluginError
from revstore.plugin.sources import FEATURES, REQUIRED_FEATURES
from revstore_member.server import hookspecs
from revstore_member.server.hookspecs import (
    FeatureSettings,
    Opening,
    Phase,
    Preparation,
    Setup,
)

if TYPE_CHECKING:
    from revstore.interfaces.transport import ServeOptions
    from revstore_member.api.http import HttpRoutes
    from revstore_member.api.service import Services
    from revstore_member.replica.replica import Replica
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.config.flags import ServerConfig
    from revstore_member.server.metric_families import Family


class Features:
    """The hooks of some features, with their results in order."""

    def __init__(self, names: Sequence[str]) -> None:
        """Raises: PluginError if a required feature is missing, or one has no hooks."""
        manager = pluggy.PluginManager(hookspecs.PROJECT)
        manager.add_hookspecs(hookspecs)
        for name in reversed(names):  # pluggy calls the latest plugin first.
            if (module := _import(name)) is not None:
                manager.register(module, name)
                if not manager.get_hookcallers(module):
                    raise PluginError(
                        f"{module.__name__} implements no hook; mark its functions with "
                        f"hookimpl from {hookspecs.__name__}"
                    )
        manager.check_pending()
        self._hook = manager.hook

    @cached_property
    def settings(self) -> Sequence[FeatureSettings]:
        return list(self._hook.add_settings())

    def complete_config(self, config: ServerConfig) -> ServerConfig:
        return self._hook.complete_config(config=config) or config

    def preparations(self, setup: Setup) -> Sequence[Preparation]:
        return list(self._hook.prepare_member(setup=setup))

    def attach(self, replica: Replica, setup: Setup, opening: Opening) -> None:
        results = self._hook.attach_member(
            replica=replica, setup=setup, opening=opening
        )
        for component in chain.from_iterable(results):
            replica.attach(component)

    def add_routes(
        self,
        routes: HttpRoutes,
        phase: Phase,
        setup: Setup,
        options: ServeOptions,
        *,
        serves_api: bool,
    ) -> None:
        self._hook.add_routes(
            routes=routes,
            phase=phase,
            setup=setup,
            options=options,
            serves_api=serves_api,
        )

    def metrics(self, node: AsyncNode, table: Services) -> Iterable[Family]:
        return chain.from_iterable(self._hook.collect_metrics(node=node, table=table))


@cache
def installed() -> Features:
    """Return all features. Raises: PluginError if a required one is missing."""
    return Features(list(FEATURES))


def _import(name: str) -> ModuleType | None:
    """Return a feature's hooks, or None if an optional feature was left out."""
    path = FEATURES[name]
    try:
        return import_module(path)
    except ModuleNotFoundError as exc:
        is_left_out = f"{path}.".startswith(f"{exc.name}.")
        if not is_left_out:
            raise  # The feature is there, but a module that it imports is not.
        if name in REQUIRED_FEATURES:
            raise PluginError(
                f"the safety checks in {path} are missing, and no server runs without "
                "them; install revstore again"
            ) from exc
        return None
