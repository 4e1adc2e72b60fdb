"""Decides when to renew each lease, and when to consider it lost (sans-I/O).

A lease is considered alive for one TTL after its last acknowledged renewal was *sent*.
The server cannot have renewed it any earlier, so a lease that is alive here is also
alive on the server, provided the two clocks run at roughly the same rate.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf

RENEWAL_FRACTION = 1 / 3
"""Fraction of the TTL after which a lease is renewed."""
RESEND_INTERVAL_S = 1.0
"""Maximum time to wait for a response before resending a renewal."""


@dataclass(slots=True)
class LeaseTimes:
    ttl_s: float
    alive_at: float
    """The time at which the last acknowledged renewal was sent."""
    alive_until: float
    send_at: float
    sent_at: list[float] = field(default_factory=list)
    """Send times of the unacknowledged renewals, oldest first."""


class RenewalSchedule:
    def __init__(self, outages_count: bool = True) -> None:
        self._outages_count = outages_count
        self._leases: dict[int, LeaseTimes] = {}

    def add(self, lease_id: int, ttl_s: float, alive_at: float) -> LeaseTimes:
        """Add a lease that was granted or last renewed at ``alive_at``."""
        send_at = alive_at + ttl_s * RENEWAL_FRACTION
        alive_until = alive_at + ttl_s if self._outages_count else inf
        times = self._leases[lease_id] = LeaseTimes(
            ttl_s, alive_at, alive_until, send_at
        )
        return times

    def remove(self, lease_id: int) -> None:
        self._leases.pop(lease_id, None)

    def take_due(self, now: float) -> list[int]:
        """Return the leases to renew now, and record the renewals as sent."""
        lease_ids = []
        for lease_id, lease in self._leases.items():
            if lease.send_at <= now:
                lease_ids.append(lease_id)
                lease.sent_at.append(now)
                interval = min(RESEND_INTERVAL_S, lease.ttl_s * RENEWAL_FRACTION)
                lease.send_at = now + interval
        return lease_ids

    def handle_response(self, lease_id: int, ttl_s: int) -> None:
        """Extend a lease after a successful renewal."""
        lease = self._leases.get(lease_id)
        if lease is not None and lease.sent_at:
            # Responses arrive in order, so this one is for the oldest renewal.
            sent_at = lease.sent_at.pop(0)
            lease.ttl_s = ttl_s
            lease.alive_at = max(lease.alive_at, sent_at)
            lease.alive_until = max(lease.alive_until, sent_at + ttl_s)
            if not lease.sent_at:
                lease.send_at = sent_at + ttl_s * RENEWAL_FRACTION

    def handle_disconnect(self, now: float) -> None:
        """Reschedule the unacknowledged renewals; their responses will never arrive."""
        for lease in self._leases.values():
            if lease.sent_at:
                lease.sent_at.clear()
                lease.send_at = min(lease.send_at, now)

    def expired(self, now: float) -> list[int]:
        leases = self._leases.items()
        return [lease_id for lease_id, lease in leases if lease.alive_until <= now]

    def is_response_overdue(self, now: float) -> bool:
        """Return True if a response is so late that another member should be tried."""
        return any(
            lease.sent_at and now - lease.sent_at[0] >= lease.ttl_s * RENEWAL_FRACTION
            for lease in self._leases.values()
        )

    def next_deadline(self, *, connected: bool = True) -> float | None:
        """Return the time of the next expiry or, while connected, the next renewal."""
        times = [lease.alive_until for lease in self._leases.values()]
        if connected:
            times += [lease.send_at for lease in self._leases.values()]
        return min(times, default=None)
