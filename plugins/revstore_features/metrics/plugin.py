"""Adds ``/metrics`` and the probes to every HTTP listener."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from revstore_member.server.config.formats import Format
from revstore_member.server.config.setting import LOGS
from revstore_member.server.hookspecs import FeatureSettings, Phase, Setup, hookimpl

if TYPE_CHECKING:
    from revstore.interfaces.transport import ServeOptions
    from revstore_member.api.http import HttpRoutes
    from revstore_member.api.service import Services
    from revstore_member.replica.components import Component
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.metric_families import Family


@hookimpl
def add_settings() -> FeatureSettings:
    level = LOGS.setting(
        "basic",
        "extensive adds RPC latency histograms; any other value means basic.",
        Format.NAME,
    )
    return FeatureSettings({"metrics": level})


@hookimpl
def attach_member(setup: Setup) -> Sequence[Component]:
    if setup.flags["metrics"] != "extensive":
        return []
    from revstore_features.metrics.calls import CallLatencies

    return [CallLatencies()]


@hookimpl
def add_routes(routes: HttpRoutes, phase: Phase, options: ServeOptions) -> None:
    from revstore_features.metrics.routes import add_probes_and_metrics

    add_probes_and_metrics(routes, phase, options.traffic)


@hookimpl
def collect_metrics(node: AsyncNode, table: Services) -> Iterable[Family]:
    from revstore_features.metrics import calls
    from revstore_features.metrics import member as metrics

    yield from metrics.collect(node, table)
    yield from calls.collect(node.replica, table)
