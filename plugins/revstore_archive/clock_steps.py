"""Keeps ``--to-time`` right when a leader's wall clock is set back.

Entries are stored with the times that the leader's clock showed. A restore stops before
the first entry that is later than the wanted time, so it needs the times in order. But
if they were forced to increase, one entry dated next year would give its date to all
later entries. So the leader records each *step* back instead (``order_times``).

Between two steps, times never decrease; that stretch is a *pass*. If the clock is set
back from 10:30 to 10:00, then 10:15 occurs in two passes, and a restore to that time
must pick one of them (``resolve_time``).

A *timeline* is one store's history in the archive, and a *span* is a section of it
without gaps, with *base backups* from which a restore can start.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from itertools import groupby, pairwise
from typing import NamedTuple

from msgspec.structs import replace

from revstore_archive.catalog import Span
from revstore_archive.headers import BaseHeader, ClockStep, SegmentHeader
from revstore_archive.times import format_time, now_us

SKEW_MAX_US = 1_000_000
"""A smaller step back, as between two leaders, is evened out instead of recorded."""
STEPS_MAX = 16
"""Every segment's header repeats the steps, so only the latest are kept."""


class _Pass(NamedTuple):
    spans: list[Span]
    """The timeline, narrowed to the entries of this pass."""
    end: ClockStep | None
    """The step that ends it, or None for the last pass."""


def order_times(
    previous: SegmentHeader, first_index: int, times_us: Sequence[int], elapsed_us: int
) -> tuple[list[int], tuple[ClockStep, ...]]:
    """Return the times to store for a new segment, and the timeline's steps after it.

    ``previous`` is the last segment. ``elapsed_us`` is the timeline's age by monotonic
    clocks (``stopwatch.py``).
    """
    last_us = previous.time_us
    steps = previous.clock_steps
    ordered = list(times_us)
    for offset, time_us in enumerate(ordered):
        if time_us >= last_us:
            last_us = time_us
        elif time_us >= last_us - SKEW_MAX_US:
            ordered[offset] = last_us
        else:
            # The last entry was at 10:20, and the store was then idle for ten minutes.
            # So the clock showed about 10:30 when it was set back. The idle time is
            # known only for a segment's first entry, because monotonic time is recorded
            # once per segment. Add at least 1: a pass ends before ``from_us``, and must
            # include its last entry.
            idle_us = max(elapsed_us - previous.elapsed_us, 1) if offset == 0 else 1
            from_us = last_us + idle_us
            steps += (ClockStep(first_index + offset, from_us, to_us=time_us),)
            last_us = time_us
    return ordered, steps[-STEPS_MAX:]


def resolve_time(spans: list[Span], time_us: int) -> list[Span]:
    """Return the spans, with each timeline narrowed to one pass that covers the time.

    A timeline without such a pass is returned unchanged.
    """
    timelines = groupby(spans, lambda span: span.timeline)
    return [span for _, own in timelines for span in _resolve(list(own), time_us)]


def _resolve(spans: list[Span], time_us: int) -> list[Span]:
    """Choose the pass for the spans of one timeline, and warn if there are several."""
    steps = next((span.last.clock_steps for span in spans[::-1] if span.last), ())
    # Only the passes that cover the wanted time.
    passes = [
        _Pass(narrowed, end)
        for start, end in pairwise([None, *steps, None])
        if (narrowed := _between(spans, start, end, time_us))
    ]
    if len(passes) < 2:
        return passes[0].spans if passes else spans
    now = now_us()

    def ran_ahead(each: _Pass) -> bool:
        """Return whether a pass ended in the future, so that its clock was wrong.

        If the wanted time is in the future too, only a wrong clock can have shown it.
        The result is then False, so that the pass is not skipped.
        """
        return each.end is not None and time_us <= now < each.end.from_us

    # Prefer the first pass: restoring the second would also include the writes that the
    # first made after the wanted time. But suppose that the clock jumped to next year
    # on Monday, and was corrected an hour later. The first pass then covers Tuesday
    # too, although it has none of the writes since the correction. So skip a pass that
    # ran ahead.
    chosen = next((each for each in passes if not ran_ahead(each)), passes[-1])
    step = passes[0].end
    assert step is not None
    warning = (
        f"the leader's clock went back from {format_time(step.from_us)} to "
        f"{format_time(step.to_us)}, so it passed {format_time(time_us)} more than "
        f"once; this is the {'first' if chosen is passes[0] else 'later'} pass, and "
        "--to-revision selects any other moment"
    )
    return [span._replace(warning=warning) for span in chosen.spans]


def _between(
    spans: list[Span], start: ClockStep | None, end: ClockStep | None, time_us: int
) -> list[Span]:
    """Narrow the spans to the pass between two steps; return [] if it lacks the time.

    None stands for the start or the end of the timeline.
    """
    if start and time_us < start.to_us:
        return []
    indexes = range(start.index if start else 0, end.index if end else sys.maxsize)
    narrowed = []
    for span in spans:
        bases = [
            _seen_from_pass(base, start)
            for base in span.bases
            if base.position.index < indexes.stop
        ]
        # A restore needs a base from before the pass's end, so drop a span without one.
        # The last pass keeps the span anyway, so that a restore can report the missing
        # base.
        if bases or end is None:
            narrowed.append(span._replace(bases=bases, time_indexes=indexes))
    base_times_us = [base.time_us for span in narrowed for base in span.bases]
    # Reject a pass that ended before the wanted time. ``from_us`` only estimates that
    # end, so a base with a later time extends the pass.
    if end and time_us > max([end.from_us - 1, *base_times_us]):
        return []
    has_earlier_base = any(each <= time_us for each in base_times_us)
    return narrowed if has_earlier_base else []


def _seen_from_pass(base: BaseHeader, start: ClockStep | None) -> BaseHeader:
    """Return a base with the time that it counts as in the pass after ``start``.

    Suppose that a base is taken at 10:20, and at 10:30 the clock is set back to 10:00.
    A restore to the second 10:15 can start from that base, but would reject it as too
    new. So in the second pass, the base counts as taken at 10:00.
    """
    if start and base.position.index < start.index:
        return replace(base, time_us=min(base.time_us, start.to_us))
    return base
