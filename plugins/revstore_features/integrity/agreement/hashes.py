"""Compares this member's data with that of peers that run etcd, by HashKV.

revstore members exchange checksums of all their data (``digests``), but etcd has none.
So only three *aspects* of its data can be compared: the revision, the compact revision
and the hash of the keys.

Hashing reads the whole store, so comparisons are spaced out (``PAUSE_FACTOR``). Writes go
on meanwhile, so a healthy peer's revision need not equal ours. It can only be bounded:

1. We are at revision 100 when the comparison starts.
2. The peer first applies all that we had applied. It then hashes, and reports its
   revision, which must be at least 100.
3. We do a linearizable read, and so apply all that the peer had applied. Say that this
   takes us to revision 110.
4. A peer with our history has thus reported a revision from 100 to 110. Any other is a
   mismatch. The compact revision is bounded in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import NamedTuple

from revstore.errors import ApiError
from revstore_features.integrity.agreement.differences import Matches, Values
from revstore_features.integrity.agreement.digests import Aspect
from revstore_member.replica.cluster.corruption import (
    ComparisonResult,
    Corruption,
    HashReport,
    HashRequest,
)
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.reads import Reads

PAUSE_FACTOR = 50
"""After hashing for 1 s, pause for 50 s. That keeps hashing to about 2% of the time."""
CURRENT = 0
"""The revision to request so that each member hashes its current one."""


class _Start(NamedTuple):
    """This member's state when a comparison began."""

    applied: int
    revision: int
    compact_revision: int


class HashCheck:
    """Runs one comparison at a time."""

    def __init__(
        self,
        replica: Replica,
        corruption: Corruption,
        reads: Reads,
        record: Callable[[int, Mapping[int, Matches], Mapping[int, Values]], None],
    ) -> None:
        """``record`` gets each comparison's log index, results and peers' values."""
        self._replica = replica
        self._corruption = corruption
        self._reads = reads
        self._record = record
        self._is_running = False
        self._due_at = 0.0
        self._last_revision = 0
        """The store's revision when the last comparison began."""
        self._was_refused = False
        """True if a peer sent no hash when a specific revision was last requested."""
        self._suspects: dict[int, set[str]] = {}
        """The aspects that differed when they were last compared, by peer."""

    def start_if_due(self, peers: Collection[int]) -> None:
        """Start a comparison, unless one is running or the pause after it is not over."""
        replica = self._replica
        store = replica.store
        if self._is_running or replica.installing or replica.clock.now() < self._due_at:
            return
        self._is_running = True
        start = _Start(replica.applied, store.revision, store.compact_revision)
        # Two hashes are comparable only for the same revision, so a busy member names
        # one: its own, say 100. That fails in two cases:
        # - The peer has compacted past 100, and refuses.
        # - The peer has compacted exactly at 100, as an idle cluster may. etcd then
        #   returns the hash that it cached during the compaction, which says nothing
        #   about its data now.
        # So after a refusal, or if nothing has been written since the last comparison or
        # the compact revision, let each member hash its current revision instead.
        is_idle = store.revision in (self._last_revision, store.compact_revision)
        revision = CURRENT if is_idle or self._was_refused else store.revision
        self._last_revision = store.revision
        earlier_s = self._corruption.hashing_s

        def on_compared(result: ComparisonResult | None) -> None:
            if result is None:
                self._is_running = False
                return
            is_complete = len(result.other_reports) == len(peers)
            self._was_refused = revision != CURRENT and not is_complete
            # Count only the time spent on hashing. If a wait of 5 s for an election
            # counted too, it would put off the next comparison by 250 s.
            hashing_s = self._corruption.hashing_s - earlier_s
            self._due_at = replica.clock.now() + PAUSE_FACTOR * hashing_s
            self._reads.read(partial(self._finish, start, result))

        # The peers first apply ``start.applied`` (step 2), and then we read (step 3).
        request = HashRequest(revision, start.applied, must_catch_up=True)
        self._corruption.collect_hashes(request, peers, on_compared)

    def _finish(
        self, start: _Start, result: ComparisonResult, error: ApiError | None
    ) -> None:
        self._is_running = False
        if error is None:
            results = {
                peer: self._confirmed(peer, self._match(start, result, report))
                for peer, report in result.other_reports.items()
            }
            reports = result.other_reports
            values = {peer: _values(start, reports[peer]) for peer in reports}
            self._record(start.applied, results, values)

    def _match(
        self, start: _Start, result: ComparisonResult, peer: HashReport
    ) -> Matches:
        """Return whether each aspect is equal, omitting those that are not comparable."""
        store = self._replica.store
        local = result.local_report
        # Step 4. ``missing`` means that the peer has caught up, and still lacks the
        # requested revision.
        if peer.missing or not start.revision <= peer.revision <= store.revision:
            return {Aspect.REVISION: False}
        matches: dict[str, bool] = {Aspect.REVISION: True}
        requested = result.revision
        is_specific = requested != CURRENT
        if is_specific and store.compact_revision >= requested:
            # We asked for revision 100, and a compaction has reached 100 meanwhile. The
            # peer may have sent the hash that it cached then, which comes with the
            # compact revision from before. Neither can be compared with ours.
            return matches
        low, high = start.compact_revision, max(store.compact_revision, 0)
        matches[Aspect.COMPACTION] = low <= max(peer.compact_revision, 0) <= high
        # A hash covers the range from the compact revision to the hashed one, and two
        # hashes are comparable only for the same range. With ``CURRENT``, each member
        # picks the end itself, so the ends surely match only if there was no write.
        had_no_write = local.revision == peer.revision == start.revision
        has_same_end = is_specific or had_no_write
        if has_same_end and peer.compact_revision == local.compact_revision:
            matches[Aspect.KEYS] = peer.hash == local.hash
        return matches

    def _confirmed(self, peer: int, matches: Matches) -> Matches:
        """Return the matches, or nothing if they show a peer's first mismatch.

        A healthy peer can differ briefly: if a store has no live keys, its hash changes
        while etcd deletes the compacted rows. So a mismatch must be seen twice.
        """
        previous = self._suspects.pop(peer, set())
        different = {name for name, is_equal in matches.items() if not is_equal}
        # A suspect aspect that could not be compared this time stays suspect.
        if suspects := different | (previous - matches.keys()):
            self._suspects[peer] = suspects
        if different and not previous:
            self._due_at = 0.0  # Check again at once.
            return {}
        return matches


def _values(start: _Start, report: HashReport) -> Values:
    """Return the values by which differing peers are grouped with each other."""
    # Under load, two peers with the same wrong data may report revisions 40 and 42, while
    # we are at 100. They must count as agreeing, so keep only that both are behind us.
    is_behind = report.missing or report.revision < start.revision
    return {
        Aspect.REVISION: is_behind,
        Aspect.COMPACTION: report.compact_revision,
        Aspect.KEYS: report.hash,
    }
