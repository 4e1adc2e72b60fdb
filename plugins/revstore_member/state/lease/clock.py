"""The clock that leases age by. It stands still while renewals cannot be served.

Invariants:

1. It never runs faster than the member's clock, so no lease expires early.
2. It never falls behind its value at the last ``confirm``. A lease that was found
   expired after a confirmation therefore stays expired.
"""

from __future__ import annotations

from math import inf

from revstore.interfaces.ports import Clock


class LeaseClock:
    """Counts the time between confirmations, unless they are too far apart."""

    def __init__(self, clock: Clock, gap_max_s: float = inf) -> None:
        self._clock = clock
        self.gap_max_s = gap_max_s
        """A longer gap between two confirmations is an outage. It is also the grace
        period after an outage, in which clients reconnect and retry."""
        self.uncounted_s = 0.0
        """The total time for which this clock has stood still."""
        self._time = self._confirmed_at = clock.now()
        self._stopped_until = self._recovering_until = -inf

    def now(self) -> float:
        """Return the time, assuming that the next confirmation will be punctual."""
        return self._time_at(self._clock.now())

    def unconfirmed_s(self) -> float:
        """Return the time since the last confirmation."""
        return self._clock.now() - self._confirmed_at

    def confirm(self) -> float:
        """Record that a renewal could be served at this moment; return the time."""
        now = self._clock.now()
        gap_s, time = now - self._confirmed_at, self._time_at(now)
        if gap_s > self.gap_max_s:
            if self._confirmed_at >= self._recovering_until:
                self.hold()
            self._recovering_until = now + self.gap_max_s
        if (uncounted_s := gap_s - (time - self._time)) > 0:
            self.uncounted_s += uncounted_s
        self._time, self._confirmed_at = time, now
        return time

    def hold(self) -> None:
        """Stand still for a grace period from now, even if confirmations arrive."""
        self._stopped_until = self._clock.now() + self.gap_max_s

    def restart(self) -> None:
        """Forget any outage. Only allowed while no lease has a deadline."""
        self._time = self._confirmed_at = self._clock.now()
        self._stopped_until = self._recovering_until = -inf

    def _time_at(self, now: float) -> float:
        # Every renewal runs this, and ``max`` is slow.
        confirmed_at, stopped_until = self._confirmed_at, self._stopped_until
        since = confirmed_at if confirmed_at > stopped_until else stopped_until
        counted_s = now - since if now > since else 0.0
        if now - self._confirmed_at <= self.gap_max_s:
            return self._time + counted_s
        if self._confirmed_at < self._recovering_until:
            # One outage after another is slow service, and leases must still expire.
            return self._time + min(counted_s, self.gap_max_s)
        return self._time
