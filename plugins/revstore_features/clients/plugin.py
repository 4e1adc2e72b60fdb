"""Attaches the limits and the list of connections to a member."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from revstore_member.server.hookspecs import hookimpl

if TYPE_CHECKING:
    from revstore_member.replica.components import Component
    from revstore_member.replica.policies.policies import Policies
    from revstore_member.replica.replica import Replica
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.metric_families import Family


@hookimpl
def attach_member(replica: Replica) -> Sequence[Component]:
    from revstore_features.clients.census import Census
    from revstore_features.clients.limiter import Limiter
    from revstore_features.clients.registry import ClientRegistry

    registry = ClientRegistry(replica)
    limiter = Limiter(replica, registry)
    # The census sees a call first, so that a client's rate includes its refused calls.
    return [registry, limiter, Census(replica, registry, limiter)]


@hookimpl
def collect_metrics(node: AsyncNode) -> Iterator[Family]:
    from revstore_features.clients.limiter import Limiter
    from revstore_member.server.metric_families import counter, gauge

    limiter = node.replica.components.find(Limiter)
    refused = [({"limit": kind}, count) for kind, count in limiter.refused.items()]
    yield gauge("revstore_limited_names", "Names with a limit.", len(limiter.accounts))
    yield counter("revstore_limit_refusals_total", "Requests over a limit.", refused)
    if (policies := node.replica.policies) is not None:
        yield from _policy_metrics(policies)


def _policy_metrics(policies: Policies) -> Iterator[Family]:
    from revstore_member.replica.serving.request_text import show
    from revstore_member.server.metric_families import counter, gauge

    refused = [({"policy": queue.name}, queue.refused) for queue in policies.queues]
    failed = [({"policy": queue.name}, queue.failed) for queue in policies.queues]
    yield counter("revstore_policy_refusals_total", "Writes refused by rule.", refused)
    yield counter("revstore_policy_failures_total", "Writes left unchecked.", failed)
    totals = policies.meter.totals
    quotas = []
    used = []
    for prefix, amounts in policies.quotas.items():
        for unit, amount in amounts.items():
            labels = {"prefix": show(prefix), "unit": unit}
            quotas.append((labels, amount))
            if prefix in totals:
                used.append((labels, getattr(totals[prefix], unit)))
    yield gauge("revstore_prefix_quota", "The quota of a prefix.", quotas)
    yield gauge("revstore_prefix_usage", "The part of that quota in use.", used)
