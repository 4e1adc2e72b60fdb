"""Tracks how long each member has been connected, for the reconfiguration check.

A member that has only just connected may be flapping or restarting. As in etcd, it does
not count toward the quorum that a membership change must leave intact.
"""

from __future__ import annotations

from collections.abc import Iterable

from revstore_member.replica.shared_state import ReplicaView

HEALTH_INTERVAL_S = 5.0
"""etcd's ``HealthInterval``."""


class LinkAges:
    """Samples the links to the other members at each heartbeat."""

    def __init__(self, replica: ReplicaView) -> None:
        self._replica = replica
        self._connected_at: dict[int, float] = {}

    def sample(self, now: float) -> None:
        """Record which links are open."""
        replica = self._replica
        if replica.settings.health_interval_s and replica.links is not None:
            self._connected_at = {
                member: self._connected_at.get(member, now)
                for member in replica.member_ids
                if replica.is_reachable(member)
            }

    def steady(self, members: Iterable[int]) -> set[int]:
        """Return those members that have been connected for long enough."""
        replica = self._replica
        interval_s, now = replica.settings.health_interval_s, replica.clock.now()
        if not interval_s or replica.links is None:
            return set(members)
        return {
            member
            for member in members
            if member == replica.member_id
            or now - self._connected_at.get(member, now) >= interval_s
        }
