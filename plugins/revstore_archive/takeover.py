"""Finds or starts the span that a new leader writes to.

A *timeline* is one store's history in the archive, a *span* is a section of it without
gaps, and a *tail* is the last uploaded segment of log entries. Each tail has the random
*store IDs* of its store. But a copy of a disk has the same IDs, so they do not prove
that a timeline is ours. The leader therefore compares its log with each tail that has
one of its IDs (``log_matching.py``). It takes the first row that any timeline matches:

==========  ======================================  ===============================
CONTIGUOUS  ours, and we have all later entries     add the next segment
GAP         ours, but the span cannot be continued  start the timeline's next span
DAMAGED     ours, but its last segments are lost    the same
DIVERGED    it has entries that we lack             start a new timeline
UNKNOWN     it ends too early to be compared        the same
==========  ======================================  ===============================

If no tail has one of its IDs, the leader also starts a new timeline. Every new span
begins with a new base backup.

A *family* is a group of timelines that form one history, such as a store's and that of
its restored replacement. A *deployment* is an installation with its own cluster token.

Invariants:

1. A member writes to a timeline only if the tail is known to be part of its own history.
   Otherwise, a copy of a store could mix its entries with the original's.
2. Before the next span starts, the old one is *sealed* with a final, empty segment, so
   that a copy of the store cannot extend it. A DAMAGED span is the exception.
3. A member without a key adds nothing to an encrypted archive (``encryption_check.py``).
4. A member writes only to its own deployment's timelines (``deployments.py``).
5. A member whose data was rolled back before its start writes nothing, unless the
   operator has chosen that data with ``--force-new-cluster`` (``start_check.py``).
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from revstore.interfaces.listener import Feed
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.deployments import may_continue, shares_peer_url
from revstore_archive.encryption_check import check_encryption
from revstore_archive.families import families_of_tails, later_writes
from revstore_archive.headers import Origin, Parent
from revstore_archive.log_matching import LogMatcher, Relation
from revstore_archive.new_span import SpanStarter
from revstore_archive.options import Options
from revstore_archive.start_check import StartCheck
from revstore_archive.stopwatch import Stopwatch
from revstore_archive.takeover_warnings import TakeoverWarnings
from revstore_archive.upload_record import UploadRecord
from revstore_archive.writer_state import PendingBase


class Family(Enum):
    """The family of a new timeline, given an older one with the same store IDs.

    A restore picks the newest timeline of a family. If the archive has several
    families, the user must choose with ``--timeline``.
    """

    SAME = auto()
    SUCCESSOR = auto()
    """A new family that replaces the old one, so the user need not choose."""
    NEW = auto()


class _Predecessor(NamedTuple):
    """An older timeline with this store's IDs, which the member cannot continue.

    It decides the family of the new timeline, and the warning that the operator gets.
    """

    tail: Tail
    relation: Relation


def choose_timeline(relations: Sequence[Relation]) -> int | None:
    """Apply the module's table to the relations of the timelines, newest first.

    Returns the list index of the timeline to write to, or None to start a new one.
    """
    for wanted in ({Relation.CONTIGUOUS}, {Relation.GAP, Relation.DAMAGED}):
        for position, relation in enumerate(relations):
            if relation in wanted:
                return position
    return None


def choose_family(
    relation: Relation, *, was_forced_here: bool, has_other_writers: bool
) -> Family:
    """Return the family of a new timeline, given the relation of its predecessor.

    =========  =====================================================  =========
    DIVERGED   --force-new-cluster chose our data over that timeline  SUCCESSOR
    DIVERGED   otherwise, so one of the two stores is a copy          NEW
    UNKNOWN    another member may have written that timeline          SAME
    UNKNOWN    otherwise                                              NEW
    any other  that timeline is ours, but has another cluster token   SAME
    =========  =====================================================  =========
    """
    if relation is Relation.DIVERGED:
        return Family.SUCCESSOR if was_forced_here else Family.NEW
    if relation is Relation.UNKNOWN:
        # Each member records only the uploads that it knows of (``upload_record.py``).
        # In a cluster, an unknown tail is probably an earlier leader's. A store with a
        # single member has no other leader, so the tail is probably a copy's.
        return Family.SAME if has_other_writers else Family.NEW
    return Family.SAME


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
        self._backlog = backlog
        self._uploads = uploads
        self._stopwatch = stopwatch
        self._starter = starter
        self._matcher = LogMatcher(self._archive, feed, backlog, uploads)
        self.start_check = StartCheck(self._archive, feed, backlog, uploads)
        self.warnings = TakeoverWarnings(self._archive.url)

    def run(self) -> tuple[Tail, PendingBase | None] | None:
        """Return the tail to write after, and the first base if the span is new.

        Returns None if something has changed meanwhile, so the caller should try again.
        """
        if not self.start_check.run():  # Our data may be stale (invariant 5).
            return None
        matcher = self._matcher
        tails: list[Tail] = []
        # Usually, the newest timeline can be continued. Stop at the first such one,
        # before reading older ones, and before ``catch_up``, which needs a quorum.
        for tail in self._writable(matcher.tails()):
            if matcher.relation(tail) is Relation.CONTIGUOUS:
                check_encryption(self._options, tail)
                return tail, None
            tails.append(tail)
        # The archive may seem to have diverged only because this member lags.
        self._feed.catch_up()
        spans_now = [tail.span for tail in self._writable(matcher.tails())]
        if spans_now != [tail.span for tail in tails]:
            # For example, the entries that we have just caught up on have added a store
            # ID, and another timeline has that ID.
            return None
        relations = [matcher.relation(tail) for tail in tails]
        if not self._feed.is_leader():
            return None
        if (chosen := choose_timeline(relations)) is None:
            return self._start_timeline(self._find_predecessor(tails, relations))
        tail, relation = tails[chosen], relations[chosen]
        check_encryption(self._options, tail)
        if relation is Relation.CONTIGUOUS:
            return tail, None
        return self._start_after_gap(tail, relation)

    def _writable(self, tails: Iterable[Tail]) -> Iterator[Tail]:
        """Leave out the timelines of other deployments (invariant 4)."""
        return (tail for tail in tails if may_continue(self._feed, tail.header))

    def _find_predecessor(
        self, writable: list[Tail], relations: list[Relation]
    ) -> _Predecessor | None:
        """Return the timeline that is likeliest to be this store's past, if any.

        ``writable`` has this deployment's timelines, each DIVERGED or UNKNOWN.
        """
        newest = _Predecessor(writable[0], relations[0]) if writable else None
        if newest and newest.relation is Relation.DIVERGED:
            return newest
        # If the cluster token has changed, the store's past is in a timeline that now
        # belongs to another deployment.
        foreign = [
            _Predecessor(tail, self._matcher.relation(tail))
            for tail in self._matcher.tails()
            if not may_continue(self._feed, tail.header)
        ]
        for candidate in foreign:
            if candidate.relation.is_own:
                return candidate
        return newest or next(iter(foreign), None)

    def _start_after_gap(
        self, tail: Tail, relation: Relation
    ) -> tuple[Tail, PendingBase] | None:
        """Start the next span of this store's own timeline."""
        header = tail.header
        self._stopwatch.follow(header)
        # Seal the old span (invariant 2). A DAMAGED one stays open, because the seal
        # might get the number of a lost segment, and hide the loss.
        needs_seal = relation is Relation.GAP and not header.is_sealed
        if needs_seal and not self._starter.seal(tail):
            return None
        span = catalog.next_span(self._archive, tail)
        if span and (started := self._starter.start(span, header.origin, header)):
            self.warnings.gap(tail, started[0])
            return started
        return None

    def _start_timeline(
        self, predecessor: _Predecessor | None
    ) -> tuple[Tail, PendingBase] | None:
        """Start a timeline, and warn of whatever is unusual about that."""
        archive = self._archive
        past = predecessor.tail if predecessor else None
        last_written_span = self._uploads.span
        origin = self._new_origin(predecessor)
        # ``is_empty`` raises if the listing is empty only because it does not work.
        tails = [] if catalog.is_empty(archive) else list(catalog.tails(archive))
        store_ids = self._feed.store_ids()
        if past is None and any(tail.header.store_ids & store_ids for tail in tails):
            return None  # The listing in ``run`` has missed a timeline of this store.
        parent = _find_parent(origin, tails)
        # A restore for this deployment will choose between these and the new timeline.
        alternatives = list(self._writable(tails)) or tails
        if alternatives:
            newest = alternatives[0]
            check_encryption(self._options, past or newest)
            # Record where the newest one ends now. If it grows further, a restore knows
            # that two stores ran at once, and makes the user choose.
            origin = replace(origin, seen=(newest.span, newest.number))
        if parent is None:
            # Either the store began empty, which ``Parent()`` stands for, or its first
            # state is not in this archive, as after a restore from another URL.
            began_empty = not self._feed.start.index
            origin = replace(origin, parent=Parent() if began_empty else None)
        span = catalog.span_name(catalog.new_timeline(archive), 1)
        if (started := self._starter.start(span, origin, previous=None)) is None:
            return None
        new, _ = started

        if predecessor is not None:
            self._report_predecessor(predecessor, new)
        elif last_written_span:
            # The member has archived before, but that timeline is gone. The archive's
            # volume may only be unmounted. Keep the entries in memory even after their
            # upload, so that the old timeline can go on without a gap if it returns.
            if self._backlog.keep_after is None:
                self._backlog.keep_after = self._uploads.index
            self.warnings.missing_timeline(last_written_span)
        elif parent is not None and (text := later_writes(origin, parent.header)):
            self.warnings.restored_too_early(text)
        if (source := past or parent) and not may_continue(self._feed, source.header):
            self.warnings.other_deployment(source, new, self._feed.deployment.token)
        # If the archive also has another family, a restore needs --timeline, so warn.
        # Skip the family of a DIVERGED predecessor, which has had its warning above.
        # The warning adds to the metric of gaps, unless the report of an UNKNOWN
        # predecessor has just done so (``is_counted``).
        relation = predecessor.relation if predecessor else None
        reported = past if relation is Relation.DIVERGED else None
        if other := _find_other_store(new, alternatives, tails, ignored=reported):
            is_counted = relation is Relation.UNKNOWN
            self.warnings.other_store(other, new, is_counted=is_counted)
        return started

    def _report_predecessor(self, predecessor: _Predecessor, new: Tail) -> None:
        past, relation = predecessor
        if relation is Relation.DIVERGED:
            self.warnings.diverged(past, new, self._backlog.shared_revision)
        elif relation is Relation.UNKNOWN:
            self.warnings.unknown_past(past, new)
        elif relation is not Relation.CONTIGUOUS:
            self.warnings.gap(past, new)

    def _new_origin(self, predecessor: _Predecessor | None) -> Origin:
        """Return the origin that says whose history a new timeline continues."""
        fresh = Origin(family=secrets.token_hex(8))
        if predecessor is None:
            return self._restored_from() or fresh
        past, relation = predecessor
        feed = self._feed
        family = choose_family(
            relation,
            was_forced_here=self._was_forced_in_place_of(past),
            # Each Raft member has a store ID. With an external log, such as PostgreSQL,
            # all members share one, so the count says nothing.
            has_other_writers=len(feed.store_ids()) > 1 or not feed.has_local_log,
        )
        if family is Family.SAME:
            return Origin(family=past.header.origin.family)
        if family is Family.SUCCESSOR:
            return replace(fresh, succeeds=past.header.origin.family)
        return fresh

    def _restored_from(self) -> Origin | None:
        """Return the origin that a restore from an archive has left for this store."""
        if (restore := self._feed.recoveries().last_restore) is None:
            # An older release's restore left it in the record of uploads instead.
            return self._uploads.restored_from
        # A restore from a backup file leaves an empty note.
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(restore.note, type=Origin)
        return None

    def _was_forced_in_place_of(self, old: Tail) -> bool:
        """Return whether ``--force-new-cluster`` chose this data over a timeline's.

        The flag counts only if this store has a peer URL at which the timeline was
        written. Elsewhere, it may have been used to run a copy beside the original.
        """
        owner = old.header.deployment
        if owner is None or not shares_peer_url(owner, self._feed.deployment):
            return False
        return self.start_check.is_given_up(old)


def _find_parent(origin: Origin, tails: list[Tail]) -> Tail | None:
    """Return the end of the timeline that the store was restored from."""
    if origin.parent is None:
        return None
    span = origin.parent.span
    return next((tail for tail in tails if span.startswith(tail.timeline)), None)


def _find_other_store(
    new: Tail, candidates: list[Tail], tails: list[Tail], ignored: Tail | None
) -> Tail | None:
    """Return the first candidate outside the families of ``new`` and ``ignored``.

    ``tails`` has all older timelines, because any of them can link two families.
    """
    family_of = families_of_tails([*tails, new])
    known = {family_of[new.timeline]}
    if ignored is not None:
        known.add(family_of.get(ignored.timeline, ""))
    return next((t for t in candidates if family_of[t.timeline] not in known), None)
