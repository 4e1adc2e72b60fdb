"""Mounts the gateway. Its code is loaded by the first request, which may never come."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING

from revstore.errors import Code
from revstore_member.server.config.setting import CLIENTS, Protection
from revstore_member.server.hookspecs import (
    FeatureSettings,
    Phase,
    Serving,
    Setup,
    hookimpl,
)

if TYPE_CHECKING:
    from revstore.interfaces.transport import ServeOptions, ServiceTable
    from revstore_member.api.http import HttpFunction, HttpRoutes
    from revstore_member.replica.replica import Replica

PREFIXES = ("/v3/", "/v3beta/")
UPLOAD_PATHS = frozenset(
    prefix + call for prefix in PREFIXES for call in ("watch", "lease/keepalive")
)
"""The calls that take a stream of requests."""


@hookimpl
def add_settings() -> FeatureSettings:
    switch = CLIENTS.setting(
        True, "Enable the JSON gateway at /v3/.", protection=Protection.WHEN_OFF
    )
    return FeatureSettings({"enable-grpc-gateway": switch})


@hookimpl
def add_routes(
    routes: HttpRoutes,
    phase: Phase,
    setup: Setup,
    options: ServeOptions,
    serves_api: bool,
) -> None:
    if not serves_api:
        return
    if not isinstance(phase, Serving):
        body = {"code": Code.UNAVAILABLE, "message": phase.rejection}
        routes.register("/v3/", lambda call: call.json(503, body))
    elif setup.flags["enable-grpc-gateway"]:
        replica = phase.node.replica
        limits = options.request_bytes_max, replica.max_txn_ops
        add_gateway(routes, replica, phase.table, *limits)


def add_gateway(
    routes: HttpRoutes,
    replica: Replica,
    table: ServiceTable,
    request_bytes_max: int,
    txn_ops_max: int,
) -> None:
    """Mount the gateway at ``/v3/`` and at etcd's alias ``/v3beta/``."""

    @cache
    def load() -> HttpFunction:
        from revstore_features.gateway.gateway import make_gateway

        return make_gateway(routes, replica, table, request_bytes_max, txn_ops_max)

    for prefix in PREFIXES:
        routes.register(prefix, lambda call: load()(call))
    routes.upload_paths.update(UPLOAD_PATHS)
