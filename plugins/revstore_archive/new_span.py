"""Starts and ends a *span*: a full backup, and the Raft entries after it without a gap.

A store needs a new span when it first archives, and whenever entries were lost before
their upload. ``takeover.py`` decides that.

The entries go into numbered objects, the *segments*, and a ``Tail`` is the last of
them. Segment 0 has no entries, and records only the log position of the full backup,
the *base*. It is written first, so entries can be uploaded while a large base is on its
way.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from revstore.errors import StorageError
from revstore.interfaces.listener import Feed
from revstore.interfaces.plugin_tools import get_logger
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.clock_steps import order_times
from revstore_archive.deployments import deployment_to_record
from revstore_archive.headers import ClockStep, Origin, SegmentHeader
from revstore_archive.objects import Archive, numbered
from revstore_archive.segment_files import single
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.writer_state import PendingBase, open_base

LOG = get_logger(__name__)


class SpanStarter:
    """Create it in ``Listener.start``. Its methods can raise RevstoreError."""

    def __init__(
        self,
        archive: Archive,
        feed: Feed,
        backlog: Backlog,
        stopwatch: Stopwatch,
        write: Callable[[Tail], bool],
    ) -> None:
        """``write`` creates an empty segment, and returns False if it exists."""
        self._archive = archive
        self._feed = feed
        self._backlog = backlog
        self._stopwatch = stopwatch
        self._write = write
        self._startup: PendingBase | None = open_base(feed)
        """A backup of the state before this process took any write.

        The store starts at revision 1, and clients write up to 50 while the leader is
        still searching the bucket. With a base opened after that search, revisions 1 to
        49 could never be restored.
        """

    def close_startup_backup(self) -> None:
        if self._startup is not None:
            self._startup.stream.close()
            self._startup = None

    def seal(self, tail: Tail) -> bool:
        """Close a span with an empty segment; return False if another writer was faster.

        A process on a copy of the store's disk could otherwise extend the span. The
        seal takes the next segment number, so that process's upload fails.
        """
        header = tail.header
        seal = replace(header, first_index=header.end.index + 1, is_sealed=True)
        return self._write(Tail(tail.span, tail.number + 1, seal))

    def start(
        self, span: str, origin: Origin, previous: SegmentHeader | None
    ) -> tuple[Tail, PendingBase] | None:
        """Write segment 0, and return it with the first base, which the caller uploads.

        ``previous`` is the last header of the store's previous span, if there is one.
        ``origin`` says where the store's data came from, such as a restore of another
        store's archive. Every segment's header repeats it.
        Returns None if another writer has started the span.
        """
        backup = self._choose_base(previous)
        tail = Tail(span, 0, self._first_header(backup, origin, previous))
        is_started = False
        try:
            if not self._write(tail):
                return None
            self._check_conditional_writes(tail)
            is_started = True
            self._startup = None
        finally:
            # The startup backup stays open for the next attempt.
            if not is_started and backup is not self._startup:
                backup.stream.close()
        LOG.info("started archiving", url=self._archive.url, span=span)
        return tail, backup

    def _choose_base(self, previous: SegmentHeader | None) -> PendingBase:
        """Return the startup backup if it is still of use, or else a new one."""
        # The startup backup is at entry 100, say. It is of no use if 101 has already
        # been dropped from memory, or is in the previous span: spans must not overlap.
        archived_index = previous.end.index if previous else 0
        oldest_index = max(self._backlog.start_index, archived_index)
        if self._startup and self._startup.stream.position.index < oldest_index:
            self.close_startup_backup()
        return self._startup or open_base(self._feed)

    def _first_header(
        self, backup: PendingBase, origin: Origin, previous: SegmentHeader | None
    ) -> SegmentHeader:
        """Return the header of segment 0, which ends at the base's position."""
        end = backup.stream.position
        elapsed_us = self._stopwatch.elapsed_us()
        steps: tuple[ClockStep, ...] = ()
        if previous is None:
            origin = self._origin_of_first_span(origin, backup)
        else:
            # Each header lists the occasions on which the leader's clock was set back.
            # Keep that list, and add to it if that has happened since ``previous``.
            _, steps = order_times(previous, end.index, [backup.time_us], elapsed_us)
        # ``origin.revision`` is the last revision that the store did not write itself,
        # such as the one that it was restored to. If that is unknown, take the base's.
        if not origin.revision:
            origin = replace(origin, revision=end.revision)
        header = SegmentHeader(
            first_index=end.index + 1,
            end=end,
            time_us=backup.time_us,
            logged_bytes=0,
            store_ids=self._feed.store_ids(),
            last_request=self._backlog.last_request(end.index),
            origin=origin,
            elapsed_us=elapsed_us,
            clock_steps=steps,
            has_peers=self._feed.has_peers(),
            deployment=deployment_to_record(self._feed, previous),
        )
        return header.with_recoveries(self._feed.recoveries())

    def _origin_of_first_span(self, origin: Origin, backup: PendingBase) -> Origin:
        """Record whether the store can be restored before its first base is uploaded.

        Store B is restored from A's revision 100, and takes the writes 101 to 105. It
        uploads them at once, but is lost while its large base is still on the way. A
        later restore can do without that base: it restores A's revision 100 again, and
        replays the five writes. ``origin.parent`` tells it so.

        That needs every write of B in the segments, which begin where the base is:

        ======================================  ======================================
        the base is at                          a restore without the base
        ======================================  ======================================
        102, after B's first writes             is impossible: no segment has those
        100, where B began                      replays on A's 100 (``is_start``)
        1000, because B's restore raised the    raises A's 100 to 1000, and replays on
        revision, like etcd's --bump-revision   that (``jumped_to``)
        ======================================  ======================================

        A new store is in the second row: its parent is the empty store, at revision 1.
        The parent is None if A's archive is elsewhere, and only the base will then do.
        """
        base_revision = backup.stream.position.revision
        # A later restore checks with this that B lacks none of A's last writes.
        origin = replace(origin, first_revision=base_revision)
        precedes_all_writes = backup is self._startup and self._feed.is_new
        if not precedes_all_writes:
            return origin
        parent = origin.parent
        if parent and parent.revision == base_revision:
            return replace(origin, parent=replace(parent, is_start=True))
        # The third row. A restore that raises the revision also clears NOSPACE alarms.
        # B's must have done the same (``drops_nospace``; an older release's did not).
        # Otherwise a put that B refused under the alarm would succeed in the replay.
        if parent and parent.drops_nospace:
            parent = replace(parent, jumped_to=base_revision)
        # B's own writes begin after 1000, not after 100.
        return replace(origin, revision=base_revision, parent=parent)

    def _check_conditional_writes(self, first: Tail) -> None:
        """Create segment 0 a second time, which the bucket must refuse."""
        archive = self._archive
        if archive.write(f"{first.span}/{single(0).path}", first.header):
            archive.bucket.delete(f"{first.span}/log", [numbered(0)])
            raise StorageError(
                f"{archive.url} ignores conditional writes (If-None-Match), "
                "so two members could overwrite each other; upgrade the server"
            )
