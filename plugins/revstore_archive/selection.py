"""Chooses the span that a restore reads, or explains why there is none."""

from __future__ import annotations

from revstore.errors import ConfigError
from revstore_archive.catalog import Span, read_timeline, started_before, timeline_names
from revstore_archive.objects import Archive, BaseHeader
from revstore_archive.options import Target
from revstore_archive.times import format_time

LIST_HINT = "see 'revstore archive list'"


def read_spans(archive: Archive, timeline: str = "") -> list[Span]:
    """Return all spans, or those of the timeline whose ID starts or ends as given.

    Raises:
        ConfigError: there are none, or several timelines match.
        StorageError: the bucket cannot be read.
    """
    names = timeline_names(archive)
    if timeline and names:
        matches = [n for n in names if n.startswith(timeline) or n.endswith(timeline)]
        if len(matches) != 1:
            raise ConfigError(
                f"{timeline!r} does not name one timeline of {archive.url}; it has "
                f"{', '.join(names)}"
            )
        names = matches
    spans = [span for name in names for span in read_timeline(archive, name)]
    if not spans:
        raise ConfigError(f"there is no archive at {archive.url}; check the URL")
    return spans


def choose_span(spans: list[Span], target: Target) -> Span:
    """Return the newest span that has the target. Raises: ConfigError."""
    candidates = [span for span in spans if _has(span, target)]
    if not candidates and target.revision is not None:
        # If a span's last segment is damaged, its end is unknown.
        damaged = [span for span in spans if not span.is_end_intact]
        candidates = [span for span in damaged if usable_bases(span, target)]
    if not candidates:
        raise _not_archived(spans, target)
    chosen = candidates[-1]
    _check_unambiguous(spans, candidates)
    own = [span for span in spans if span.timeline == chosen.timeline]
    if target.revision is not None:
        # After a gap, the first span has the earlier state with this revision.
        return next(span for span in candidates if span in own)
    end_us = max((moment.time_us for moment in chosen.moments()), default=0)
    if target.time_us is not None and target.time_us > end_us:
        if chosen != own[-1]:
            raise _not_archived(own, target)
        # A timeline's last state lasts only until another timeline starts.
        later = [span for span in spans if span.timeline > chosen.timeline]
        if later and started_before(later[0].timeline, target.time_us):
            raise _not_archived(spans, target)
    return chosen


def usable_bases(span: Span, target: Target) -> list[BaseHeader]:
    """Return the bases from which the target can be reached, best first."""
    if target.time_us is not None:
        return [base for base in span.bases[::-1] if base.time_us <= target.time_us]
    if target.revision is None:
        return span.bases[::-1]
    # A base at the revision itself may include later leases, users or compactions.
    before = [b for b in span.bases[::-1] if b.position.revision < target.revision]
    return before or [b for b in span.bases if b.position.revision == target.revision]


def _has(span: Span, target: Target) -> bool:
    moments = span.moments()
    if target.revision is not None:
        revisions = [moment.position.revision for moment in moments]
        return bool(span.bases) and revisions[0] <= target.revision <= revisions[-1]
    if target.time_us is not None:
        return bool(moments) and moments[0].time_us <= target.time_us
    return True


def _check_unambiguous(spans: list[Span], candidates: list[Span]) -> None:
    """Refuse to choose between timelines that were written at the same time."""
    times: dict[str, list[int]] = {span.timeline: [] for span in candidates}
    for span in spans:
        if span.timeline in times:
            times[span.timeline] += [moment.time_us for moment in span.moments()]
    chosen = candidates[-1].timeline
    started_us = min(times.pop(chosen), default=None)
    for other, times_us in times.items():
        if started_us is not None and max(times_us, default=0) > started_us:
            raise ConfigError(
                f"the timelines {other} and {chosen} were written at the same time, by "
                f"different stores; choose one with --timeline ({LIST_HINT})"
            )


def _not_archived(spans: list[Span], target: Target) -> ConfigError:
    wanted = f"revision {target.revision}"
    if target.time_us is not None:
        wanted = format_time(target.time_us)
    ranges = [f"{s.moments()[0]} to {s.moments()[-1]}" for s in spans if s.bases]
    lines = [f"{wanted} is not in the archive ({LIST_HINT})"]
    lines += [f"it has {text}" for text in ranges[-5:]]
    lines += [problem for span in spans for problem in span.problems]
    return ConfigError("\n".join(lines))
