"""Adds the checks to every server. No setting leaves this plugin out."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from revstore_member.server.hookspecs import Opening, Preparation, Setup, hookimpl

if TYPE_CHECKING:
    from revstore_member.replica.components import Component
    from revstore_member.replica.replica import Replica
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.metric_families import Family


@hookimpl
def prepare_member(setup: Setup) -> Preparation:
    from revstore_features.integrity.startup import ForceCheck

    return ForceCheck(setup)


@hookimpl
def attach_member(
    replica: Replica, setup: Setup, opening: Opening
) -> Sequence[Component]:
    from revstore_features.integrity.startup import make_checks

    return make_checks(replica, setup.peers, can_rejoin=opening.can_rejoin)


@hookimpl
def collect_metrics(node: AsyncNode) -> Iterable[Family]:
    from revstore_features.integrity.metrics import collect

    return collect(node.replica)
