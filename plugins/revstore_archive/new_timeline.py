"""Starts a new backup folder, a *timeline*, if the leader can continue none.

A store uploads to one timeline. An archive gets a second one in cases like these:

- Store A is lost. B is restored from A's timeline, and archives to the same URL. The
  next restore should take B's timeline.
- Someone tests on a copy of A's disk, and the copy archives to the same URL. The next
  restore must not take the copy's timeline just because it is newer.

A restore cannot tell the two apart by times: an idle A uploads nothing, and so looks
like a lost one. So each timeline begins with a record of where its data came from, its
``Origin``. That has a random ID, the *family*. B keeps A's family, and the copy gets a
new one. A restore takes the newest timeline of a family. If there are several families,
the user must choose with ``--timeline``.

This module fills in the ``Origin``, and warns the operator of an unusual start. Inside
a timeline's folder, the uploads are numbered objects in subfolders, the *spans*. A
``Tail`` is a timeline's last upload, with its span's path and its number. The ``Feed``
is the archive's view of the running member.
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
    """A timeline that this store or a copy of its disk wrote, and we cannot continue.

    A store that has just been restored has none: a restore gives its members new IDs
    for their logs.
    """

    tail: Tail
    relation: Relation
    """How the timeline's entries compare with our log."""


class Family(Enum):
    """The family of a new timeline, compared with its predecessor's."""

    SAME = auto()
    SUCCESSOR = auto()
    """A new family that replaces the old one, so the user need not choose."""
    NEW = auto()


