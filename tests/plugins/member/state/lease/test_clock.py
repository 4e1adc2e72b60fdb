"""The lease clock leaves out outages, and never runs fast."""

from __future__ import annotations

from random import Random

import pytest

from revstore_member.state.lease.clock import LeaseClock
from tests.support.clock import ManualClock

GAP_MAX_S = 0.5


def make_clocks() -> tuple[ManualClock, LeaseClock]:
    real = ManualClock()
    return real, LeaseClock(real, GAP_MAX_S)


def counted(gaps: list[float]) -> float:
    """Return the lease time that passes if confirmations have these gaps."""
    real, clock = make_clocks()
    start = clock.now()
    for gap in gaps:
        real.time += gap
        clock.confirm()
    assert clock.now() - start + clock.uncounted_s == pytest.approx(sum(gaps))
    return clock.now() - start


def test_punctual_confirmations_count_in_full() -> None:
    """Without an outage, the lease clock is the member's clock."""
    assert counted([0.25, 0.5, 0.0, 0.125] * 8) == 7.0


@pytest.mark.parametrize("outage_s", [0.75, 2.0, 3600.0])
def test_outage_and_grace_period_do_not_count(outage_s: float) -> None:
    """Neither an outage nor the moments after it count."""
    assert counted([0.25, outage_s, 0.25, 0.25, 0.25]) == 0.5


@pytest.mark.parametrize("gap_s", [0.51, 1.0, 5.0])
def test_slow_service_still_counts(gap_s: float) -> None:
    """Leases expire even if every confirmation is late."""
    assert counted([gap_s, 0.0] * 22) >= 20 * GAP_MAX_S


@pytest.mark.parametrize("seed", range(20))
def test_never_fast_and_never_behind_a_confirmation(seed: int) -> None:
    """Between any two readings, no more time passes than on the member's clock."""
    random, (real, clock) = Random(seed), make_clocks()
    lag, confirmed = real.time - clock.now(), clock.now()
    for _ in range(300):
        real.time += random.choice([0.0, 0.05, 0.2, 0.45, 0.6, 3.0]) * random.random()
        if (draw := random.random()) < 0.4:
            clock.confirm()
            confirmed = clock.now()
        elif draw < 0.45:
            clock.hold()
        assert real.time - clock.now() >= lag - 1e-9
        assert clock.now() >= confirmed
        lag = real.time - clock.now()
