"""The periodic comparison of a member's digest with those of its peers.

Every member runs its own rounds, so it does not matter which one leads, or whether the
leader is etcd. A round uses a marker that has been applied since the last one, or else
the applied index. Only if a member has moved past that index is a marker proposed, so
an idle cluster writes nothing.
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
from revstore_member.replica.damage import repair
from revstore_member.replica.peers.calls import DIGEST, DIGEST_TIMEOUT_S
from revstore_member.replica.replica import Replica
from revstore_member.state.observers import Observers
from revstore_member.state.requests import Tag

LOG = logs.get(__name__)


@dataclass(slots=True)
class _DigestRound:
    index: int
    is_marked: bool
    waiting: set[int]
    """The peers that have yet to respond."""
    digests: dict[int, Digest] = field(default_factory=dict)
    hash_peers: list[int] = field(default_factory=list)
    """The peers that do not know the call."""


class DigestCheck(Component):
    """Runs one round at a time."""

    def __init__(self, replica: Replica, files: repair.Files) -> None:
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
        """A round has ended, with these results by peer."""
        self._is_running = False
        self._last_index = 0
        self._due_at = replica.clock.now() + replica.settings.digest_check_s

    def tick(self, now: float) -> None:
        """Start a round if one is due."""
        replica, interval_s = self._replica, self._replica.settings.digest_check_s
        if not interval_s or now < self._due_at:
            return
        if self._is_running or replica.installing:
            return
        self._due_at = now + interval_s
        peers = self._peers()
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
        replica, marker = self._replica, self.digests.marker_index
        is_marked = marker > self._last_index
        index = self._last_index = marker if is_marked else replica.applied
        current = _DigestRound(index, is_marked, set(peers))
        self._is_running = True
        for peer in peers:
            done = partial(self._on_response, current, peer)
            self._calls.call(peer, DIGEST, encode_index(index), DIGEST_TIMEOUT_S, done)

    def _on_response(
        self, current: _DigestRound, peer: int, response: bytes | ApiError
    ) -> None:
        if not isinstance(response, ApiError):
            try:
                current.digests[peer] = decode_digest(response)
            except (msgspec.MsgspecError, UnicodeError) as exc:
                LOG.warn("malformed digest", member=f"{peer:x}", error=f"{exc}")
        elif response.code == Code.UNIMPLEMENTED:
            current.hash_peers.append(peer)
        current.waiting.remove(peer)
        if not current.waiting:
            # A storage error must stop the member, whichever transport has called.
            self._replica.shell.schedule(partial(self._on_responses, current))

    def _on_responses(self, current: _DigestRound) -> None:
        replica = self._replica
        if replica.stopped:
            return
        if replica.has_external_log and not replica.is_leader:
            # Such a follower reaches only the leader, which can tell who is odd.
            self.differences.retain(current.hash_peers)
            current.digests.clear()
        if any(current.digests.values()):
            self.digests.get(current.index, partial(self._compare, current))
        else:
            self._compare(current, {})
        if current.hash_peers:
            # These peers answer HashKV at a compaction's revision with its hash.
            replica.store.request_compaction_hashes()
            self._hashes.start_if_due(current.hash_peers)

    def _compare(self, current: _DigestRound, local: Digest) -> None:
        self._is_running = False
        results = {
            peer: {name: local[name] == other[name] for name in local if name in other}
            for peer, other in current.digests.items()
        }
        self._record(current.index, results, current.digests)
        has_marker = current.is_marked or self.digests.marker_index > current.index
        if not all(results.values()) and not has_marker and self._replica.leader:
            payload = MARKER.SerializeToString()
            self._proposer.propose(Tag.ALARM, payload, MARKER, self._on_marked)

    def _on_marked(self, outcome: ApplyResult | ApiError) -> None:
        if not isinstance(outcome, ApiError):
            self._due_at = self._replica.clock.now()

    def _record(
        self, index: int, results: Mapping[int, Matches], values: Mapping[int, Values]
    ) -> None:
        settings = self._replica.settings
        results = {peer: results[peer] for peer in self._peers() if results.get(peer)}
        self.differences.record(index, results, values)
        self.quarantine.update(self.differences)
        if self._replica.has_external_log and self._replica.is_leader:
            self.quarantine.inform(self.differences, results)
        self.compared.notify(results)
        may_alarm = settings.corrupt_check_s or settings.compact_hash_check_s
        if may_alarm and self._replica.is_leader:
            corrupt: set[int] = set()
            for aspect in _corrupt_aspects(results):
                corrupt |= self.differences.blames[aspect].alarm_members()
            self._corruption.raise_alarms(corrupt, {"index": index})


def _corrupt_aspects(results: Mapping[int, Matches]) -> set[str]:
    different = {name for each in results.values() for name in each if not each[name]}
    return different - HARMLESS_ASPECTS
