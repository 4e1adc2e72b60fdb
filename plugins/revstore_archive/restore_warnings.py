"""Tells the user how a successful restore may differ from the state that they meant.

A *timeline* is one store's backup in the archive, and a ``Span`` is a section of it. A
*base* is the full backup on which the restore has replayed the later Raft entries.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore_archive.catalog import Span
from revstore_archive.deployment_choice import other_deployments
from revstore_archive.families import later_writes
from revstore_archive.headers import BaseHeader, Origin
from revstore_archive.options import Target
from revstore_archive.reader import SpanReader
from revstore_archive.selection import origins
from revstore_archive.times import format_time


def restore_warnings(
    spans: list[Span],
    span: Span,
    base: BaseHeader,
    target: Target,
    reader: SpanReader,
    problems: list[str],
) -> list[str]:
    """Return the warnings for a restore from ``base`` in ``span``, one of ``spans``.

    ``reader`` has finished its replay, and ``problems`` names the damage on the way.
    """
    warnings = [
        *(f"{each}; the restore did not need it" for each in dict.fromkeys(problems)),
        span.warning,
        _restored_too_early(spans, span.timeline),
        _forced_recovery(spans, span.timeline),
        other_deployments(spans, span.timeline),
    ]
    # Revision 250 is written at 10:00, a lease is granted at 10:05, and a base is taken
    # at 10:10. The base is still at revision 250, but has the lease. A base at index 0
    # has no such changes, because it precedes all entries.
    if base.position.revision == target.revision and base.position.index > 0:
        warnings.append(
            f"revision {target.revision} comes from a base backup, so its leases, users "
            f"and compactions are those of {format_time(base.time_us)}"
        )
    if target.time_us is not None:
        warnings += _time_warnings(reader, target.time_us)
    return list(filter(None, warnings))


def _restored_too_early(spans: list[Span], timeline: str) -> str:
    """Return a warning if the timeline's store was restored from one that still ran.

    Store B is restored from A's newest state, revision 100, but A goes on to 110. B's
    timeline is the newer one, and lacks A's last ten writes.
    """
    origin = origins(spans).get(timeline, Origin())
    if origin.parent is None:
        return ""
    parent_timeline = origin.parent.span.partition("/")[0]
    ends = [s.last for s in spans if s.timeline == parent_timeline and s.last]
    return later_writes(origin, ends[-1]) if ends else ""


def _forced_recovery(spans: list[Span], timeline: str) -> str:
    """Return a warning if ``--force-new-cluster`` gave up another timeline's writes.

    The archive is at revision 100, and the operator forces a member that has only 80.
    That member starts a timeline, whose ``Origin.succeeds`` leads to the old one.
    """
    by_timeline = origins(spans)
    replaced = by_timeline.get(timeline, Origin()).succeeds
    if not replaced:
        return ""
    names = [name for name, each in by_timeline.items() if each.family == replaced]
    if not names:
        return ""
    return (
        f"timeline {names[-1]} has writes that this store lacks, because a forced "
        "recovery went on without them"
    )


def _time_warnings(reader: SpanReader, time_us: int) -> Iterator[str]:
    """Yield the reasons why the result may lack changes from before ``time_us``."""
    if reader.uncertain_between:
        earliest, latest = map(format_time, reader.uncertain_between)
        revision = reader.moment.position.revision
        yield (
            f"the time of the changes after revision {revision} is "
            f"uncertain: the first was made between {earliest} and {latest}, so the "
            "store may have had them at the requested time; use --to-revision"
        )
    # The store may have been idle since, or unable to upload. The two look the same.
    if reader.is_at_end and reader.moment.time_us < time_us:
        yield (
            f"the archive ends at {reader.moment}; if the store changed between "
            "then and the requested time, those changes were not archived"
        )
