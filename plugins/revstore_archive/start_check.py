"""Stops a member whose data is older than the timeline that it continues.

Each process checks once, before it writes to the archive. A fork that appears later is
the work of a copy, which must not be able to stop the original. Only an archive that
looked empty is checked again, for the timelines that it must have had by then.
"""

from __future__ import annotations

from contextlib import suppress

from revstore.errors import StorageError, Unavailable
from revstore.interfaces.listener import DEFAULT_PEER_URL, Feed
from revstore.interfaces.plugin_tools import native
from revstore.interfaces.recoveries import Findings, Verdict, decide
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.deployments import own_tails
from revstore_archive.log_matching import NO_PROOF, LogMatcher
from revstore_archive.objects import Archive
from revstore_archive.times import now_us
from revstore_archive.upload_record import UploadRecord


class StartCheck:
    """Create it in ``Listener.start``. Thread-safe."""

    def __init__(
        self, archive: Archive, feed: Feed, backlog: Backlog, uploads: UploadRecord
    ) -> None:
        self._archive = archive
        self._feed = feed
        self._backlog = backlog
        self._matcher = LogMatcher(archive, feed, backlog, uploads)
        self._lock = native.Lock()
        self._suspects: list[Tail] = []
        """The timelines, if the member was behind them before it had caught up."""
        self._started_us = now_us()
        self._saw_nothing = False
        """True if the check has passed because the archive had no timeline of this store."""
        self.has_passed = feed.is_joining
        self.is_behind = False
        self.has_bucket_failed = False

    def run(self) -> bool:
        """Return whether the member may archive.

        Raises:
            StorageError: the bucket cannot be read.
            Unavailable: the member cannot catch up with its peers yet.
        """
        with self._lock:
            if (self._saw_nothing or not self.has_passed) and not self.is_behind:
                try:
                    self._decide()
                except StorageError:
                    self.has_bucket_failed = True
                    raise
            return self.has_passed and not self.is_behind

    def run_on_follower(self) -> None:
        """A leader runs the check as part of its takeover. Raises: StorageError."""
        if not (self.has_passed or self._feed.is_leader()):
            # Waiting for a quorum is no failure of the archive.
            with suppress(Unavailable):
                self.run()

    def is_given_up(self, tail: Tail) -> bool:
        """Return whether the operator has chosen this store's data over a timeline's."""
        header = tail.header
        # Without a record in it, a timeline counts as chosen for as long as it was written.
        chosen_at = (
            header.time_us / 1e6 if header.chosen_at is None else header.chosen_at
        )
        return not self._must_stop_for(chosen_at)

    def _must_stop_for(self, other_chosen_at: float) -> bool:
        """Return whether a timeline that has more writes would stop this member."""
        found = Findings(
            other_has_more=True,
            chosen_at=self._feed.recoveries().chosen_at,
            other_chosen_at=other_chosen_at,
        )
        return decide(found) is Verdict.STOP

    def _decide(self) -> None:
        feed = self._feed
        if not self._suspects:
            own = own_tails(feed, self._tails())
            self._saw_nothing = not any(
                t.header.store_ids & feed.store_ids() for t in own
            )
            if self._find_ahead(own) is not None:
                self._suspects, self.has_passed = own, False
        if self._suspects:
            # The member's own log, or a peer, may have the rest.
            feed.catch_up()
        if (ahead := self._find_ahead(self._suspects)) is None:
            self.has_passed = True
        else:
            self.is_behind = True
            feed.stop(self._explain(ahead))

    def _tails(self) -> list[Tail]:
        tails = list(catalog.tails(self._archive))
        if not self._saw_nothing:
            return tails
        return [
            t for t in tails if catalog.started_before(t.timeline, self._started_us)
        ]

    def _find_ahead(self, tails: list[Tail]) -> Tail | None:
        """Return the end of the deployment's history, if the member lacks some of it."""
        ids = self._feed.store_ids()
        related = [tail for tail in tails if tail.header.store_ids & ids]
        if not related:
            return None
        own = related[0]
        family = own.header.origin.family
        newer = [
            t for t in tails[: tails.index(own)] if t.header.origin.family == family
        ]
        if any(self._is_replacement(tail, own) for tail in newer):
            return newer[0]
        return self._find_fork([t for t in related if not self.is_given_up(t)])

    def _is_replacement(self, newer: Tail, own: Tail) -> bool:
        """Return whether a store was restored in this one's place, and has taken writes.

        That happens by itself if a disk is missing for one start.
        """
        parent, owner = newer.header.origin.parent, newer.header.deployment
        if parent is None or owner is None:
            return False
        shared_urls = set(owner.peer_urls).intersection(self._feed.deployment.peer_urls)
        is_automatic = parent.is_automatic
        if is_automatic is None:
            is_automatic = bool(parent.bumped_to)
        if not is_automatic:  # A drill by hand may have the default URL too.
            shared_urls.discard(DEFAULT_PEER_URL)
        first_revision = newer.header.jumped_to or parent.bumped_to or parent.revision
        return (
            bool(shared_urls)
            and parent.was_newest
            and newer.header.end.revision > first_revision
            # Otherwise, the two have run side by side.
            and not catalog.started_before(newer.timeline, own.header.time_us)
            and self._must_stop_for(catalog.start_time_us(newer.timeline) / 1e6)
        )

    def _find_fork(self, tails: list[Tail]) -> Tail | None:
        """Return the end of this store's history, if it has requests that we lack."""
        matcher = self._matcher
        if not any(map(matcher.has_diverged, tails)):
            return None
        # A copy that has diverged founds a family, while a gap keeps the store's.
        proved = (tail for tail in tails if matcher.relation(tail) not in NO_PROOF)
        family = next(proved, tails[0]).header.origin.family
        newest = next(tail for tail in tails if tail.header.origin.family == family)
        last = newest.header.last_request
        lacks_only_elections = last and last == self._backlog.last_request(last[0])
        if lacks_only_elections or not matcher.has_diverged(newest):
            return None
        return newest

    def _explain(self, ahead: Tail) -> str:
        first = max(self._backlog.shared_revision, ahead.header.origin.revision) + 1
        last = ahead.header.end.revision
        missing = f"at least revisions {first} to {last}"
        if first > last:  # They made no revisions, or the numbers were used again.
            missing = f"they end at revision {last}"
        accept = "start once with --force-new-cluster"
        if not self._feed.has_local_log:
            accept = "move that timeline's folder out of the archive"
        return (
            f"this store is behind its archive, as after going back to an old disk or "
            f"database: {self._archive.url} has acknowledged changes that it lacks ({missing}). "
            "Its data is kept. To get them back, run 'revstore restore' with --timeline "
            f"{ahead.timeline} and a new --data-dir. To go on without them, {accept}. "
            "If this store is meant to be a copy, give it an archive of its own"
        )
