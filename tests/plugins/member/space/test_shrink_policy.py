"""When files shrink, for the loads that stores have."""

from __future__ import annotations

import pytest

from revstore_member.replica.space.shrink_policy import ShrinkPolicy

MB = 1 << 20
MINUTE, HOUR, DAY = 60, 3600, 86400


def shrink_times(need, seconds, size=1000 * MB, history_s=0.0, frees=True):
    """Follow a file that grows with ``need(time)``, and return when it was copied."""
    policy = ShrinkPolicy(MINUTE, history_s)
    times = []
    for now in range(0, seconds, 20):
        size = max(size, need(now))
        if policy.is_due(now, size, need(now)):
            policy.on_copy_started(now)
            times.append(now)
            size = need(now) if frees else size
    return times


def sawtooth(low, high, period_s):
    return lambda now: low + (high - low) * (now % period_s) // period_s


def test_after_a_deletion():
    """A store that has lost most of its data shrinks once, after one interval."""
    assert shrink_times(lambda now: 100 * MB, DAY) == [MINUTE]


@pytest.mark.parametrize(
    ("size", "needed"), [(1000 * MB, 501 * MB), (4 * MB, 100_000)], ids=["half", "tiny"]
)
def test_too_little_is_free(size, needed):
    """A copy must free more than it writes, and more than a few pages."""
    assert shrink_times(lambda now: needed, DAY, size) == []


def test_slow_writes_do_not_prevent_it():
    """Writes that would take days to fill the file are no reason to keep it."""
    assert shrink_times(lambda now: 100 * MB + 2000 * now, HOUR) == [MINUTE]


def test_burst_delays_it_by_one_interval():
    """Growth counts only while it lasts."""
    assert shrink_times(lambda now: (100 + min(now, 40)) * MB, HOUR) == [2 * MINUTE]


@pytest.mark.parametrize("period_s", [5 * MINUTE, 20 * MINUTE, HOUR])
def test_periodic_compaction_keeps_its_file(period_s):
    """A store that fills its file again before each compaction never shrinks."""
    assert shrink_times(sawtooth(50 * MB, 1000 * MB, period_s), DAY) == []


def test_long_retention_keeps_its_file():
    """With automatic compaction, the horizon covers all the history that it keeps."""
    need = sawtooth(50 * MB, 1000 * MB, DAY)
    assert shrink_times(need, 3 * DAY, history_s=DAY) == []


def test_small_cycle_in_a_large_file():
    """After a spike, a store that is compacted often shrinks once its peak is known."""
    (time,) = shrink_times(sawtooth(50 * MB, 95 * MB, 5 * MINUTE), DAY)
    assert 5 * MINUTE <= time <= 7 * MINUTE


@pytest.mark.parametrize("period_s", [10 * MINUTE, HOUR, DAY])
def test_bursts_shrink_it_once(period_s):
    """A load that fills and empties the store again and again is learned."""

    def need(now):
        return 1000 * MB if now % period_s > period_s - MINUTE else 10 * MB

    assert shrink_times(need, 6 * period_s) == [MINUTE]


def test_bursts_that_end():
    """Once the bursts have stopped, the file shrinks after twice their period."""

    def need(now):
        is_burst = now < 3 * HOUR and now % HOUR > HOUR - MINUTE
        return 1000 * MB if is_burst else 10 * MB

    _, last = shrink_times(need, DAY)
    assert 4.9 * HOUR <= last <= 5.1 * HOUR


def test_useless_copies_become_rare():
    """A copy that frees nothing is repeated after ever longer pauses."""
    times = shrink_times(lambda now: 10 * MB, HOUR, frees=False)
    assert times == [MINUTE * 2**power for power in range(6)]


def test_second_deletion():
    """A file that has shrunk shrinks again after another deletion."""
    times = shrink_times(lambda now: 300 * MB if now < HOUR else 10 * MB, DAY)
    assert times == [MINUTE, HOUR + MINUTE]
