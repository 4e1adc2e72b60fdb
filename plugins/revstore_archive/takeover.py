"""Finds the place in the archive where a new leader goes on uploading its log.

A store's backup is a folder called a *timeline*. It consists of *spans*: each is a full
backup, followed by log entries without a gap. The *tail* is the last upload of entries.

Usually, the new leader appends to the previous leader's tail. But the tail may be from
a copy of the store:

1. At index 100, an operator copies the data directory, and starts the copy with the
   same flags. It has all the same IDs.
2. The copy takes writes, and uploads them as entries 101 to 105.
3. The original commits other writes as 101 to 110. If it appended its 106 to 110, a
   restore would produce a state that neither store ever had.

So the leader compares each tail that has its IDs with its own log
(``log_matching.py``), and takes the first row that any tail matches:

==========  ===========================================  =========================
CONTIGUOUS  our entries, and we have all the later ones  append to it
GAP         our entries, but we cannot append to them    start the next span
DAMAGED     our entries, but the last uploads are lost   start the next span
DIVERGED    it has entries that we lack                  start a new timeline
UNKNOWN     too old to compare                           start a new timeline
==========  ===========================================  =========================

Without any such tail, it also starts a new timeline (``new_timeline.py``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from revstore.interfaces.listener import Feed
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.deployments import may_continue
from revstore_archive.encryption_check import check_encryption
from revstore_archive.log_matching import LogMatcher, Relation
from revstore_archive.new_span import SpanStarter
from revstore_archive.new_timeline import Predecessor, TimelineStarter
from revstore_archive.options import Options
from revstore_archive.start_check import StartCheck
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.takeover_warnings import TakeoverWarnings
from revstore_archive.upload_record import UploadRecord
from revstore_archive.writer_state import PendingBase


def choose_timeline(relations: Sequence[Relation]) -> int | None:
    """Apply the module's table to the relations of the timelines, newest first.

    Returns the list index of the timeline to write to, or None to start a new one.
    """
    for wanted in ({Relation.CONTIGUOUS}, {Relation.GAP, Relation.DAMAGED}):
        for position, relation in enumerate(relations):
            if relation in wanted:
                return position
    return None


class Takeover:
    """Create it in ``Listener.start``. Its methods can raise RevstoreError."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        backlog: Backlog,
        uploads: UploadRecord,
        stopwatch: Stopwatch,
        starter: SpanStarter,
    ) -> None:
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._stopwatch = stopwatch
        self._starter = starter
        self._matcher = LogMatcher(self._archive, feed, backlog, uploads)
        self.start_check = StartCheck(self._archive, feed, backlog, uploads)
        self.warnings = TakeoverWarnings(self._archive.url)
        self._timeline_starter = TimelineStarter(
            options, feed, backlog, uploads, starter, self.warnings, self.start_check
        )

    def run(self) -> tuple[Tail, PendingBase | None] | None:
        """Return the tail to write after, and for a new span, its full backup.

        Returns None if something has changed meanwhile, so the caller should try again.
        """
        # A member that was started on an outdated disk must upload nothing.
        if not self.start_check.run():
            return None
        matcher = self._matcher
        tails: list[Tail] = []
        # Usually, the newest timeline can be continued. Stop at the first such one,
        # before reading older ones, and before ``catch_up``, which needs a quorum.
        for tail in self._writable(matcher.tails()):
            if matcher.relation(tail) is Relation.CONTIGUOUS:
                # Without a key, we must not add plain text to an encrypted archive.
                check_encryption(self._options, tail)
                return tail, None
            tails.append(tail)
        # The old leader may have uploaded entry 105, while we have applied only 103.
        # That looks like DIVERGED, so apply all committed entries and compare again.
        self._feed.catch_up()
        spans_now = [tail.span for tail in self._writable(matcher.tails())]
        if spans_now != [tail.span for tail in tails]:
            # Another member has started a span, or the entries just applied have added
            # a member whose ID matches a further timeline.
            return None
        relations = [matcher.relation(tail) for tail in tails]
        if not self._feed.is_leader():
            return None
        if (chosen := choose_timeline(relations)) is None:
            predecessor = self._find_predecessor(tails, relations)
            return self._timeline_starter.start(predecessor)
        tail, relation = tails[chosen], relations[chosen]
        check_encryption(self._options, tail)
        if relation is Relation.CONTIGUOUS:
            return tail, None
        return self._start_after_gap(tail, relation)

    def _writable(self, tails: Iterable[Tail]) -> Iterator[Tail]:
        """Leave out the timelines of another ``--initial-cluster-token``."""
        return (tail for tail in tails if may_continue(self._feed, tail.header))

    def _find_predecessor(
        self, writable: list[Tail], relations: list[Relation]
    ) -> Predecessor | None:
        """Return the existing timeline that the new one should be compared with.

        A later restore will find both, and must know whether they are one store's. If
        the old one has writes that we lack, they are not, and the user must choose. If
        it has only our own entries, the restore can simply take the new one.

        The timeline that matters most is the newest with our token, because a restore
        would have taken that one until now. None of ``writable`` can be continued.
        """
        newest = Predecessor(writable[0], relations[0]) if writable else None
        if newest and newest.relation is Relation.DIVERGED:
            return newest  # A restore must not drop its writes without asking.
        # Next comes one that is surely ours. If the operator has changed our token from
        # "old" to "new", that is the timeline of "old", which we may no longer write to.
        foreign = [
            Predecessor(tail, self._matcher.relation(tail))
            for tail in self._matcher.tails()
            if not may_continue(self._feed, tail.header)
        ]
        for candidate in foreign:
            if candidate.relation.is_own:
                return candidate
        # The rest cannot be shown to be ours, but have our IDs. Prefer our own token.
        return newest or next(iter(foreign), None)

    def _start_after_gap(
        self, tail: Tail, relation: Relation
    ) -> tuple[Tail, PendingBase] | None:
        """Start the next span of this store's own timeline."""
        header = tail.header
        # Backups expire by the timeline's age, which the new span must continue.
        self._stopwatch.follow(header)
        # The old span ends with upload 7. A copy of this store could still add its own
        # 8, so take that number with an empty upload, a "seal". Leave a DAMAGED span
        # open: the seal might get the number of a lost upload, and hide the loss.
        needs_seal = relation is Relation.GAP and not header.is_sealed
        if needs_seal and not self._starter.seal(tail):
            return None
        span = catalog.next_span(self._archive, tail)
        if span and (started := self._starter.start(span, header.origin, header)):
            self.warnings.gap(tail, started[0])
            return started
        return None
