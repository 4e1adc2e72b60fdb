"""Keeps the retention and ``--to-time`` right when a member's clock steps."""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence
from itertools import groupby

from msgspec.structs import replace

from revstore_archive.catalog import Span
from revstore_archive.objects import ClockStep, SegmentHeader
from revstore_archive.times import format_time, now_us

SKEW_MAX_US = 1_000_000
"""A smaller step back, as between two leaders, is evened out instead of recorded."""
STEPS_MAX = 16
DOWNTIME_TO_RETENTION_RATIO = 0.1


class Stopwatch:
    """Measures a timeline's age by the monotonic clocks of its members.

    Only the wall clock knows how long a store was stopped, so a stop counts for
    ``margin_us`` at most, and the retention keeps that much more.
    """

    def __init__(self, retention_s: float) -> None:
        self.margin_us = int(retention_s * DOWNTIME_TO_RETENTION_RATIO * 1e6)
        self._offset_us = -_monotonic_us()
        self._is_set = False

    def elapsed_us(self) -> int:
        return _monotonic_us() + self._offset_us

    def follow(self, header: SegmentHeader) -> None:
        """Catch up with the last segment of this store's timeline."""
        elapsed_us = header.elapsed_us
        if not self._is_set:
            elapsed_us += min(max(now_us() - header.time_us, 0), self.margin_us)
        if not self._is_set or elapsed_us > self.elapsed_us():
            self._offset_us, self._is_set = elapsed_us - _monotonic_us(), True


def order_times(
    previous: SegmentHeader, first_index: int, times_us: Sequence[int], elapsed_us: int
) -> tuple[list[int], tuple[ClockStep, ...]]:
    """Return times that only decrease at a recorded step, and the timeline's steps."""
    last_us, steps, ordered = previous.time_us, previous.clock_steps, list(times_us)
    for offset, time_us in enumerate(ordered):
        if time_us >= last_us:
            last_us = time_us
        elif time_us >= last_us - SKEW_MAX_US:
            ordered[offset] = last_us
        else:
            # The clock ran on after the last entry, for as long as the store was idle.
            idle_us = 1 if offset else max(elapsed_us - previous.elapsed_us, 1)
            steps += (ClockStep(first_index + offset, last_us + idle_us, time_us),)
            last_us = time_us
    return ordered, steps[-STEPS_MAX:]


def resolve_time(spans: list[Span], time_us: int) -> list[Span]:
    """Return the spans, cut so that each timeline passes a time only once."""
    timelines = groupby(spans, lambda span: span.timeline)
    return [span for _, own in timelines for span in _resolve(list(own), time_us)]


def _resolve(spans: list[Span], time_us: int) -> list[Span]:
    steps = next((span.last.clock_steps for span in spans[::-1] if span.last), ())
    passes = [
        (cut, end)
        for start, end in zip((None, *steps), (*steps, None), strict=True)
        if (cut := _between(spans, start, end, time_us))
    ]
    if len(passes) < 2:
        return passes[0][0] if passes else spans
    # The first pass has no write from after the time. But a clock that was ahead of
    # the present was wrong, and would hide everything since.
    now = now_us()
    cut = next(
        (cut for cut, end in passes if not (end and time_us <= now < end.from_us)),
        passes[-1][0],
    )
    step = passes[0][1]
    assert step is not None
    warning = (
        f"the leader's clock went back from {format_time(step.from_us)} to "
        f"{format_time(step.to_us)}, so it passed {format_time(time_us)} more than "
        f"once; this is the {'first' if cut is passes[0][0] else 'later'} pass, and "
        "--to-revision selects any other moment"
    )
    return [span._replace(warning=warning) for span in cut]


def _between(
    spans: list[Span], start: ClockStep | None, end: ClockStep | None, time_us: int
) -> list[Span]:
    """Return the spans for restoring a time between two steps; none if it is not."""
    if start and time_us < start.to_us:
        return []
    first_index, end_index = (
        start.index if start else 0,
        end.index if end else sys.maxsize,
    )
    cut = []
    for span in spans:
        bases = [
            replace(base, time_us=min(base.time_us, start.to_us))
            if start and base.position.index < first_index
            else base
            for base in span.bases
            if base.position.index < end_index
        ]
        if bases or end is None:
            cut.append(
                span._replace(bases=bases, time_indexes=range(first_index, end_index))
            )
    times_us = [base.time_us for span in cut for base in span.bases]
    # The moment of a step is an estimate; a base proves that the clock got further.
    if end and time_us > max([end.from_us - 1, *times_us]):
        return []
    return cut if any(each <= time_us for each in times_us) else []


def _monotonic_us() -> int:
    return time.monotonic_ns() // 1000
