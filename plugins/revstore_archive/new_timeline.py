"""Starts a *timeline*, the folder of one store's backup, if none can be continued.

An archive can end up with several timelines, and a restore must pick one. The newest is
right if a store was lost, restored, and archived on. It is wrong if someone ran a copy
of the store for a test. Times cannot tell these cases apart, because an idle store
uploads nothing, and so looks like a lost one.

So each timeline records a random ID, its *family*. A store that is known to carry on an
older timeline takes over its family, and any other store gets a new one. A restore
picks the newest timeline of a family. With several families, the user must choose with
``--timeline``.

The family is part of the timeline's ``Origin``. A ``Tail`` is a timeline's last upload.
"""

from __future__ import annotations

import secrets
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
from revstore_archive.log_matching import Relation
from revstore_archive.new_span import SpanStarter
from revstore_archive.options import Options
from revstore_archive.start_check import StartCheck
from revstore_archive.takeover_warnings import TakeoverWarnings
from revstore_archive.upload_record import UploadRecord
from revstore_archive.writer_state import PendingBase


class Predecessor(NamedTuple):
    """An older timeline of this store or a copy of it, which cannot be continued."""

    tail: Tail
    relation: Relation


class Family(Enum):
    """The family of a new timeline, compared with its predecessor's."""

    SAME = auto()
    SUCCESSOR = auto()
    """A new family that replaces the old one, so the user need not choose."""
    NEW = auto()


def choose_family(
    relation: Relation, *, was_forced_here: bool, has_other_writers: bool
) -> Family:
    """Return the family of a new timeline, given the relation of its predecessor.

    =========================  =========================================  =========
    the predecessor            and                                        family
    =========================  =========================================  =========
    has entries that we lack   --force-new-cluster chose our data         SUCCESSOR
    (DIVERGED)                 otherwise, so one of the two is a copy     NEW
    is too old to compare      another member may have uploaded it        SAME
    (UNKNOWN)                  otherwise                                  NEW
    has our own entries        our cluster token has changed since        SAME
    =========================  =========================================  =========
    """
    if relation is Relation.DIVERGED:
        return Family.SUCCESSOR if was_forced_here else Family.NEW
    if relation is Relation.UNKNOWN:
        # Each member records only the uploads that it knows of (``upload_record.py``).
        # In a cluster, an unknown tail is probably an earlier leader's. A store with a
        # single member has no other leader, so the tail is probably a copy's.
        return Family.SAME if has_other_writers else Family.NEW
    return Family.SAME


