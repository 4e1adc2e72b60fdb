"""The probes and the ``/metrics`` page in each phase of a server.

``/livez`` always succeeds before the member serves, because a restart would only delay it.
"""

from __future__ import annotations

from functools import cache

from revstore.interfaces.transport import Traffic
from revstore_features.metrics.probes import (
    add_damage_probes,
    add_probes,
    add_startup_probes,
)
from revstore_member.api.http import HttpCall, HttpFunction, HttpRoutes
from revstore_member.api.service import Services
from revstore_member.replica.replica import Replica
from revstore_member.server.hookspecs import Phase, Repairing, Serving, Starting

FIRST_PAGE = "# TYPE etcd_server_has_leader gauge\netcd_server_has_leader 0\n"
REPAIR_PAGE = """\
# TYPE revstore_damaged gauge
revstore_damaged 1
# TYPE revstore_repairs_total counter
revstore_repairs_total {}
"""
NOT_INSTALLED = "Metrics require the prometheus-client package; install it.\n"


def add_probes_and_metrics(routes: HttpRoutes, phase: Phase, traffic: Traffic) -> None:
    match phase:
        case Starting():
            _add_for_start(routes, phase, traffic)
        case Repairing(damage, repairs):
            add_damage_probes(routes, damage)
            page = REPAIR_PAGE.format(repairs)
            routes.register("/metrics", lambda call: call.text(200, page))
        case Serving(node):
            add_probes(routes, node.replica)
            # The import is slow, so it waits for the first scrape.
            load = cache(lambda: _load_page(phase, traffic))
            routes.register("/metrics", lambda call: load()(call))


def _add_for_start(routes: HttpRoutes, phase: Starting, traffic: Traffic) -> None:
    def opened() -> Replica | None:
        node = phase.node()
        return None if node is None else node.replica

    def serve_metrics(call: HttpCall) -> None:
        if (node := phase.node()) is None:
            call.text(200, FIRST_PAGE)
        else:
            no_methods = Services(node.replica)
            _load_page(Serving(node, no_methods), traffic)(call)

    add_startup_probes(routes, opened)
    routes.register("/metrics", serve_metrics)


def _load_page(member: Serving, traffic: Traffic) -> HttpFunction:
    try:
        from revstore_features.metrics.page import MetricsPage
    except ModuleNotFoundError:
        return lambda call: call.text(501, NOT_INSTALLED)
    return MetricsPage(member, traffic)
