"""Stops a member whose data is older than its archive, as after a disk was rolled back.

Such a member would serve without writes that clients saw acknowledged. So each process
compares its log with the *tail*, the last uploaded segment, of its store's *timelines*,
the histories in the archive. It does so before it writes there. A member that is
*behind* lacks writes that a tail has. It may only be lagging, so it first catches up
with its cluster, and is then compared again:

    PENDING --- not behind -------------------------------> PASSED
      |   |                                                  ^  ^
      |   +---- no timeline ---> PASSED_EMPTY -- not behind -+  |
      |                            |                            |
      | behind              behind |                            | not behind
      +----------------------------+--------> CATCHING_UP ------+
                                                   | still behind
                                                   v
                                                STOPPED

PASSED is final. A timeline that gets ahead later is the work of a copy of the store,
and a copy must not be able to stop the original.

Copies of a disk have the same *store IDs*. A restored store has new ones, but its
timeline is in the same *family* as the original's. ``__init__.py`` has all the terms.
"""

from __future__ import annotations

from contextlib import suppress
from enum import Enum, auto

from revstore.errors import StorageError, Unavailable
from revstore.interfaces.listener import DEFAULT_PEER_URL, Feed
from revstore.interfaces.plugin_tools import native
from revstore.interfaces.recoveries import Findings, Verdict, decide
from revstore_archive import catalog
from revstore_archive.backlog import Backlog
from revstore_archive.catalog import Tail
from revstore_archive.deployments import own_tails
from revstore_archive.log_matching import LogMatcher
from revstore_archive.objects import Archive
from revstore_archive.times import now_us
from revstore_archive.upload_record import UploadRecord


class State(Enum):
    PENDING = auto()
    """The archive has not been read yet."""
    PASSED_EMPTY = auto()
    """The archive had no timeline of this store. Its volume may just not be mounted
    yet. So the check is repeated whenever this member, as the leader, looks for a span
    to upload to (a *takeover*). Only timelines that began before this process count.
    """
    CATCHING_UP = auto()
    """The archive is ahead, but the member's log or its peers may have the rest."""
    PASSED = auto()
    STOPPED = auto()


