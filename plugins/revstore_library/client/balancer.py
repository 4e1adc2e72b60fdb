"""Load balancing across a cluster's endpoints (sans-I/O).

Invariants:

1. Calls go round-robin to the healthy endpoints, falling back to the degraded ones.
2. A failed call can downgrade an endpoint, but only a probe can restore it. Every
   endpoint always has a probe scheduled or in flight.
3. Endpoints that are down are probed with exponential back-off and jitter, so that
   clients don't all reconnect at once.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import IntEnum
from random import Random


class Health(IntEnum):
    DOWN = 0
    """Not connected, not responding, or not yet probed."""
    DEGRADED = 1
    """Responds, but has no leader or is a learner."""
    HEALTHY = 2


PROBE_INTERVAL_S = {Health.DOWN: 1.0, Health.DEGRADED: 0.5, Health.HEALTHY: 5.0}
PROBE_BACKOFF_MIN_S = 0.05
PROBE_JITTER = 0.2


@dataclass(slots=True)
class _Endpoint:
    probe_at: float
    health: Health = Health.DOWN
    failures: int = 0
    probing: bool = False


class Balancer:
    """Tracks endpoint health and picks the endpoint for each call."""

    def __init__(self, urls: Sequence[str], now: float, random: Random) -> None:
        self._random = random
        self._endpoints: dict[str, _Endpoint] = {}
        self._picks = random.randrange(1 << 16)
        self._usable: list[str] = []
        self.replace(urls, now)

    def replace(self, urls: Sequence[str], now: float) -> None:
        """Replace the endpoints, preserving the health status of any that remain."""
        known = self._endpoints
        self._endpoints = {url: known.get(url) or _Endpoint(now) for url in urls}
        self.urls = tuple(self._endpoints)
        self._update_usable()

    def health(self, url: str) -> Health:
        endpoint = self._endpoints.get(url)
        return Health.DOWN if endpoint is None else endpoint.health

    def pick(self, avoid: Collection[str] = ()) -> str | None:
        """Return the next endpoint, or None if all are down.

        Endpoints in ``avoid`` are used only as a last resort.
        """
        usable = self._usable
        if not usable:
            return None
        self._picks += 1
        if avoid:
            others = [url for url in usable if url not in avoid]
            if not others:
                degraded = self._with_health(Health.DEGRADED)
                others = [url for url in degraded if url not in avoid]
            usable = others or usable
        return usable[self._picks % len(usable)]

    def record_failure(self, url: str, health: Health, now: float) -> None:
        """Downgrade an endpoint after a failed call.

        If ``health`` is HEALTHY, the endpoint stays in use but is probed immediately.
        """
        endpoint = self._endpoints.get(url)
        if endpoint is None or endpoint.health is Health.DOWN:
            return
        if health is Health.HEALTHY:
            endpoint.probe_at = min(endpoint.probe_at, now)
        elif health < endpoint.health:
            self._set_health(endpoint, health, now)

    def begin_probes(self, now: float) -> list[str]:
        """Return the endpoints that are due for a probe, and mark them as in flight."""
        due = []
        for url, endpoint in self._endpoints.items():
            if not endpoint.probing and endpoint.probe_at <= now:
                endpoint.probing = True
                due.append(url)
        return due

    def finish_probe(self, url: str, health: Health, now: float) -> None:
        if (endpoint := self._endpoints.get(url)) is not None:
            endpoint.probing = False
            self._set_health(endpoint, health, now)

    def next_probe(self) -> float | None:
        """Return the time of the next probe, or None if all probes are in flight."""
        endpoints = self._endpoints.values()
        times = [endpoint.probe_at for endpoint in endpoints if not endpoint.probing]
        return min(times, default=None)

    def _set_health(self, endpoint: _Endpoint, health: Health, now: float) -> None:
        endpoint.failures = endpoint.failures + 1 if health is Health.DOWN else 0
        endpoint.health = health
        interval = PROBE_INTERVAL_S[health]
        if health is Health.DOWN:
            doublings = min(endpoint.failures - 1, 30)
            interval = min(PROBE_BACKOFF_MIN_S * 2**doublings, interval)
        jitter = self._random.uniform(1 - PROBE_JITTER, 1 + PROBE_JITTER)
        endpoint.probe_at = now + interval * jitter
        self._update_usable()

    def _update_usable(self) -> None:
        healthy = self._with_health(Health.HEALTHY)
        self._usable = healthy or self._with_health(Health.DEGRADED)

    def _with_health(self, health: Health) -> list[str]:
        return [url for url in self.urls if self.health(url) is health]
