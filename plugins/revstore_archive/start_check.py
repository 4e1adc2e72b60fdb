"""Stops a member that starts with older data than its own backup has.

1. A single member acknowledges writes up to revision 100, and archives them.
2. Its VM is rolled back to last night's disk snapshot, at revision 80.
3. The member starts normally. It would serve without revisions 81 to 100, and use those
   numbers again for other writes.

Raft cannot notice that, but the archive can. So each process compares its log with the
archive before it uploads there. A member that is *behind* lacks archived writes. It may
just be a lagging follower, so it first catches up with its cluster, and stops only if
it is still behind:

    PENDING --- not behind -------------------------------> PASSED
      |   |                                                  ^  ^
      |   +---- no timeline ---> PASSED_EMPTY -- not behind -+  |
      |                            |                            |
      | behind              behind |                            | not behind
      +----------------------------+--------> CATCHING_UP ------+
                                                   | still behind
                                                   v
                                                STOPPED

PASSED is final. If the archive gets ahead later, a copy of the store is writing there,
and a copy must not be able to stop the original.

A *timeline* is the folder with one store's backup, and its ``Tail`` is its last upload.
A store that is restored from it starts a new timeline, in the same *family*.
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
    """The archive had no timeline of this store, so the member may serve. But the
    archive's volume may just not be mounted yet. So the check is repeated whenever this
    member, as the leader, looks for the place to upload to.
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
        """Run the check unless it has passed. On a leader, ``takeover.py`` runs it.

        Raises: StorageError.
        """
        if not (self._has_passed() or self._feed.is_leader()):
            # Waiting for a quorum is no failure of the archive.
            with suppress(Unavailable):
                self.run()

    def is_overruled(self, tail: Tail) -> bool:
        """Return whether the operator has chosen our data over a timeline's writes."""
        header = tail.header
        # An older header does not say when its store was forced. That may have been as
        # late as its last write, so assume that time.
        forced_at = (
            header.time_us / 1e6 if header.chosen_at is None else header.chosen_at
        )
        return self._was_forced_after(forced_at)

    def _was_forced_after(self, time_s: float) -> bool:
        """Return whether ``--force-new-cluster`` chose our data after a Unix time.

        The flag tells a store to go on without the writes that it lacks. But if we were
        forced on Monday, and the store in the archive on Tuesday, the operator's last
        choice was the other one. ``time_s`` is 0 if that store was never chosen.
        """
        found = Findings(
            other_has_extra_writes=True,
            chosen_at=self._feed.recoveries().chosen_at,
            other_chosen_at=time_s,
        )
        return decide(found) is not Verdict.STOP

    def _compare(self) -> None:
        """Read the archive. After an error the state stays, so the check is repeated."""
        state = self._state
        tails = list(catalog.tails(self._archive))
        if state is State.PASSED_EMPTY:
            # Ignore timelines that began after this process did. We have started them
            # ourselves, or a running copy has.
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
        """Return the timelines that this store, or a copy of its disks, has written.

        Each member's log has a random ID. A copied disk keeps it; a restore does not.
        """
        ids = self._feed.store_ids()
        return [tail for tail in tails if tail.header.store_ids & ids]

    def _find_ahead(self, tails: list[Tail]) -> Tail | None:
        """Return a tail with writes that the member lacks; ``tails`` is newest first."""
        if not (related := self._with_store_ids(tails)):
            return None
        # A store that was restored from our backup has other IDs, but a newer timeline
        # in our family.
        own = related[0]
        family = own.header.origin.family
        newer = tails[: tails.index(own)]
        restored = [tail for tail in newer if tail.header.origin.family == family]
        if any(self._is_replacement(tail, own) for tail in restored):
            return restored[0]  # The newest, as it may have been replaced in turn.
        return self._find_diverged([t for t in related if not self.is_overruled(t)])

    def _is_replacement(self, newer: Tail, own: Tail) -> bool:
        """Return whether a store was restored in this one's place, and has taken writes.

        1. Our disk is at revision 100, and fails to mount for one start.
        2. ``--restore-if-empty`` restores revision 100 into the empty directory. That
           store serves our clients, and archives their writes in ``newer``.
        3. At the next start, our disk is back. It matches its timeline, ``own``, but
           lacks the writes of step 2.

        An operator who only tests a restore also leaves a newer timeline, and that must
        not stop us. The checks below tell the two apart.
        """
        header = newer.header
        restore, deployment = header.origin.parent, header.deployment
        if restore is None or deployment is None:
            return False
        # A store that was restored to an earlier moment is not meant as a continuation.
        if not restore.was_newest:
            return False
        # A replacement runs at one of this store's peer URLs; a test runs elsewhere.
        shared_urls = set(deployment.peer_urls) & set(self._feed.deployment.peer_urls)
        is_automatic = restore.is_automatic
        # An older header lacks the field. The only sign of --restore-if-empty is then
        # that the restore raised the revision.
        if is_automatic is None:
            is_automatic = bool(restore.jumped_to)
        # A test by hand often has the default URL, localhost, on whichever machine it
        # runs. So sharing that URL counts only for --restore-if-empty.
        if not is_automatic:
            shared_urls.discard(DEFAULT_PEER_URL)
        if not shared_urls:
            return False
        # A replacement that has taken no writes has nothing that this store lacks.
        # It began at the restored revision, unless the restore raised that.
        first_revision = header.jumped_to or restore.jumped_to or restore.revision
        if header.end.revision <= first_revision:
            return False
        # If this store wrote after the other had started, the two ran side by side.
        if catalog.started_before(newer.timeline, own.header.time_us):
            return False
        # We have been replaced, unless the operator has since gone back to our disk
        # with --force-new-cluster.
        return not self._was_forced_after(catalog.start_time_us(newer.timeline) / 1e6)

    def _find_diverged(self, tails: list[Tail]) -> Tail | None:
        """Return our family's newest tail, if it has client writes that we lack."""
        matcher = self._matcher
        if not any(map(matcher.has_diverged, tails)):
            return None
        # Some timeline has entries that we lack. But say that a copy of our disk was
        # started last week, found that it had diverged, and began a timeline in a new
        # family. Its writes must not stop us, so only our own family counts. That is
        # the family of the newest timeline whose entries are known to be ours. If there
        # is none, as after a rollback, take the newest timeline's.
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
        # Name only revisions that we certainly lack: not those that we may have
        # uploaded ourselves, nor those from before the timeline began.
        first = max(self._backlog.own_revision_max, ahead.header.origin.revision) + 1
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
