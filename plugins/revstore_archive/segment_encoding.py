"""Encodes consecutive Raft entries as a *segment*, the object that the leader uploads.

The body has each entry's term, time and data. The header describes the store after the
last entry. ``headers.py`` explains the fields.
"""

from __future__ import annotations

import msgspec

from revstore.interfaces.listener import Feed
from revstore_archive.backlog import Backlog, Changes, payloads
from revstore_archive.clock_steps import order_times
from revstore_archive.deployments import deployment_to_record
from revstore_archive.headers import SegmentBody, SegmentHeader


def encode_segment(
    previous: SegmentHeader,
    changes: Changes,
    feed: Feed,
    backlog: Backlog,
    elapsed_us: int,
) -> tuple[SegmentHeader, bytes]:
    """Return the header and body of the segment after ``previous``."""
    data = payloads(changes.entries)
    terms = [entry.term for entry in changes.entries]
    first_index = changes.entries[0].index
    times_us, clock_steps = order_times(
        previous, first_index, changes.times_us, elapsed_us
    )
    late = _late_changes(changes.late, data)
    body = msgspec.msgpack.encode(SegmentBody(terms, times_us, data, late))
    header = SegmentHeader(
        first_index=first_index,
        end=changes.end,
        time_us=times_us[-1],
        logged_bytes=previous.logged_bytes + len(body),
        store_ids=feed.store_ids(),
        last_request=backlog.last_request(changes.end.index),
        origin=previous.origin,
        elapsed_us=elapsed_us,
        clock_steps=clock_steps,
        has_peers=feed.has_peers(),
        has_etcd_rules=feed.has_etcd_rules(),
        deployment=deployment_to_record(feed, previous),
    )
    return header.with_recoveries(feed.recoveries()), body


def _late_changes(late: list[int], data: list[bytes]) -> list[int]:
    """Return the offsets of the entries before which a restore to a time must warn.

    Leader A commits a put at 10:00:00 and dies. B learns of that at 10:00:05, and
    records this time, so the entry is *late*. A restore to 10:00:02 stops before the
    put, although clients had seen it by then. So the restore warns.

    A late entry without data, such as an election's, changes nothing. It needs the
    warning only if stopping before it also leaves out a late write: one that follows
    with only other late entries in between.
    """
    kept: list[int] = []
    # Go backwards, and assume that the next segment begins with a late write.
    next_kept = len(data)
    for offset in reversed(late):
        if data[offset] or offset + 1 == next_kept:
            kept.append(offset)
            next_kept = offset
    return sorted(kept)