def next_state(state: State, *, has_timeline: bool, is_behind: bool) -> State:
    """Return the state after one comparison with the archive; see the diagram."""
    if state in (State.PASSED, State.STOPPED):
        return state
    if state is State.CATCHING_UP:
        return State.STOPPED if is_behind else State.PASSED
    if is_behind:
        return State.CATCHING_UP
    return State.PASSED if has_timeline else State.PASSED_EMPTY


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
        # A joining member gets all its data from peers, which have made the check.
        self._state = State.PASSED if feed.is_joining else State.PENDING
        self._tails: list[Tail] = []
        """The ends of the timelines as first read. Catching up is measured against
        these, because a running leader keeps moving the real ones.
        """
        self._started_us = now_us()
        self._has_bucket_failed = False

    @property
    def has_stopped_member(self) -> bool:
        """True once the member has proved to be behind, even after catching up."""
        return self._state is State.STOPPED

    def may_serve(self) -> bool:
        """Return whether clients need not wait for the check any longer."""
        if self.has_stopped_member:
            return False
        # An outage of the bucket must not become an outage of the store.
        return self._has_passed() or self._has_bucket_failed

    def _has_passed(self) -> bool:
        return self._state in (State.PASSED, State.PASSED_EMPTY)

    def run(self) -> bool:
        """Return whether the member may archive.

        Raises:
            StorageError: the bucket cannot be read.
            Unavailable: the member cannot catch up with its peers yet.
        """
        with self._lock:
            try:
                if self._state in (State.PENDING, State.PASSED_EMPTY):
                    self._compare()
                if self._state is State.CATCHING_UP:
                    self._catch_up_and_compare()
            except StorageError:
                self._has_bucket_failed = True
                raise
            return self._has_passed()

    def run_on_follower(self) -> None:
        """Run the check unless it has passed. A leader runs it in its takeover instead.

        Raises: StorageError.
        """
        if not (self._has_passed() or self._feed.is_leader()):
            # Waiting for a quorum is no failure of the archive.
            with suppress(Unavailable):
                self.run()

    def is_given_up(self, tail: Tail) -> bool:
        """Return whether the operator has chosen this store's data over a timeline's.

        Starting a store with ``--force-new-cluster`` chooses its data. If the store
        that wrote the timeline was forced too, the later choice wins.
        """
        header = tail.header
        # An older header does not say when its store was forced. That may have been as
        # late as its last write, so assume that time.
        chosen_at = (
            header.time_us / 1e6 if header.chosen_at is None else header.chosen_at
        )
        return not self._must_stop_for(chosen_at)

    def _must_stop_for(self, other_chosen_at: float) -> bool:
        """Return whether a timeline with writes that this member lacks would stop it.

        ``other_chosen_at`` is the Unix time at which an operator last chose that
        timeline's data, or 0. The member may go on only if its own was chosen later.
        """
        found = Findings(
            other_has_extra_writes=True,
            chosen_at=self._feed.recoveries().chosen_at,
            other_chosen_at=other_chosen_at,
        )
        return decide(found) is Verdict.STOP

    def _compare(self) -> None:
        """Read the archive. After an error the state stays, so the check is repeated."""
        state = self._state
        tails = list(catalog.tails(self._archive))
        if state is State.PASSED_EMPTY:
            # A timeline that began after this process is its own, or a running copy's.
            started_us = self._started_us
            tails = [t for t in tails if catalog.started_before(t.timeline, started_us)]
        self._tails = own_tails(self._feed, tails)
        has_timeline = bool(self._with_store_ids(self._tails))
        is_behind = self._find_ahead(self._tails) is not None
        self._state = next_state(state, has_timeline=has_timeline, is_behind=is_behind)

    def _catch_up_and_compare(self) -> None:
        self._feed.catch_up()
        ahead = self._find_ahead(self._tails)
        is_behind = ahead is not None
        self._state = next_state(self._state, has_timeline=True, is_behind=is_behind)
        if ahead is not None:
            self._feed.stop(self._explain(ahead))

    def _with_store_ids(self, tails: list[Tail]) -> list[Tail]:
        """Return the timelines that this store, or a copy of its disks, has written."""
        ids = self._feed.store_ids()
        return [tail for tail in tails if tail.header.store_ids & ids]

    def _find_ahead(self, tails: list[Tail]) -> Tail | None:
        """Return a tail with writes that the member lacks; ``tails`` is newest first."""
        if not (related := self._with_store_ids(tails)):
            return None
        # First look for a store that has replaced this one. It was restored from our
        # timeline, so it has other IDs, but a newer timeline in the same family.
        own = related[0]
        family = own.header.origin.family
        newer = tails[: tails.index(own)]
        restored = [tail for tail in newer if tail.header.origin.family == family]
        if any(self._is_replacement(tail, own) for tail in restored):
            return restored[0]  # The newest, as it may have been replaced in turn.
        return self._find_diverged([t for t in related if not self.is_given_up(t)])

    def _is_replacement(self, newer: Tail, own: Tail) -> bool:
        """Return whether a store was restored in this one's place, and has taken writes.

        ``--restore-if-empty`` does that by itself if a disk is missing for one start.
        When the disk comes back, its data is stale.
        """
        header = newer.header
        parent, deployment = header.origin.parent, header.deployment
        if parent is None or deployment is None:
            return False
        # A store that was restored to an earlier moment is not meant as a continuation.
        if not parent.was_newest:
            return False
        # A replacement runs at one of this store's peer URLs; a drill runs elsewhere.
        shared_urls = set(deployment.peer_urls) & set(self._feed.deployment.peer_urls)
        is_automatic = parent.is_automatic
        # An older header lacks the field. The only sign of an automatic restore is then
        # that it raised the revision (a *jump*).
        if is_automatic is None:
            is_automatic = bool(parent.bumped_to)
        # A drill by hand often has the default URL, on whichever machine it runs. So
        # sharing that URL counts only for an automatic restore.
        if not is_automatic:
            shared_urls.discard(DEFAULT_PEER_URL)
        if not shared_urls:
            return False
        # A replacement that has taken no writes has nothing that this store lacks.
        first_revision = header.jumped_to or parent.bumped_to or parent.revision
        if header.end.revision <= first_revision:
            return False
        # If this store wrote after the other had started, the two ran side by side.
        if catalog.started_before(newer.timeline, own.header.time_us):
            return False
        # The restore counts as a choice of the other store's data. This member goes on
        # only if it was started with --force-new-cluster after that.
        return self._must_stop_for(catalog.start_time_us(newer.timeline) / 1e6)

    def _find_diverged(self, tails: list[Tail]) -> Tail | None:
        """Return our family's newest tail, if it has requests that the member lacks."""
        matcher = self._matcher
        if not any(map(matcher.has_diverged, tails)):
            return None
        # The extra entries may be from a copy, which must not stop us. A diverged copy
        # starts a new family, so only our own family counts. That is the family of the
        # newest timeline that is known to be ours, or else of the newest one of all.
        known_own = (tail for tail in tails if matcher.relation(tail).is_own)
        family = next(known_own, tails[0]).header.origin.family
        newest = next(tail for tail in tails if tail.header.origin.family == family)
        # If we have that tail's last client request, we lack only elections and
        # membership changes, which change no data.
        if request := newest.header.last_request:
            index, _ = request
            if request == self._backlog.last_request(index):
                return None
        return newest if matcher.has_diverged(newest) else None

    def _explain(self, ahead: Tail) -> str:
        """Return the error message with which the member stops."""
        # Name only revisions that we certainly lack. Leave out those that we may share
        # with the timeline, and those that it inherited from before its start.
        first = max(self._backlog.shared_revision, ahead.header.origin.revision) + 1
        last = ahead.header.end.revision
        missing = f"at least revisions {first} to {last}"
        # The range is empty if the missing changes made no revision, as with leases, or
        # if this store has used the same numbers for other writes.
        if first > last:
            missing = f"they end at revision {last}"
        accept = "start once with --force-new-cluster"
        # With an external log, such as PostgreSQL, that flag does not lift this check.
        if not self._feed.has_local_log:
            accept = "move that timeline's folder out of the archive"
        return (
            f"this store is behind its archive, as after going back to an old disk or "
            f"database: {self._archive.url} has acknowledged changes that it lacks ({missing}). "
            "Its data is kept. To get them back, run 'revstore restore' with --timeline "
            f"{ahead.timeline} and a new --data-dir. To go on without them, {accept}. "
            "If this store is meant to be a copy, give it an archive of its own"
        )
