"""Decides which overlapping damage and membership changes a cluster must survive.

In each set of voters that is in effect, or can still take effect, one of these holds:

1. A majority is undamaged. It elects a leader, which repairs the others.
2. A majority has intact logs, and one member has a healthy backend that knows the
   damaged members and reaches the start of their logs.

Beyond that, only ``--force-new-cluster`` helps; see docs/design/repair.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from revstore.interfaces.consensus import ConfChange, ConfChangeType, ProposalDropped
from revstore.types import ConfState
from revstore_sim.cluster import SimCluster
from revstore_sim.node import Node

Voters = frozenset[int]


class FaultBudget:
    """Judges damage before it is injected, and drops the changes that would exceed it."""

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster, self._seen = cluster, cluster.observations
        self._proposed: list[tuple[int, ConfChange]] = []
        """The membership changes that leaders have accepted, with their indexes."""
        self._seen.on_change = self._on_change

    def allows(self, node: Node, *, loses_log: bool) -> bool:
        """Return whether the cluster can recover if this member is damaged too."""
        return self._survives({node, *self._damaged()}, {node} if loses_log else set())

    def _damaged(self) -> set[Node]:
        return {n for n in self._cluster.nodes if n.damaged and not n.retired}

    def _on_change(self, index: int, change: ConfChange) -> None:
        self._proposed.append((index, change))
        if not (victims := self._damaged()):
            return
        counters = self._cluster.world.counters
        if not self._survives(victims, set()):
            self._proposed.pop()
            counters["changes beyond the fault budget"] += 1
            raise ProposalDropped("the cluster would not survive its damage")
        counters["changes during a repair"] += 1

    def _survives(self, victims: set[Node], losing_logs: set[Node]) -> bool:
        nodes, newest = self._cluster.nodes, self._newest()
        healthy = [n for n in nodes if n.announced_at and not n.retired]
        healthy = [node for node in healthy if node not in victims]
        applied = self._applied_voters(healthy)
        # A removed member may exit at any time.
        gone = set().union(*applied) - {*newest.voters, *newest.voters_outgoing}
        gone.update(
            node.member_id
            for node in nodes
            if node.has_bad_log or node.is_rebuilding or node in losing_logs
        )
        damaged = {node.member_id for node in victims}
        sources = {n.member_id for n in healthy if _can_supply(n, victims)} - gone
        return all(
            _has_majority(voters, gone | damaged)
            or (_has_majority(voters, gone) and voters & sources)
            for voters in applied + self._future_voters()
        )

    def _newest(self) -> ConfState:
        return self._seen.memberships[max(self._seen.memberships)]

    def _applied_voters(self, healthy: list[Node]) -> list[Voters]:
        """Return the newest voters that a healthy one cannot forget, and later ones."""
        memberships, ids = self._seen.memberships, self._newest().voters
        durable = [
            n.replica.store.flushes.durable_index for n in healthy if n.member_id in ids
        ]
        known = max(durable, default=0)
        first = max((index for index in memberships if index <= known), default=0)
        return [
            frozenset(voters)
            for index, conf in memberships.items()
            for voters in (conf.voters, conf.voters_outgoing)
            if index >= first and voters
        ]

    def _future_voters(self) -> list[Voters]:
        """Return the voters after any selection of the undecided changes."""
        applied, sets = max(self._seen.revisions), [frozenset(self._newest().voters)]
        for index, change in self._proposed:
            if index > applied:
                sets += [_changed(voters, change) for voters in sets]
        return sets


def _has_majority(voters: Voters, missing: set[int]) -> bool:
    return len(voters - missing) > len(voters) // 2


def _changed(voters: Voters, change: ConfChange) -> Voters:
    def ids(kind: ConfChangeType) -> Voters:
        return frozenset(step.node_id for step in change.changes if step.type == kind)

    return (voters | ids(ConfChangeType.ADD_NODE)) - ids(ConfChangeType.REMOVE_NODE)


def _can_supply(source: Node, victims: Iterable[Node]) -> bool:
    durable = source.replica.store.flushes.durable_index
    return all(
        0 < victim.announced_at <= durable and victim.wal.first_index() <= durable
        for victim in victims
    )
