"""Compares this member's data with that of peers that run etcd, by HashKV.

revstore members exchange checksums of all their data (``digests``), but etcd has none.
So only three *aspects* of its data can be compared: the revision, the compact revision
and the hash of the keys.

Invariants:

1. Hashing reads the whole store. So the pause after a comparison is ``PAUSE_FACTOR``
   times as long as this member spent hashing. Only a new mismatch is checked sooner.
2. Writes go on during a comparison, so a healthy peer's revision need not equal ours.
   But before it hashes, the peer applies all that we had applied at the start. After
   its response, we do a linearizable read, and so apply all that the peer had applied.
   Its revision must therefore lie between ours at the start and ours at the end. So
   must its compact revision.
3. A healthy peer can differ briefly: if a store has no live keys, its hash changes
   while etcd deletes the compacted rows. So a peer's first mismatch is not recorded. It
   only causes another comparison.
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
"""Keeps hashing to about 2% of the time (invariant 1)."""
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
        """Start a comparison, unless it would exceed the budget (invariant 1)."""
        replica = self._replica
        store = replica.store
        if self._is_running or replica.installing or replica.clock.now() < self._due_at:
            return
        self._is_running = True
        start = _Start(replica.applied, store.revision, store.compact_revision)
        # Under load, the members' current revisions differ, so we must name a specific
        # revision to hash. That has two drawbacks:
        # - A peer that has compacted past the revision refuses.
        # - A peer that has compacted exactly there, as in an idle cluster, returns the
        #   hash that it cached during the compaction. That says nothing about its data
        #   now.
        # So ask for ``CURRENT`` if we were refused last time, or are idle: without a
        # write since the last comparison, or since the compact revision.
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

        # The peers first apply ``start.applied``, and we read afterwards (invariant 2).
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
        """Return the results for the aspects that are comparable (invariant 2)."""
        store = self._replica.store
        local = result.local_report
        # ``missing``: the peer has caught up, and still lacks the requested revision.
        if peer.missing or not start.revision <= peer.revision <= store.revision:
            return {Aspect.REVISION: False}
        matches: dict[str, bool] = {Aspect.REVISION: True}
        is_specific = result.revision != CURRENT  # That is the requested revision.
        if is_specific and store.compact_revision >= result.revision:
            # A compaction has reached the requested revision meanwhile. The peer may
            # have sent the hash that it cached then, together with its previous compact
            # revision. So neither can be compared with ours.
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
        """Return the matches, or nothing if they show a first mismatch (invariant 3)."""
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
    # Under load, two peers with the same wrong data respond at different revisions. So
    # the value for that aspect says only whether the peer is behind us.
    is_behind = report.missing or report.revision < start.revision
    return {
        Aspect.REVISION: is_behind,
        Aspect.COMPACTION: report.compact_revision,
        Aspect.KEYS: report.hash,
    }
