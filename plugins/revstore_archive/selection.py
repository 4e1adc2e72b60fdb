"""Chooses the span that a restore reads, or explains why there is none.

A *timeline* is one store's history in the archive. A *span* is a section of it without
gaps: *base backups*, and the log entries after them. The *target* is the revision or
time that the user has asked for, or else the newest state. ``Span.moments()`` has the
position and time of each base and of the span's end, so its first and last items bound
what the span can restore. Lists of spans and moments are oldest first, and the names of
timelines and spans sort in that order too.

The newest span that has the target wins. But restoring the wrong store's data is worse
than asking, so ``choose_span`` fails with a list of timelines to choose from if:

- unrelated stores have reached the target (``families.py``);
- two stores wrote their timelines at the same time;
- a newer timeline has used the target's revision number for another write.
"""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import islice
from pathlib import Path

from revstore.errors import ConfigError, StorageError
from revstore.interfaces.listener import LogPosition
from revstore.interfaces.plugin_tools import file_kind, wrong_kind
from revstore_archive.catalog import (
    Moment,
    Span,
    read_timeline,
    started_before,
    timeline_names,
)
from revstore_archive.deployments import deployments_of
from revstore_archive.families import families
from revstore_archive.headers import BaseHeader, Origin, SegmentHeader
from revstore_archive.objects import Archive
from revstore_archive.options import Target
from revstore_archive.times import format_time

LIST_HINT = "see 'revstore archive list'"
RANGES_MAX = 5
"""The most spans that an error message lists."""
FOLDERS_MAX = 20
"""The most subfolders in which ``archives_below`` looks."""


def read_spans(archive: Archive, timeline: str = "") -> list[Span]:
    """Return all spans, or those of the timeline whose ID starts or ends as given.

    Raises:
        ConfigError: there are none, or several timelines match.
        StorageError: the bucket cannot be read.
    """
    # A directory's URL is not percent-encoded, so the rest of it is the path.
    path = Path(archive.url.removeprefix("file://"))
    is_local = archive.url.startswith("file://") and os.path.exists(path)
    if is_local and not path.is_dir():
        raise ConfigError(wrong_kind(path, "an archive"))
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
        found = f"it is {file_kind(path)}; " if is_local else ""
        hint = archives_below(archive) or f"{found}check the URL"
        raise ConfigError(f"there is no archive at {archive.url}; {hint}")
    return spans


def archives_below(archive: Archive) -> str:
    """Return a hint if the URL names the folder above an archive, or else ""."""
    for folder in islice(archive.bucket.folders(""), FOLDERS_MAX):
        with suppress(StorageError):  # Such as lost+found.
            if timeline_names(archive, folder):
                return f"did you mean {archive.url}/{folder}?"
    return ""


def origins(spans: list[Span]) -> dict[str, Origin]:
    """Return the origin of each timeline that has an intact segment."""
    return {span.timeline: span.last.origin for span in spans if span.last}


def newest_time_us(spans: list[Span]) -> int:
    """Return the latest time that a leader's clock has shown, even if it went back."""
    steps = [step for span in spans if span.last for step in span.last.clock_steps]
    times_us = [moment.time_us for span in spans for moment in span.moments()]
    return max([0, *times_us, *(step.from_us for step in steps)])


def lacks_base(span: Span) -> str:
    """Return the error text for a span without a base backup."""
    reached = (
        f", although it has changes up to {span.moments()[-1]}" if span.last else ""
    )
    return (
        f"{span.name} has no base backup{reached}: it is missing, or its upload has not "
        "finished (if the member is running, try again later)"
    )


def choose_span(spans: list[Span], target: Target) -> Span:
    """Return the span to restore the target from. Raises: ConfigError."""
    _check_one_store(spans, target)
    candidates = [span for span in spans if has_target(span, target)]
    if not candidates and target.revision is not None:
        # If a span's last segment is damaged, its true end is unknown. The revision may
        # be beyond the last intact segment, so let the restore try, and report the
        # damage.
        damaged = [span for span in spans if not span.is_end_intact]
        candidates = [span for span in damaged if usable_bases(span, target)]
    if not candidates:
        raise _not_archived(spans, target)
    chosen = candidates[-1]
    _check_not_concurrent(spans, candidates)
    if target.revision is not None:
        _check_not_reused(spans, chosen, target.revision)
        # Within the timeline, the oldest span wins. Say that one span ends at revision
        # 70, the gap has only lease grants, and so the next one starts at 70 too. The
        # user wants the state just after write 70, without those later leases.
        return next(span for span in candidates if span.timeline == chosen.timeline)
    if target.time_us is not None:
        _check_not_in_gap(spans, chosen, target)
    return chosen


