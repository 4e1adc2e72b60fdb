"""Attaches the meters to a member, and reports their counts."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from revstore_member.server.hookspecs import hookimpl

if TYPE_CHECKING:
    from revstore_member.replica.components import Component
    from revstore_member.replica.replica import Replica
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.metric_families import Family


@hookimpl
def attach_member(replica: Replica) -> Sequence[Component]:
    from revstore_features.activity.monitor import Activity

    return [Activity(replica)]


@hookimpl
def collect_metrics(node: AsyncNode) -> Iterable[Family]:
    from revstore_features.activity.metrics import collect

    return collect(node.replica)
