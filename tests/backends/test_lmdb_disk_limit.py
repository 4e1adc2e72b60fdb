"""When LMDB takes its disk for the limit."""

from __future__ import annotations

import pytest

from revstore_lmdb.disk_limit import LINGER_S, MEMORY_S, DiskLimit

SCATTERED_ROW_S, ADJACENT_ROW_S, FAST_ROW_S = 300e-6, 30e-6, 5e-6


class Load:
    """Commits on a virtual clock."""

    def __init__(self):
        self.limit, self.now = DiskLimit(), 0.0

    def run(self, time_s, rows_per_s, row_s, rows=1000):
        ends_at = self.now + time_s
        while self.now < ends_at:
            self.now += rows * max(1 / rows_per_s, row_s)
            self.limit.record_commit(self.now, rows, rows * row_s)
        return self.limit.is_reached(self.now), self.limit.is_felt(self.now)


@pytest.fixture
def limited():
    load = Load()
    assert load.run(1.5, 20_000, SCATTERED_ROW_S) == (True, True)
    return load


@pytest.mark.parametrize(
    ("rows_per_s", "row_s", "rows"),
    [
        pytest.param(1e6, FAST_ROW_S, 10_000, id="a fast disk at full load"),
        pytest.param(500, SCATTERED_ROW_S, 1000, id="a slow disk at light load"),
        pytest.param(1e6, 0.01, 3, id="slow syncs of a few rows"),
    ],
)
def test_not_the_limit(rows_per_s, row_s, rows):
    """Adjacent pages would gain nothing."""
    assert Load().run(60, rows_per_s, row_s, rows) == (False, False)


def test_one_stalled_commit_shows_no_limit():
    """Any disk has hiccups."""
    load = Load()
    load.run(5, 1e6, FAST_ROW_S)
    assert load.run(1, 1e6, 0.005) == (False, False)


@pytest.mark.parametrize("rows", [100, 3])
def test_a_stall_under_a_light_load_shows_no_limit(rows):
    """Its time per row would make that load seem heavy for as long as it lasts."""
    load = Load()
    load.run(5, 100, SCATTERED_ROW_S, 100)
    load.run(5, rows, SCATTERED_ROW_S, rows)
    load.run(1, rows, 1.5 / rows, rows)
    assert load.run(60, rows, SCATTERED_ROW_S, rows) == (False, False)


def test_a_stall_during_passes_does_not_prolong_them(limited):
    """The load that follows is as light as it would be without the stall."""
    limited.run(1, 1000, 0.005)
    assert limited.run(2 * LINGER_S, 500, ADJACENT_ROW_S) == (False, False)


def test_the_gain_of_passes_does_not_end_them(limited):
    """The disk is now idle most of the time, but only because of them."""
    assert limited.run(2 * MEMORY_S, 5000, ADJACENT_ROW_S) == (True, True)


def test_a_light_load_ends_them(limited):
    """A short pause does not."""
    assert limited.run(LINGER_S / 2, 500, ADJACENT_ROW_S) == (True, True)
    assert limited.run(LINGER_S, 500, ADJACENT_ROW_S) == (False, False)
    assert limited.run(60, 5000, ADJACENT_ROW_S) == (False, False)


def test_a_disk_that_recovers_ends_the_growth_first(limited):
    """The load goes on."""
    assert limited.run(2 * LINGER_S, 20_000, FAST_ROW_S) == (True, False)
    assert limited.run(MEMORY_S, 20_000, FAST_ROW_S) == (False, False)