def ambiguities(spans: list[Span]) -> list[str]:
    """Return the reason why a restore of the newest state would be refused, if any."""
    try:
        choose_span(spans, Target())
    except ConfigError as exc:
        return [str(exc).partition(":\n")[0]]  # Without the list from ``choices``.
    return []


def usable_bases(span: Span, target: Target) -> list[BaseHeader]:
    """Return the bases from which the target can be reached, best first."""
    if target.time_us is not None:
        return [base for base in span.bases[::-1] if base.time_us <= target.time_us]
    if target.revision is None:
        return span.bases[::-1]
    # Leases, users and compactions change without a new revision. A base at the
    # revision itself may include such later changes, so prefer a replay from an earlier
    # base.
    before = [b for b in span.bases[::-1] if b.position.revision < target.revision]
    return before + [b for b in span.bases if b.position.revision == target.revision]


def has_target(span: Span, target: Target) -> bool:
    """Return whether a restore of the target could use a span."""
    moments = span.moments()
    if target.revision is not None:
        # A store that was restored to revision 50, and jumped to 1000, never had 70.
        if span.last and span.last.jumped_over(target.revision):
            return False
        revisions = [moment.position.revision for moment in moments]
        return bool(span.bases) and revisions[0] <= target.revision <= revisions[-1]
    if target.time_us is not None:
        # A time after the span's end counts too, because an idle store uploads nothing.
        # ``_check_not_in_gap`` refuses that time if a later span shows otherwise.
        return bool(moments) and moments[0].time_us <= target.time_us
    return True


def _check_one_store(spans: list[Span], target: Target) -> None:
    """Refuse to choose between unrelated stores.

    The store with the latest upload need not be the one in use: an idle store uploads
    nothing, and so looks like a stopped one.
    """
    reaching = {span.timeline for span in spans if reaches(span, target)}
    found = {family for name, family in families(spans).items() if name in reaching}
    if len(found) > 1:
        problem = "the archive has timelines of different stores"
        raise choices(problem, spans, reaching)


def reaches(span: Span, target: Target) -> bool:
    """Return whether a span's store got as far as the target.

    Unlike ``has_target``, it is also True if the retention has deleted the target
    since: a span that now has revisions 80 to 100 reaches 70.
    """
    if target.revision is not None:
        return any(m.position.revision >= target.revision for m in span.moments())
    if target.time_us is not None and started_before(span.timeline, target.time_us):
        return True
    return has_target(span, target)


def _check_not_in_gap(spans: list[Span], chosen: Span, target: Target) -> None:
    """Refuse a time after a span's end, unless the store may just have been idle."""
    assert target.time_us is not None
    end_us = max((moment.time_us for moment in chosen.moments()), default=0)
    if target.time_us <= end_us:
        return
    same_timeline = _spans_of(spans, chosen.timeline)
    if chosen != same_timeline[-1]:  # Changes were lost between this span and the next.
        raise _not_archived(same_timeline, target)
    # Say that this timeline ends at 10:00, the next one began at 11:00, and the target
    # is 11:30. The user wants the next one's state. That cannot be restored, or its
    # span would have been chosen, and the state of 10:00 is no substitute.
    later = [span for span in spans if span.timeline > chosen.timeline]
    if later and started_before(later[0].timeline, target.time_us):
        raise _not_archived(spans, target)


