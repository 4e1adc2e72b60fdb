"""Compares this member's data with its peers' at intervals, by digests.

A *digest* describes a member's state at one log index. It has one checksum for each
*aspect*, such as the keys or the leases (``digests``). In each *round*, this member
requests the digest at one index from all peers, and compares the responses with its own
digest. Every member runs its own rounds, because the leader may be the member that
differs, or may run etcd.

A member can take a digest only at its applied index. Idle members stay at one index,
but busy ones have moved on when the request arrives, and return an empty digest. This
member then proposes a *marker*: a log entry without effect, at which every member takes
a digest and keeps it. The next round compares at the marker. ``needs_marker`` uses the
first row that matches:

    at the end of a round                           propose a marker?
    ----------------------------------------------  ---------------------------------
    every digest received could be compared         no, so an idle cluster stays idle
    the round was already at a marker               no, another would not help
    a marker after the round's index is applied     no, the next round uses that one
    there is no leader                              no
    otherwise                                       yes
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial

import msgspec

from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.types import ApplyResult
from revstore_features.integrity.agreement.differences import (
    Differences,
    Matches,
    Values,
)
from revstore_features.integrity.agreement.digests import (
    HARMLESS_ASPECTS,
    MARKER,
    Digest,
    Digests,
    decode_digest,
    encode_index,
)
from revstore_features.integrity.agreement.hashes import HashCheck
from revstore_features.integrity.agreement.quarantine import Quarantine
from revstore_member.replica.components import Component
from revstore_member.replica.damage.files import Files
from revstore_member.replica.peers.calls import DIGEST, DIGEST_TIMEOUT_S
from revstore_member.replica.replica import Replica
from revstore_member.state.observers import Observers
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)


@dataclass(slots=True)
class _Round:
    index: int
    """The log index at which the digests are compared."""
    is_at_marker: bool
    waiting: set[int]
    """The peers that have yet to respond."""
    digests: dict[int, Digest] = field(default_factory=dict)
    """The responses by peer. A peer that has passed the index sends an empty digest."""
    etcd_peers: list[int] = field(default_factory=list)
    """The peers that do not implement digests, and so are compared by HashKV."""


def needs_marker(
    *, is_complete: bool, is_at_marker: bool, has_newer_marker: bool, has_leader: bool
) -> bool:
    """Return whether to propose a marker after a round; see the table above."""
    if is_complete or is_at_marker or has_newer_marker:
        return False
    return has_leader


class DigestCheck(Component):
    """Runs one round at a time, and passes its results on."""

    def __init__(self, replica: Replica, files: Files) -> None:
        self._replica = replica
        self._calls = replica.calls
        self._proposer = replica.proposer
        self._corruption = replica.corruption
        self._hashes = HashCheck(
            replica, replica.corruption, replica.reads, self._record
        )
        self.digests = Digests(replica)
        self.differences = Differences(replica)
        self.quarantine = Quarantine(replica, files)
        self.compared: Observers[[Mapping[int, Matches]]] = Observers()
        """Notified of each comparison's results, by peer. ``MigrationCheck`` listens."""
        self._is_running = False
        self._last_index = 0
        """The index of the last round."""
        self._due_at = replica.clock.now() + replica.settings.digest_check_s

    def tick(self, now: float) -> None:
        """Start a round if one is due."""
        replica = self._replica
        interval_s = replica.settings.digest_check_s
        if not interval_s or now < self._due_at:
            return
        if self._is_running or replica.installing:
            return
        self._due_at = now + interval_s
        peers = self._peers()
        # A change of members can end a difference, or change the majority.
        self.differences.retain(peers)
        self.quarantine.update(self.differences)
        if peers:
            self._start(peers)

    def hurry(self) -> None:
        """Make the next round due now."""
        self._due_at = self._replica.clock.now()

    def _peers(self) -> list[int]:
        members = [member.ID for member in self._replica.members()]
        return [member for member in members if member != self._replica.member_id]

    def _start(self, peers: list[int]) -> None:
        marker = self.digests.marker_index
        # Compare at a marker that no round has used yet, whichever member proposed it.
        is_at_marker = marker > self._last_index
        index = marker if is_at_marker else self._replica.applied
        self._last_index = index
        current = _Round(index, is_at_marker, set(peers))
        self._is_running = True
        for peer in peers:
            done = partial(self._on_response, current, peer)
            self._calls.call(peer, DIGEST, encode_index(index), DIGEST_TIMEOUT_S, done)

    def _on_response(
        self, current: _Round, peer: int, response: bytes | ApiError
    ) -> None:
        if not isinstance(response, ApiError):
            try:
                current.digests[peer] = decode_digest(response)
            except (msgspec.MsgspecError, UnicodeError) as exc:
                LOG.warn("malformed digest", member=f"{peer:x}", error=f"{exc}")
        elif response.code == Code.UNIMPLEMENTED:
            current.etcd_peers.append(peer)
        current.waiting.remove(peer)
        if not current.waiting:
            # Continue in a scheduled callback, where a storage error stops the member.
            # Here, it would be raised into the transport.
            self._replica.shell.schedule(partial(self._on_responses, current))

    def _on_responses(self, current: _Round) -> None:
        replica = self._replica
        if replica.stopped:
            return
        if replica.has_external_log and not replica.is_leader:
            # With an external log (PostgreSQL), a follower reaches only the leader, and
            # two members cannot tell which one is wrong. So drop the digests, and the
            # results of earlier rounds. The leader, which sees all members, tells each
            # follower whether it is in the majority (``Quarantine.inform``).
            self.differences.retain(current.etcd_peers)
            current.digests.clear()
        if any(current.digests.values()):
            self.digests.get(current.index, partial(self._compare, current))
        else:
            self._compare(current, {})  # No peer has a digest, so we need none either.
        if current.etcd_peers:
            self._compare_hashes(current.etcd_peers)

    def _compare_hashes(self, peers: list[int]) -> None:
        # Asked for HashKV at a compaction's revision, etcd returns the hash that it
        # took during that compaction. To have a comparable value, this member must
        # hash during its compactions too.
        self._replica.store.request_compaction_hashes()
        self._hashes.start_if_due(peers)

    def _compare(self, current: _Round, local: Digest) -> None:
        self._is_running = False
        # Compare only the aspects that both have. A peer may run another release.
        results = {
            peer: {name: local[name] == other[name] for name in local if name in other}
            for peer, other in current.digests.items()
        }
        self._record(current.index, results, current.digests)
        if needs_marker(
            is_complete=all(len(matches) > 0 for matches in results.values()),
            is_at_marker=current.is_at_marker,
            has_newer_marker=self.digests.marker_index > current.index,
            has_leader=bool(self._replica.leader),
        ):
            # A marker only asks for the list of alarms, so it changes nothing.
            payload = MARKER.SerializeToString()
            self._proposer.propose(Tag.ALARM, payload, MARKER, self._on_marked)

    def _on_marked(self, outcome: ApplyResult | ApiError) -> None:
        if not isinstance(outcome, ApiError):
            self.hurry()

    def _record(
        self, index: int, results: Mapping[int, Matches], values: Mapping[int, Values]
    ) -> None:
        """Act on the results of a round, or of a comparison of HashKV."""
        settings = self._replica.settings
        # Drop empty results, and those of peers that were removed meanwhile.
        results = {peer: results[peer] for peer in self._peers() if results.get(peer)}
        self.differences.record(index, results, values)
        self.quarantine.update(self.differences)
        if self._replica.has_external_log and self._replica.is_leader:
            self.quarantine.inform(self.differences, results)
        self.compared.notify(results)
        # The CORRUPT alarm stops all writes. So as in etcd, it is raised only if the
        # operator has enabled the periodic or the compaction hash check.
        may_alarm = settings.corrupt_check_s or settings.compact_hash_check_s
        if may_alarm and self._replica.is_leader:
            corrupt: set[int] = set()
            for aspect in _corrupt_aspects(results):
                # These are the members outside the majority. If there is no majority,
                # it is the ID 0, which stands for the whole cluster.
                corrupt |= self.differences.blames[aspect].alarm_members()
            self._corruption.raise_alarms(corrupt, {"index": index})


def _corrupt_aspects(results: Mapping[int, Matches]) -> set[str]:
    """Return the aspects that differ, except those for which that is harmless."""
    different = {name for each in results.values() for name in each if not each[name]}
    return different - HARMLESS_ASPECTS
