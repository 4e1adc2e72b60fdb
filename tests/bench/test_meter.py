"""The section profiler."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from revstore_bench.meter import Meter


@dataclass
class Clock:
    """A clock that advances by a fixed step whenever it is read."""

    step: int
    now: int = 0

    def __call__(self) -> int:
        self.now += self.step
        return self.now


@pytest.mark.parametrize("step", [0, 10])
def test_inner_sections_and_overhead_are_excluded(step: int) -> None:
    """The outer section excludes inner sections and the cost of reading the clock."""
    clock = Clock(step)
    meter = Meter(clock)

    def spend(nanoseconds: int) -> None:
        clock.now += nanoseconds

    inner = meter.timed("inner", lambda: spend(700))

    def work() -> None:
        spend(100)
        inner()
        spend(20)
        inner()
        spend(3)

    for _ in range(2):
        meter.timed("outer", work)()
        times = meter.take()
        assert times["inner"] == pytest.approx(1400, abs=1)
        assert times["outer"] == pytest.approx(123, abs=1)


def test_exception_ends_a_section() -> None:
    """After an exception, time is charged to the outer section again."""
    clock = Clock(0)
    meter = Meter(clock)

    def broken() -> None:
        clock.now += 5
        raise LookupError("none")

    def outer() -> None:
        with pytest.raises(LookupError):
            meter.timed("broken", broken)()
        clock.now += 3

    meter.timed("outer", outer)()
    assert meter.take() == {"broken": 5, "outer": 3}


def test_patched_functions_are_timed() -> None:
    """A patched method still works, and is timed under the section's name."""

    class Owner:
        def twice(self, number: int) -> int:
            return 2 * number

    meter = Meter(Clock(1))
    meter.patch("section", Owner, "twice")
    assert Owner().twice(4) == 8
    assert set(meter.take()) == {"section"}
