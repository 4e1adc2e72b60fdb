"""Chooses the span that a restore reads, or explains why there is none.

A *timeline* is one store's history in the archive. A *span* is a part of it without
gaps: *base backups*, and the log entries after them. The *target* is the revision or
time that the user has asked for, or else the newest state. Lists of spans are oldest
first.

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
from revstore.interfaces.plugin_tools import file_kind, wrong_kind
from revstore_archive.catalog import Span, read_timeline, started_before, timeline_names
from revstore_archive.deployments import deployments_of
from revstore_archive.families import families
from revstore_archive.headers import BaseHeader, Origin
from revstore_archive.objects import Archive
from revstore_archive.options import Target
from revstore_archive.times import format_time

LIST_HINT = "see 'revstore archive list'"
RANGES_MAX = 5
FOLDERS_MAX = 20


def read_spans(archive: Archive, timeline: str = "") -> list[Span]:
    """Return all spans, or those of the timeline whose ID starts or ends as given.

    Raises:
        ConfigError: there are none, or several timelines match.
        StorageError: the bucket cannot be read.
    """
    # The file bucket's URL is not percent-encoded.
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
    """Return the latest time that a member's clock has shown."""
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
        # A span whose last segment is damaged has an unknown end, so it may have it.
        damaged = [span for span in spans if not span.is_end_intact]
        candidates = [span for span in damaged if usable_bases(span, target)]
    if not candidates:
        raise _not_archived(spans, target)
    chosen = candidates[-1]
    _check_unambiguous(spans, candidates)
    if target.revision is not None:
        _check_not_reused(spans, chosen, target.revision)
        # The spans on both sides of a gap can have the revision. The first has the
        # state just after its write.
        return next(span for span in candidates if span.timeline == chosen.timeline)
    if target.time_us is not None:
        _check_not_in_gap(spans, chosen, target)
    return chosen


def ambiguities(spans: list[Span]) -> list[str]:
    """Return the reason why a restore of the newest state would be refused, if any."""
    try:
        choose_span(spans, Target())
    except ConfigError as exc:
        return [str(exc).partition(":\n")[0]]
    return []


def usable_bases(span: Span, target: Target) -> list[BaseHeader]:
    """Return the bases from which the target can be reached, best first."""
    if target.time_us is not None:
        return [base for base in span.bases[::-1] if base.time_us <= target.time_us]
    if target.revision is None:
        return span.bases[::-1]
    # A base at the revision itself may include later leases, users or compactions.
    before = [b for b in span.bases[::-1] if b.position.revision < target.revision]
    return before + [b for b in span.bases if b.position.revision == target.revision]


def has_target(span: Span, target: Target) -> bool:
    """Return whether a restore of the target could use a span."""
    moments = span.moments()
    if target.revision is not None:
        # A restored store jumps to a higher revision, and never has those in between.
        if span.last and span.last.has_skipped(target.revision):
            return False
        revisions = [moment.position.revision for moment in moments]
        return bool(span.bases) and revisions[0] <= target.revision <= revisions[-1]
    if target.time_us is not None:
        return bool(moments) and moments[0].time_us <= target.time_us
    return True


def _check_one_store(spans: list[Span], target: Target) -> None:
    """Refuse to choose between unrelated stores.

    Times cannot decide: an idle store uploads nothing, and so looks like a stopped one.
    """
    reaching = {span.timeline for span in spans if reaches(span, target)}
    found = {family for name, family in families(spans).items() if name in reaching}
    if len(found) > 1:
        problem = "the archive has timelines of different stores"
        raise choices(problem, spans, reaching)


def reaches(span: Span, target: Target) -> bool:
    """Return whether a span's store got to the target, even if that has expired."""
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
    own = [span for span in spans if span.timeline == chosen.timeline]
    if chosen != own[-1]:  # Changes were lost between this span and the next.
        raise _not_archived(own, target)
    # A timeline's last state lasts only until another timeline starts.
    later = [span for span in spans if span.timeline > chosen.timeline]
    if later and started_before(later[0].timeline, target.time_us):
        raise _not_archived(spans, target)


def _check_not_reused(spans: list[Span], chosen: Span, revision: int) -> None:
    """Refuse a revision from an older timeline if a newer one has used that number too.

    A store that was restored to an earlier moment counts up again from there. The user
    probably means its write, which this restore would not deliver.
    """
    for span in spans:
        if span.timeline <= chosen.timeline or span.last is None:
            continue
        first = next(
            m.position
            for s in spans
            for m in s.moments()
            if s.timeline == span.timeline
        )
        # The timeline's own writes begin after this revision. An entry adds one
        # revision at most, so the store started at ``first.revision - first.index`` or
        # above. That also covers a restore that raised the revision without a record.
        inherited = max(
            span.last.origin.revision, span.last.jumped_to, first.revision - first.index
        )
        if span.last.origin.revision and inherited < revision <= span.last.end.revision:
            problem = (
                f"revision {revision} cannot be restored from {span.timeline}, and the "
                "older timeline has another write under that number"
            )
            raise choices(problem, spans, {chosen.timeline, span.timeline})


def _check_unambiguous(spans: list[Span], candidates: list[Span]) -> None:
    """Refuse to choose between timelines that were written at the same time."""
    own: dict[str, list[Span]] = {span.timeline: [] for span in candidates}
    for span in spans:
        if span.timeline in own:
            own[span.timeline].append(span)
    chosen = candidates[-1].timeline
    times_us = [moment.time_us for span in own.pop(chosen) for moment in span.moments()]
    seen = origins(spans).get(chosen, Origin()).seen
    for other, others in own.items():
        if seen and seen[0].startswith(other):
            # When the chosen timeline started, it noted this one's last segment. That
            # is more reliable than comparing the clocks of two machines.
            has_continued = (others[-1].name, others[-1].last_number) > seen
        else:
            ends_us = [moment.time_us for span in others for moment in span.moments()]
            has_continued = bool(times_us) and max(ends_us, default=0) > min(times_us)
        if has_continued:
            problem = "two timelines were written at the same time, by different stores"
            raise choices(problem, spans, {other, chosen})


def choices(problem: str, spans: list[Span], timelines: set[str]) -> ConfigError:
    """Return an error that lists the timelines to choose from."""
    lines = [f"{problem}; choose one, as in 'revstore restore URL --timeline ID':"]
    for name in sorted(timelines):
        own = [m for s in spans if s.timeline == name and s.bases for m in s.moments()]
        contents = f"{own[0]} to {own[-1]}" if own else "no base backup"
        owner = deployments_of(spans)[name]
        writer = f", from deployment {owner.token!r}" if owner else ""
        lines.append(f"  --timeline {name} has {contents}{writer}")
    return ConfigError("\n".join(lines))


def _not_archived(spans: list[Span], target: Target) -> ConfigError:
    """Return an error that says which moments the archive has instead."""
    wanted = f"revision {target.revision}"
    if target.time_us is not None:
        wanted = format_time(target.time_us)
    ranges = [f"{s.moments()[0]} to {s.moments()[-1]}" for s in spans if s.bases]
    lines = [f"{wanted} is not in the archive ({LIST_HINT})"]
    lines += [f"it has {text}" for text in ranges[-RANGES_MAX:]]
    if any(s.last and s.last.has_skipped(target.revision or 0) for s in spans):
        lines.append(f"a restore has skipped {wanted}")
    lines += [lacks_base(span) for span in spans[-1:] if not span.bases]
    lines += [problem for span in spans for problem in span.problems]
    return ConfigError("\n".join(lines))
