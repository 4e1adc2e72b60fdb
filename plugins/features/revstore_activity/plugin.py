"""Attaches the meters to a member, and reports their counts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from revstore_server.hookspecs import hookimpl

if TYPE_CHECKING:
    from revstore_replica.components import Component
    from revstore_replica.replica import Replica
    from revstore_server.asyncio_shell import AsyncNode
    from revstore_server.metric_families import Family


@hookimpl
def attach_member(replica: Replica) -> Sequence[Component]:
    from revstore_activity.monitor import Activity

    return [Activity(replica)]


@hookimpl
def collect_metrics(node: AsyncNode) -> Iterable[Family]:
    from revstore_activity.metrics import collect

    return collect(node.replica)
