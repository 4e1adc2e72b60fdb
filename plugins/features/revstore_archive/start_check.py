"""Stops a member whose data is older than the timeline that it continues.

Each process checks once, before it writes to the archive. A fork that appears later is
the work of a copy, which must not be able to stop the original.
"""

from __future__ import annotations

from contextlib import suppress

from revstore.errors import StorageError, Unavailable
from revstore.interfaces.listener import DEFAULT_PEER_URL, Feed
from revstore.interfaces.plugin_tools import native
from revstore_archive import catalog
from revstore_archive.ancestry import NO_PROOF, Ancestry
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.deployments import own_tails
from revstore_archive.objects import Archive
from revstore_archive.receipt import Receipt


class StartCheck:
    """Create it in ``Listener.start``. Thread-safe."""

    def __init__(
        self, archive: Archive, feed: Feed, backlog: Backlog, receipt: Receipt
    ) -> None:
        self._archive = archive
        self._feed = feed
        self._backlog = backlog
        self._receipt = receipt
        self._ancestry = Ancestry(archive, feed, backlog, receipt)
        self._lock = native.Lock()
        self._suspects: list[Tail] = []
        """The timelines, if the member was behind them before it had caught up."""
        if feed.is_forced:
            # The member may restart without the flag before it reaches the bucket.
            receipt.set_forced(True)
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
            if not (self.has_passed or self.is_behind):
                try:
                    self._decide()
                except StorageError:
                    self.has_bucket_failed = True
                    raise
            return self.has_passed

    def run_on_follower(self) -> None:
        """A leader runs the check as part of its takeover. Raises: StorageError."""
        if not self._feed.is_leader():
            # Waiting for a quorum is no failure of the archive.
            with suppress(Unavailable):
                self.run()

    def _decide(self) -> None:
        feed = self._feed
        if not self._suspects:
            own = own_tails(feed, list(catalog.tails(self._archive)))
            if self._find_ahead(own) is not None:
                self._suspects = own
        if self._suspects:
            # The member's own log, or a peer, may have the rest.
            feed.catch_up()
        if (ahead := self._find_ahead(self._suspects)) is None:
            # A later snapshot of this disk must not inherit an unused excuse.
            self._receipt.set_forced(False)
        elif not self._receipt.is_forced:
            self.is_behind = True
            feed.stop(self._explain(ahead))
            return
        self.has_passed = True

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
        return self._find_fork(related)

    def _is_replacement(self, newer: Tail, own: Tail) -> bool:
        """Return whether a store was restored in this one's place, and has taken writes.

        That happens by itself if a disk is missing for one start.
        """
        parent, owner = newer.header.origin.parent, newer.header.deployment
        if parent is None or owner is None:
            return False
        shared_urls = set(owner.peer_urls).intersection(self._feed.deployment.peer_urls)
        if not parent.bumped_to:  # A drill by hand may have the default URL too.
            shared_urls.discard(DEFAULT_PEER_URL)
        return (
            bool(shared_urls)
            and parent.was_newest
            and newer.header.end.revision > (parent.bumped_to or parent.revision)
            # Otherwise, the two have run side by side.
            and not catalog.started_before(newer.timeline, own.header.time_us)
        )

    def _find_fork(self, tails: list[Tail]) -> Tail | None:
        """Return the end of this store's history, if it has requests that we lack."""
        ancestry = self._ancestry
        if not any(map(ancestry.has_forked, tails)):
            return None
        # A copy that has diverged founds a family, while a gap keeps the store's.
        proved = (tail for tail in tails if ancestry.relation(tail) not in NO_PROOF)
        family = next(proved, tails[0]).header.origin.family
        newest = next(tail for tail in tails if tail.header.origin.family == family)
        last = newest.header.last_request
        lacks_only_elections = last and last == self._backlog.last_request(last[0])
        if lacks_only_elections or not ancestry.has_forked(newest):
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
