"""Tracks how long each member has been connected, for the reconfiguration check.

A member that has only just connected may be flapping or restarting. As in etcd, it does
not count toward the quorum that a membership change must leave intact.
"""

from __future__ import annotations

from collections.abc import Iterable

from revstore.interfaces.ports import Clock
from revstore_member.replica.member_state import MemberSummary
from revstore_member.replica.peers.links import Connectivity
from revstore_member.replica.settings import MemberSettings

HEALTH_INTERVAL_S = 5.0
"""etcd's ``HealthInterval``."""


class LinkAges:
    """Samples the links to the other members at each heartbeat."""

    def __init__(
        self,
        *,
        settings: MemberSettings,
        member_id: int,
        clock: Clock,
        members: MemberSummary,
        connectivity: Connectivity,
    ) -> None:
        self._settings = settings
        self._member_id = member_id
        self._clock = clock
        self._members = members
        self._connectivity = connectivity
        self._connected_at: dict[int, float] = {}

    def sample(self, now: float) -> None:
        """Record which links are open."""
        if self._settings.health_interval_s and self._connectivity.links is not None:
            self._connected_at = {
                member: self._connected_at.get(member, now)
                for member in self._members.member_ids
                if self._connectivity.is_reachable(member)
            }

    def steady(self, members: Iterable[int]) -> set[int]:
        """Return those members that have been connected for long enough."""
        interval_s, now = self._settings.health_interval_s, self._clock.now()
        if not interval_s or self._connectivity.links is None:
            return set(members)
        return {
            member
            for member in members
            if member == self._member_id
            or now - self._connected_at.get(member, now) >= interval_s
        }