def choose_family(
    relation: Relation, *, was_forced_here: bool, has_other_writers: bool
) -> Family:
    """Return the family of a new timeline, given how its predecessor matches our log.

    =========================  =========================================  =========
    the predecessor            and                                        family
    =========================  =========================================  =========
    has entries that we lack   --force-new-cluster chose our data         SUCCESSOR
    (DIVERGED)                 otherwise, so one of the two is a copy     NEW
    cannot be compared         another member may have uploaded it        SAME
    (UNKNOWN)                  otherwise                                  NEW
    has only our own entries                                              SAME
    =========================  =========================================  =========

    The last row is for a store whose ``--initial-cluster-token`` has changed. The
    timeline is its own past, but it may not write to one with another token.
    """
    if relation is Relation.DIVERGED:
        return Family.SUCCESSOR if was_forced_here else Family.NEW
    if relation is Relation.UNKNOWN:
        # It ends at entry 100, say. Our log no longer has that entry, and we do not
        # remember uploading it. In a cluster, an earlier leader probably did. A store
        # with a single member has no other leader, so a copy of its disk probably did.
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
        origin = self._new_origin(predecessor)
        # ``is_empty`` raises if the listing is empty only because it does not work.
        tails = [] if catalog.is_empty(archive) else list(catalog.tails(archive))
        # These are the random IDs of our members' logs, which each upload records.
        store_ids = feed.store_ids()
        has_own_timeline = any(tail.header.store_ids & store_ids for tail in tails)
        if has_own_timeline and predecessor is None:
            return None  # The caller's listing has missed it.

        # A later restore will choose between the new timeline and these alternatives:
        # the ones with our cluster token, or else all.
        alternatives = [t for t in tails if may_continue(feed, t.header)] or tails
        if alternatives:
            newest = alternatives[0]
            check_encryption(self._options, predecessor.tail if predecessor else newest)
            # Say that it ends with upload 7 now. If a restore later finds an 8 there,
            # that store ran beside ours, and the user must choose between them.
            origin = replace(origin, seen=(newest.span, newest.number))

        # ``origin.parent`` is the state that the store began with. If we are lost before
        # our first full backup is uploaded, a restore may replay our entries on that.
        restored_from = _find_restored_timeline(origin, tails)
        if restored_from is None:
            # ``Parent()`` is the empty store. None means that the state is not in this
            # archive, as after a restore from another URL.
            # The member had applied no entry when this process started.
            began_empty = not feed.start.index
            origin = replace(origin, parent=Parent() if began_empty else None)

        first_span = catalog.span_name(catalog.new_timeline(archive), 1)
        if (started := self._starter.start(first_span, origin, previous=None)) is None:
            return None
        new, _ = started
        self._report_past(new, predecessor, restored_from)
        self._warn_of_other_family(new, predecessor, alternatives, tails)
        return started

    # ----- the family

    def _new_origin(self, predecessor: Predecessor | None) -> Origin:
        """Return an origin with the new timeline's family."""
        fresh = Origin(family=secrets.token_hex(8))
        if predecessor is None:
            return self._origin_from_restore() or fresh
        old, relation = predecessor
        feed = self._feed
        family = choose_family(
            relation,
            was_forced_here=self._was_forced_in_place_of(old),
            # Each Raft member adds a random ID to ``store_ids``. With an external log,
            # such as PostgreSQL, all members share one, so the count says nothing.
            has_other_writers=len(feed.store_ids()) > 1 or not feed.has_local_log,
        )
        if family is Family.SAME:
            return Origin(family=old.header.origin.family)
        if family is Family.SUCCESSOR:
            return replace(fresh, succeeds=old.header.origin.family)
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

    # ----- warnings

    def _report_past(
        self, new: Tail, predecessor: Predecessor | None, restored_from: Tail | None
    ) -> None:
        """Warn of anything unusual about the timeline that has this store's past."""
        origin = new.header.origin
        if predecessor is not None:
            self._warn_of_predecessor(new, predecessor)
        elif self._uploads.span:  # We have uploaded before, yet found no timeline.
            self._handle_missing_timeline()
        elif restored_from and (text := later_writes(origin, restored_from.header)):
            # The store that we were restored from has gone on writing.
            self._warnings.restored_too_early(text)
        old = predecessor.tail if predecessor else restored_from
        if old and not may_continue(self._feed, old.header):
            self._warnings.other_deployment(old, new, self._feed.deployment.token)

    def _handle_missing_timeline(self) -> None:
        """React to an archive that lacks the timeline that we last uploaded to.

        Its volume may not be mounted yet, so that we write to the bare mount point. Say
        that the real timeline ends at entry 100. Keep 101 and later in memory, even
        once uploaded, so that it can go on without a gap when the volume is back.
        """
        if self._backlog.keep_after is None:
            self._backlog.keep_after = self._uploads.index
        self._warnings.missing_timeline(self._uploads.span)

    def _warn_of_predecessor(self, new: Tail, predecessor: Predecessor) -> None:
        old, relation = predecessor
        if relation is Relation.DIVERGED:
            self._warnings.diverged(old, new, self._backlog.own_revision_max)
        elif relation is Relation.UNKNOWN:
            self._warnings.unknown_past(old, new)
        elif relation is not Relation.CONTIGUOUS:
            # It has our own entries, but they do not lead up to the new timeline.
            self._warnings.gap(old, new)

    def _warn_of_other_family(
        self,
        new: Tail,
        predecessor: Predecessor | None,
        alternatives: list[Tail],
        tails: list[Tail],
    ) -> None:
        """Warn if one of ``alternatives`` would make a restore need ``--timeline``."""
        # Pass all timelines, because any of them can link two families.
        family_of = families_of_tails([*tails, new])
        skipped = {family_of[new.timeline]}
        if predecessor and predecessor.relation is Relation.DIVERGED:
            # ``_warn_of_predecessor`` has already told the operator of this family.
            skipped.add(family_of.get(predecessor.tail.timeline, ""))
        # The warning of an UNKNOWN predecessor does not mention ``--timeline``, so we
        # still warn. But it has raised the metric of gaps, which must not rise twice.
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
    span = origin.parent.span  # Its path begins with that of its timeline.
    return next((tail for tail in tails if span.startswith(tail.timeline)), None)