class TimelineStarter:
    """Its methods can raise RevstoreError."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        backlog: Backlog,
        uploads: UploadRecord,
        starter: SpanStarter,
        warnings: TakeoverWarnings,
        start_check: StartCheck,
    ) -> None:
        self._options = options
        self._feed = feed
        self._backlog = backlog
        self._uploads = uploads
        self._starter = starter
        self._warnings = warnings
        self._start_check = start_check

    def start(self, predecessor: Predecessor | None) -> tuple[Tail, PendingBase] | None:
        """Return the new timeline's first upload, and the full backup to upload next.

        Returns None if the archive has changed meanwhile.
        """
        archive, feed = self._options.archive, self._feed
        past = predecessor.tail if predecessor else None
        origin = self._new_origin(predecessor)
        # ``is_empty`` raises if the listing is empty only because it does not work.
        tails = [] if catalog.is_empty(archive) else list(catalog.tails(archive))
        store_ids = feed.store_ids()
        if past is None and any(tail.header.store_ids & store_ids for tail in tails):
            return None  # The caller's listing has missed a timeline of this store.
        restored_from = _find_restored_timeline(origin, tails)
        # A later restore will choose between the new timeline and these: the ones with
        # our cluster token, or else all.
        alternatives = [t for t in tails if may_continue(feed, t.header)] or tails
        if alternatives:
            newest = alternatives[0]
            check_encryption(self._options, past or newest)
            # Say that it ends with upload 7 now. If a restore later finds an 8 there,
            # that store ran beside ours, and the user must choose between them.
            origin = replace(origin, seen=(newest.span, newest.number))
        if restored_from is None:
            # Either the store began empty, which ``Parent()`` stands for, or its first
            # state is not in this archive, as after a restore from another URL.
            began_empty = not feed.start.index
            origin = replace(origin, parent=Parent() if began_empty else None)
        span = catalog.span_name(catalog.new_timeline(archive), 1)
        if (started := self._starter.start(span, origin, previous=None)) is None:
            return None
        new, _ = started

        # Tell the operator whatever is unusual about this start.
        if predecessor is not None:
            self._warn_of_predecessor(predecessor, new)
        elif self._uploads.span:
            self._handle_missing_timeline()
        elif restored_from and (text := later_writes(origin, restored_from.header)):
            self._warnings.restored_too_early(text)
        source = past or restored_from
        if source and not may_continue(feed, source.header):
            self._warnings.other_deployment(source, new, feed.deployment.token)
        self._warn_of_other_family(predecessor, new, alternatives, tails)
        return started

    def _new_origin(self, predecessor: Predecessor | None) -> Origin:
        """Return an origin with the new timeline's family."""
        fresh = Origin(family=secrets.token_hex(8))
        if predecessor is None:
            return self._origin_from_restore() or fresh
        past, relation = predecessor
        feed = self._feed
        family = choose_family(
            relation,
            was_forced_here=self._was_forced_in_place_of(past),
            # Each Raft member adds a random ID to ``store_ids``. With an external log,
            # such as PostgreSQL, all members share one, so the count says nothing.
            has_other_writers=len(feed.store_ids()) > 1 or not feed.has_local_log,
        )
        if family is Family.SAME:
            return Origin(family=past.header.origin.family)
        if family is Family.SUCCESSOR:
            return replace(fresh, succeeds=past.header.origin.family)
        return fresh

    def _origin_from_restore(self) -> Origin | None:
        """Return the origin that a restore from an archive has left in our data."""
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
        return self._start_check.is_overruled(old)

    def _handle_missing_timeline(self) -> None:
        """React to an archive that lacks the timeline that we last uploaded to.

        Its volume may not be mounted yet, so that we write to the bare mount point. Say
        that the real timeline ends at entry 100. Keep 101 and later in memory, even
        once uploaded, so that it can go on without a gap when the volume is back.
        """
        if self._backlog.keep_after is None:
            self._backlog.keep_after = self._uploads.index
        self._warnings.missing_timeline(self._uploads.span)

    def _warn_of_predecessor(self, predecessor: Predecessor, new: Tail) -> None:
        past, relation = predecessor
        if relation is Relation.DIVERGED:
            self._warnings.diverged(past, new, self._backlog.own_revision_max)
        elif relation is Relation.UNKNOWN:
            self._warnings.unknown_past(past, new)
        elif relation is not Relation.CONTIGUOUS:
            self._warnings.gap(past, new)

    def _warn_of_other_family(
        self,
        predecessor: Predecessor | None,
        new: Tail,
        alternatives: list[Tail],
        tails: list[Tail],
    ) -> None:
        """Warn if one of ``alternatives`` would make a restore need ``--timeline``."""
        # Pass all timelines, because any of them can link two families.
        family_of = families_of_tails([*tails, new])
        skipped = {family_of[new.timeline]}
        # ``_warn_of_predecessor`` has already named a DIVERGED timeline. For an UNKNOWN
        # one, it has only raised the metric of gaps, which must not rise twice.
        if predecessor and predecessor.relation is Relation.DIVERGED:
            skipped.add(family_of.get(predecessor.tail.timeline, ""))
        is_counted = (
            predecessor is not None and predecessor.relation is Relation.UNKNOWN
        )
        for other in alternatives:
            if family_of[other.timeline] not in skipped:
                self._warnings.other_store(other, new, is_counted=is_counted)
                return


def _find_restored_timeline(origin: Origin, tails: list[Tail]) -> Tail | None:
    """Return the end of the timeline that the store was restored from."""
    if origin.parent is None:
        return None
    span = origin.parent.span
    return next((tail for tail in tails if span.startswith(tail.timeline)), None)