def _check_not_reused(spans: list[Span], chosen: Span, revision: int) -> None:
    """Refuse a revision from an older timeline if a newer one has used that number too.

    Say that store A reached revision 100. Store B was restored to A's revision 50
    without a jump, and wrote its own 51 to 90. B's early bases have expired, so only
    A's timeline can restore a revision 70. But the user probably means B's revision 70,
    and would silently get a different write.
    """
    for newer in spans:
        if newer.timeline <= chosen.timeline or (header := newer.last) is None:
            continue
        if not header.origin.revision:
            continue  # A header without an origin does not say what was inherited.
        oldest = _moments_of(spans, newer.timeline)[0]
        if _start_revision(header, oldest.position) < revision <= header.end.revision:
            problem = (
                f"revision {revision} cannot be restored from {newer.timeline}, and the "
                "older timeline has another write under that number"
            )
            raise choices(problem, spans, {chosen.timeline, newer.timeline})


def _start_revision(header: SegmentHeader, oldest: LogPosition) -> int:
    """Return the revision after which a timeline's own writes begin.

    ``header`` is from any of its segments, and ``oldest`` is its oldest known position.
    """
    restored_to = header.origin.revision
    # Not every header records a jump, but the position can reveal one. A restored store
    # starts a new log, and an entry adds one revision at most. So a store that is at
    # revision 1005 after 8 entries has started at 997 or above.
    implied_by_log = oldest.revision - oldest.index
    return max(restored_to, header.jumped_to, implied_by_log)


def _check_not_concurrent(spans: list[Span], candidates: list[Span]) -> None:
    """Refuse to choose between timelines that were written at the same time.

    The newest timeline normally replaces the older ones. But if an older one went on
    after the newest had started, the newest may be from a trial restore, while the
    older one is from the store in use.
    """
    newest = candidates[-1].timeline
    for older in dict.fromkeys(span.timeline for span in candidates):
        if older != newest and _has_continued(spans, older, newest):
            problem = "two timelines were written at the same time, by different stores"
            raise choices(problem, spans, {older, newest})


def _has_continued(spans: list[Span], older: str, newer: str) -> bool:
    """Return whether the timeline ``older`` has grown since ``newer`` started."""
    # When a timeline starts, it records where the previous one ends. If that is
    # ``older``, compare the ends, which is more reliable than two machines' clocks.
    if seen := origins(spans).get(newer, Origin()).seen:
        seen_span, seen_number = seen
        if seen_span.startswith(older):
            last_span = _spans_of(spans, older)[-1]
            return (last_span.name, last_span.last_number) > (seen_span, seen_number)
    older_times_us = [moment.time_us for moment in _moments_of(spans, older)]
    newer_times_us = [moment.time_us for moment in _moments_of(spans, newer)]
    return bool(newer_times_us) and max(older_times_us, default=0) > min(newer_times_us)


def _spans_of(spans: list[Span], timeline: str) -> list[Span]:
    return [span for span in spans if span.timeline == timeline]


def _moments_of(spans: list[Span], timeline: str) -> list[Moment]:
    return [moment for span in _spans_of(spans, timeline) for moment in span.moments()]


def choices(problem: str, spans: list[Span], timelines: set[str]) -> ConfigError:
    """Return an error that lists the timelines to choose from."""
    lines = [f"{problem}; choose one, as in 'revstore restore URL --timeline ID':"]
    restorable = [span for span in spans if span.bases]
    for name in sorted(timelines):
        moments = _moments_of(restorable, name)
        contents = f"{moments[0]} to {moments[-1]}" if moments else "no base backup"
        owner = deployments_of(spans)[name]
        source = f", from deployment {owner.token!r}" if owner else ""
        lines.append(f"  --timeline {name} has {contents}{source}")
    return ConfigError("\n".join(lines))


def _not_archived(spans: list[Span], target: Target) -> ConfigError:
    """Return an error that says which moments the archive has instead."""
    wanted = f"revision {target.revision}"
    if target.time_us is not None:
        wanted = format_time(target.time_us)
    ranges = [f"{s.moments()[0]} to {s.moments()[-1]}" for s in spans if s.bases]
    lines = [f"{wanted} is not in the archive ({LIST_HINT})"]
    lines += [f"it has {text}" for text in ranges[-RANGES_MAX:]]
    if any(s.last and s.last.jumped_over(target.revision or 0) for s in spans):
        lines.append(f"a restore has skipped {wanted}")
    lines += [lacks_base(span) for span in spans[-1:] if not span.bases]
    lines += [problem for span in spans for problem in span.problems]
    return ConfigError("\n".join(lines))
