"""Tests for endpoint selection and the health probe schedule."""

from __future__ import annotations

from collections.abc import Collection
from random import Random

import pytest

from revstore_library.client.balancer import Balancer, Health

DOWN, DEGRADED, HEALTHY = Health


class NoJitter(Random):
    def random(self) -> float:
        return 0.5


def make_balancer(*states: Health, random: Random | None = None) -> Balancer:
    """Return a balancer whose endpoints "a", "b", ... were probed at time 0."""
    balancer = Balancer("abc"[: len(states)], 0.0, random or NoJitter(1))
    assert balancer.pick() is None, "picked an endpoint before its first probe"
    for url, health in zip(balancer.begin_probes(0.0), states, strict=True):
        balancer.finish_probe(url, health, 0.0)
    return balancer


def picks(balancer: Balancer, avoid: Collection[str] = ()) -> set[str | None]:
    return {balancer.pick(avoid) for _ in range(9)}


def test_falls_back_to_degraded_endpoints() -> None:
    """Degraded endpoints are a last resort; endpoints that are down are never used."""
    balancer = make_balancer(HEALTHY, DEGRADED, DOWN)
    for url in "ab":
        assert picks(balancer) == {url}
        balancer.record_failure(url, DOWN, 1.0)
    assert balancer.pick() is None


def test_retries_avoid_failed_endpoints() -> None:
    """A retry prefers any untried endpoint, even a degraded one."""
    balancer = make_balancer(HEALTHY, HEALTHY, DEGRADED)
    assert picks(balancer, "a") == {"b"}
    assert picks(balancer, "ab") == {"c"}
    assert picks(balancer, "abc") == {"a", "b"}


def test_probe_schedule() -> None:
    """Probes never overlap, and back off to 1 s while the endpoint is down."""
    balancer, now = make_balancer(DOWN), 0.0
    for interval in (0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0, 1.0):
        now += interval
        assert balancer.next_probe() == now
        assert balancer.begin_probes(now) == ["a"]
        assert balancer.begin_probes(99.0) == []
        assert balancer.next_probe() is None
        balancer.finish_probe("a", DOWN, now)
    balancer.finish_probe("a", HEALTHY, 100.0)
    assert balancer.next_probe() == 105.0


def test_failed_endpoint_is_probed_soon() -> None:
    """Further failures do not postpone the first probe."""
    balancer = make_balancer(HEALTHY, HEALTHY)
    balancer.record_failure("a", DOWN, 1.0)
    balancer.record_failure("a", DOWN, 1.04)
    assert balancer.begin_probes(1.049) == []
    assert balancer.begin_probes(1.051) == ["a"]


def test_timeout_triggers_probe() -> None:
    """The endpoint is probed immediately, but stays in use."""
    balancer = make_balancer(HEALTHY, HEALTHY)
    balancer.record_failure("b", HEALTHY, 0.5)
    assert balancer.begin_probes(0.5) == ["b"]
    assert balancer.health("b") is Health.HEALTHY


def test_replace_endpoints() -> None:
    """Remaining endpoints keep their health status; removed endpoints are ignored."""
    balancer = make_balancer(HEALTHY, HEALTHY, HEALTHY)
    balancer.replace(("b", "d"), 2.0)
    assert balancer.urls == ("b", "d")
    assert picks(balancer) == {"b"}
    assert balancer.begin_probes(2.0) == ["d"]
    balancer.finish_probe("a", HEALTHY, 2.0)
    balancer.record_failure("c", DOWN, 2.0)
    assert balancer.health("a") is Health.DOWN


@pytest.mark.parametrize("seed", range(5))
def test_probe_intervals_have_jitter(seed: int) -> None:
    """Jitter changes the interval by at most 20%."""
    first = make_balancer(HEALTHY, random=Random(seed)).next_probe()
    assert first == pytest.approx(5.0, rel=0.2)
    assert first != 5.0
