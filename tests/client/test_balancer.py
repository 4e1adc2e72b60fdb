"""Tests of the choice of endpoints and the schedule of health probes."""

from __future__ import annotations

from random import Random

import pytest

from revstore.client.balancer import Balancer, BalancerLimits, Health

URLS = ("a", "b", "c")
LIMITS = BalancerLimits(jitter=0.0)


def probed_balancer(*healthy: str, degraded: tuple[str, ...] = ()) -> Balancer:
    """Return a balancer for three endpoints that were probed at time 0."""
    balancer = Balancer(URLS, 0.0, Random(1), LIMITS)
    assert set(balancer.begin_probes(0.0)) == set(URLS)
    for url in URLS:
        health = Health.HEALTHY if url in healthy else Health.DOWN
        balancer.probed(url, Health.DEGRADED if url in degraded else health, 0.0)
    return balancer


def test_calls_are_spread_over_healthy_endpoints() -> None:
    """Of six calls, each of three healthy endpoints gets two."""
    balancer = probed_balancer("a", "b", "c")
    picked = [balancer.pick() for _ in range(6)]
    assert sorted(map(str, picked)) == ["a", "a", "b", "b", "c", "c"]


def test_no_endpoint_is_picked_before_its_probe() -> None:
    """An endpoint gets no calls until a probe has succeeded."""
    assert Balancer(URLS, 0.0, Random(1)).pick() is None


def test_degraded_endpoints_are_the_fallback() -> None:
    """Degraded endpoints are used only if none is healthy; down ones are never used."""
    balancer = probed_balancer("a", degraded=("b",))
    assert {balancer.pick() for _ in range(9)} == {"a"}
    balancer.mark_down("a", 1.0)
    assert {balancer.pick() for _ in range(9)} == {"b"}
    balancer.mark_down("b", 1.0)
    assert balancer.pick() is None


def test_retries_avoid_endpoints_that_failed() -> None:
    """A retry goes to an endpoint that has not failed yet, even to a degraded one."""
    balancer = probed_balancer("a", "b", degraded=("c",))
    assert {balancer.pick({"a"}) for _ in range(4)} == {"b"}
    assert {balancer.pick({"a", "b"}) for _ in range(4)} == {"c"}
    assert {balancer.pick({"a", "b", "c"}) for _ in range(4)} == {"a", "b"}


def test_probe_intervals_double_up_to_a_maximum() -> None:
    """While an endpoint stays down, its probe interval doubles up to 1 s."""
    balancer = probed_balancer("b", "c")
    now, probe_times = 0.0, []
    for _ in range(8):
        while "a" not in balancer.begin_probes(now):
            for url in ("b", "c"):
                balancer.probed(url, Health.HEALTHY, now)
            next_probe = balancer.next_probe()
            assert next_probe is not None
            assert next_probe > now
            now = next_probe
        probe_times.append(now)
        balancer.probed("a", Health.DOWN, now)
    intervals = [
        round(b - a, 3) for a, b in zip([0.0, *probe_times], probe_times, strict=False)
    ]
    assert intervals == [0.05, 0.1, 0.2, 0.4, 0.8, 1.0, 1.0, 1.0]


def test_a_failed_endpoint_is_probed_soon() -> None:
    """The first probe after a failure uses the shortest interval, and further failures
    do not delay it."""
    balancer = probed_balancer(*URLS)
    balancer.mark_down("a", 1.0)
    balancer.mark_down("a", 1.04)
    assert balancer.begin_probes(1.049) == []
    assert balancer.begin_probes(1.051) == ["a"]


def test_an_endpoint_has_only_one_probe_at_a_time() -> None:
    """No probe is due for an endpoint while one is in progress."""
    balancer = Balancer(("a",), 0.0, Random(1), LIMITS)
    assert balancer.begin_probes(0.0) == ["a"]
    assert balancer.begin_probes(99.0) == []
    assert balancer.next_probe() is None
    balancer.probed("a", Health.HEALTHY, 100.0)
    assert balancer.next_probe() == 100.0 + LIMITS.healthy_s


def test_an_endpoint_is_probed_after_a_timeout() -> None:
    """After a call timed out, the endpoint is probed immediately but stays in use."""
    balancer = probed_balancer(*URLS)
    balancer.probe_now("b", 0.5)
    assert balancer.begin_probes(0.5) == ["b"]
    assert balancer.health("b") is Health.HEALTHY


def test_remaining_endpoints_keep_their_health() -> None:
    """When the endpoints are replaced, those that remain keep their health, and late
    results for removed ones are ignored."""
    balancer = probed_balancer(*URLS)
    balancer.replace(("b", "d"), 2.0)
    assert balancer.urls == ("b", "d")
    assert {balancer.pick() for _ in range(4)} == {"b"}
    assert balancer.begin_probes(2.0) == ["d"]
    balancer.probed("a", Health.HEALTHY, 2.0)
    balancer.mark_down("c", 2.0)
    assert balancer.health("a") is Health.DOWN


@pytest.mark.parametrize("seed", range(5))
def test_probe_intervals_have_jitter(seed: int) -> None:
    """The jitter changes the probe interval by at most the configured fraction."""
    balancer = Balancer(URLS, 0.0, Random(seed), BalancerLimits(healthy_s=10.0))
    balancer.begin_probes(0.0)
    for url in URLS:
        balancer.probed(url, Health.HEALTHY, 0.0)
    first = balancer.next_probe()
    assert first is not None
    assert 8.0 <= first <= 12.0
    assert first != 10.0
