"""Finds or starts the span that a new leader writes to.

Invariants:

1. A member writes to a timeline only with proof that its last segment is part of the
   member's own history (``LogMatcher``). Without proof, it starts a new timeline.
2. A span is sealed before the next one starts, so a copy of the store cannot extend it.
3. A member without a key adds nothing to an encrypted archive, unless it is told to.
4. A member writes only to its own deployment's timelines (``deployments``).
5. A member that starts behind its timeline writes nothing (``start_check``).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from revstore.errors import ConfigError, StorageError
from revstore.interfaces.listener import Feed
from revstore.interfaces.plugin_tools import get_logger
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.clocks import Stopwatch, order_times
from revstore_archive.deployments import (
    deployment_to_record,
    may_continue,
    shares_peer_url,
)
from revstore_archive.families import families_of_tails
from revstore_archive.log_matching import NO_PROOF, LogMatcher, Relation
from revstore_archive.objects import (
    DamagedObjectError,
    Origin,
    Parent,
    SegmentHeader,
    numbered,
)
from revstore_archive.options import Options
from revstore_archive.segment_files import single
from revstore_archive.selection import deployments_of, later_writes
from revstore_archive.start_check import StartCheck
from revstore_archive.upload_record import UploadRecord
from revstore_archive.writer_state import PendingBase, open_base

LOG = get_logger(__name__)


class Takeover:
    """Create it in ``Listener.start``. Its methods raise RevstoreError."""

    def __init__(
        self,
        options: Options,
        feed: Feed,
        backlog: Backlog,
        uploads: UploadRecord,
        stopwatch: Stopwatch,
        write: Callable[[Tail], bool],
    ) -> None:
        """``write`` creates an empty segment, and returns False if it exists."""
        self._options = options
        self._archive = options.archive
        self._feed = feed
        self._backlog = backlog
        self._uploads = uploads
        self._stopwatch = stopwatch
        self._write = write
        self._matcher = LogMatcher(self._archive, feed, backlog, uploads)
        self.start_check = StartCheck(self._archive, feed, backlog, uploads)
        self._startup: PendingBase | None = open_base(feed)
        """The state before the first write, in case a span must be started."""
        self.gaps = 0

    def close_startup_view(self) -> None:
        if self._startup is not None:
            self._startup.stream.close()
            self._startup = None

    def run(self) -> tuple[Tail, PendingBase | None] | None:
        """Return the span's end, with the first base of a new span; or None to retry."""
        if not self.start_check.run():  # Invariant 5.
            return None
        matcher = self._matcher
        tails: list[Tail] = []
        for tail in self._own(matcher.tails()):
            if matcher.relation(tail) is Relation.CONTIGUOUS:
                self._check_encryption(tail)
                return tail, None
            tails.append(tail)
        # The archive may be ahead only because this member is behind.
        self._feed.catch_up()
        if [t.span for t in self._own(matcher.tails())] != [t.span for t in tails]:
            return None  # Catching up has revealed more of this store's IDs.
        relations = [matcher.relation(tail) for tail in tails]
        if not self._feed.is_leader():
            return None
        for wanted in ({Relation.CONTIGUOUS}, {Relation.GAP, Relation.DAMAGED}):
            for tail, relation in zip(tails, relations, strict=True):
                if relation in wanted:
                    self._check_encryption(tail)
                    if relation is Relation.CONTIGUOUS:
                        return tail, None
                    return self._start_after_gap(tail, relation)
        return self._start_timeline(*self._find_past(tails, relations))

    def _own(self, tails: Iterable[Tail]) -> Iterator[Tail]:
        """Leave out the timelines of other deployments (invariant 4)."""
        return (tail for tail in tails if may_continue(self._feed, tail.header))

    def _find_past(
        self, own: list[Tail], relations: list[Relation]
    ) -> tuple[Tail | None, Relation | None]:
        """Return the timeline that is likeliest to be this store's past, if any."""
        candidates = list(zip(own, relations, strict=True))[:1]
        if relations[:1] != [Relation.DIVERGED]:
            # The store may have been archived under another token.
            for tail in self._matcher.tails():
                if not may_continue(self._feed, tail.header):
                    candidates.append((tail, self._matcher.relation(tail)))
        proved = [each for each in candidates if each[1] not in NO_PROOF]
        return next(iter(proved or candidates), (None, None))

    def _check_encryption(self, newest: Tail) -> None:
        archive = self._archive
        if archive.has_key or self._options.allows_plaintext:
            return
        for name in self._newest_objects(newest):
            with suppress(DamagedObjectError):
                if (is_encrypted := archive.is_encrypted(name)) is False:
                    return
                if is_encrypted:
                    raise ConfigError(
                        f"{archive.url} is encrypted, so this member uploads nothing; "
                        "restart it with --archive-key-file, or with "
                        "--archive-allow-plaintext to stop encrypting"
                    )

    def _newest_objects(self, newest: Tail) -> Iterator[str]:
        """Yield a few objects of a timeline and of older ones, newest first."""
        archive = self._archive
        yield f"{newest.span}/{single(newest.number).path}"
        for timeline in reversed(catalog.timeline_names(archive)):
            spans = catalog.read_timeline(archive, timeline)
            owner, own = deployments_of(spans).get(timeline), newest.header.deployment
            if timeline > newest.timeline or (
                owner and own and owner.token != own.token
            ):
                continue
            for span in reversed(spans):
                # A seal has no body, so the segment before it counts too.
                for number in (span.last_number, span.last_number - 1):
                    yield f"{span.name}/{single(max(number, 0)).path}"
                for base in reversed(span.bases):
                    yield f"{span.name}/parts/{base.id}/{numbered(0)}"

    def _start_after_gap(
        self, tail: Tail, relation: Relation
    ) -> tuple[Tail, PendingBase] | None:
        header = tail.header
        self._stopwatch.follow(header)
        # The number of a lost segment must not be used again.
        if relation is Relation.GAP and not header.is_sealed:
            seal = replace(header, first_index=header.end.index + 1, is_sealed=True)
            if not self._write(Tail(tail.span, tail.number + 1, seal)):  # Invariant 2.
                return None
        span = catalog.next_span(self._archive, tail)
        if span and (started := self._start_span(span, header.origin, header)):
            self._report_gap(tail, started[0])
            return started
        return None

    def _start_timeline(
        self, related: Tail | None, relation: Relation | None
    ) -> tuple[Tail, PendingBase] | None:
        """Begin a timeline; ``related`` is one that may be this store's past."""
        archive = self._archive
        known_span = self._uploads.span
        is_gap = relation is Relation.UNKNOWN
        origin = self._choose_family(related, relation)
        tails = [] if catalog.is_empty(archive) else list(catalog.tails(archive))
        store_ids = self._feed.store_ids()
        if related is None and any(tail.header.store_ids & store_ids for tail in tails):
            return None  # An earlier listing was incomplete.
        parent = _find_parent(origin, tails)
        # A restore for this deployment would choose among these.
        if rivals := list(self._own(tails)) or tails:
            self._check_encryption(related or rivals[0])
            origin = replace(origin, seen=(rivals[0].span, rivals[0].number))
        if parent is None:  # The store may have been restored from another URL.
            origin = replace(
                origin, parent=None if self._feed.start.index else Parent()
            )
        span = catalog.span_name(catalog.new_timeline(archive), 1)
        started = self._start_span(span, origin, None)
        if started is None:
            return None
        if known_span and related is None and self._backlog.keep_after is None:
            # If the timeline returns, as after a late mount, it goes on without a gap.
            self._backlog.keep_after = self._uploads.index

        new, _ = started
        by_timeline = families_of_tails([*tails, new])
        own_families = {by_timeline[new.timeline]}
        if related is None:
            self._report_missing_past(origin, parent, known_span)
        elif relation is Relation.DIVERGED:
            self._report_fork(related, new)
            own_families.add(by_timeline.get(related.timeline, ""))
        elif is_gap:
            self._report_unproven(related, new)
        elif relation is not Relation.CONTIGUOUS:
            self._report_gap(related, new)
        self._report_other_deployment(new, related or parent)
        others = [t for t in rivals if by_timeline[t.timeline] not in own_families]
        if others:
            self._report_other_store(new, others[0], is_gap)
        return started

    def _choose_family(self, related: Tail | None, relation: Relation | None) -> Origin:
        """Return the origin that says whose history a new timeline continues."""
        fresh = Origin(secrets.token_hex(8))
        if related is None:
            return self._restored_from() or fresh
        if relation is Relation.DIVERGED and self._was_forced_in_place(related):
            return replace(fresh, succeeds=related.header.origin.family)
        # A single member would have a uploads, but here another one was the writer.
        has_other_writers = (
            len(self._feed.store_ids()) > 1 or not self._feed.has_local_log
        )
        is_likely = relation is Relation.UNKNOWN and has_other_writers
        if is_likely or relation not in NO_PROOF:
            return Origin(related.header.origin.family)
        return fresh

    def _restored_from(self) -> Origin | None:
        """Return the origin that a restore from an archive has left for this store."""
        if (restore := self._feed.recoveries().last_restore) is None:
            return self._uploads.restored_from
        with suppress(msgspec.DecodeError):  # A file leaves no note.
            return msgspec.json.decode(restore.note, type=Origin)
        return None

    def _was_forced_in_place(self, old: Tail) -> bool:
        """Return whether the operator chose this data over a timeline's, and not a copy."""
        owner, own = old.header.deployment, self._feed.deployment
        is_same_place = owner is not None and shares_peer_url(owner, own)
        return is_same_place and self.start_check.is_given_up(old)

    def _report_missing_past(
        self, origin: Origin, parent: Tail | None, known_span: str
    ) -> None:
        """Warn if the archive lacks this store's timeline, or the store lacks writes."""
        if known_span:
            LOG.warn(
                "this store's timeline is not in the archive; if that is unexpected, "
                "check the URL, and that its file system is mounted",
                url=self._archive.url,
                timeline=known_span.partition("/")[0],
            )
        elif parent is not None and (warning := later_writes(origin, parent.header)):
            self.gaps += 1
            LOG.warn(warning)

    def _report_unproven(self, old: Tail, new: Tail) -> None:
        LOG.warn(
            "cannot prove that the archive's timeline is this store's past; started "
            "a new one",
            old=old.timeline,
            new=new.timeline,
        )
        self._report_gap(old, new)

    def _report_other_deployment(self, new: Tail, past: Tail | None) -> None:
        if past is not None and not may_continue(self._feed, past.header):
            LOG.warn(
                "this store's past is in another deployment's timeline, which it never "
                "changes or prunes; if that deployment is gone for good, delete the "
                "timeline's folder once you no longer need those moments",
                deployment=self._feed.deployment.token,
                old=past.timeline,
                new=new.timeline,
            )

    def _report_other_store(self, own: Tail, other: Tail, is_gap: bool) -> None:
        if not is_gap:  # A gap has been counted already.
            self.gaps += 1
        LOG.warn(
            "the archive also has another store's timeline, so a restore needs "
            "--timeline; give each store its own URL",
            own=own.timeline,
            other=other.timeline,
            other_revision=other.header.end.revision,
        )

    def _report_fork(self, old: Tail, new: Tail) -> None:
        """Name the writes that a forced survivor lacks, or that a copy has added."""
        first = self._backlog.shared_revision + 1
        last = old.header.end.revision
        missing = f"at least revisions {first} to {last}"
        if first > last:  # The store has already used their numbers again.
            missing = f"they end at revision {last}"
        self.gaps += 1
        LOG.warn(
            f"the archive has acknowledged changes that this store lacks: {missing}. To "
            f"get them back, stop the store and run 'revstore restore' with --timeline "
            f"{old.timeline}. If this store is meant to be a copy, give it its own URL",
            url=self._archive.url,
            old=old.timeline,
            new=new.timeline,
        )

    def _report_gap(self, before: Tail, after: Tail) -> None:
        self.gaps += 1
        LOG.warn(
            "the archive has a gap; starting a new base backup",
            last_revision=before.header.end.revision,
            next_revision=after.header.end.revision,
        )

    def _start_span(
        self, span: str, origin: Origin, previous: SegmentHeader | None
    ) -> tuple[Tail, PendingBase] | None:
        """Write segment 0; return None after a conflict."""
        startup = self._startup
        oldest_index = max(
            self._backlog.start_index, previous.end.index if previous else 0
        )
        if startup and startup.stream.position.index < oldest_index:
            self.close_startup_view()
        backup = self._startup or open_base(self._feed)
        end = backup.stream.position
        elapsed_us = self._stopwatch.elapsed_us()
        steps = (
            order_times(previous, end.index, [backup.time_us], elapsed_us)[1]
            if previous
            else ()
        )
        if previous is None:
            origin = self._complete(origin, end.revision, backup is self._startup)
            origin = replace(origin, first_revision=end.revision)
        header = SegmentHeader(
            end.index + 1,
            end,
            backup.time_us,
            0,
            self._feed.store_ids(),
            self._backlog.last_request(end.index),
            replace(origin, revision=origin.revision or end.revision),
            elapsed_us,
            steps,
            has_peers=self._feed.has_peers(),
            deployment=deployment_to_record(self._feed, previous),
        )
        tail = Tail(span, 0, header.with_recoveries(self._feed.recoveries()))
        is_started = False
        try:
            if not self._write(tail):
                return None
            if self._archive.write(f"{span}/{single(0).path}", tail.header):
                self._archive.bucket.delete(f"{span}/log", [numbered(0)])
                raise StorageError(
                    f"{self._archive.url} ignores conditional writes (If-None-Match), "
                    "so two members could overwrite each other; upgrade the server"
                )
            is_started = True
            self._startup = None
        finally:
            if not is_started and backup is not self._startup:
                backup.stream.close()
        LOG.info("started archiving", url=self._archive.url, span=span)
        return tail, backup

    def _complete(self, origin: Origin, revision: int, is_startup: bool) -> Origin:
        """Add what is known of a store that has not changed since it was created."""
        if not (is_startup and self._feed.is_new):
            return origin
        parent = origin.parent
        if parent and parent.revision == revision:
            return replace(origin, parent=replace(parent, is_start=True))
        if parent and parent.drops_nospace:
            parent = replace(parent, bumped_to=revision)
        return replace(origin, revision=revision, parent=parent)


def _find_parent(origin: Origin, tails: list[Tail]) -> Tail | None:
    """Return the end of the timeline that the store was restored from."""
    if origin.parent is None:
        return None
    span = origin.parent.span
    return next((tail for tail in tails if span.startswith(tail.timeline)), None)
