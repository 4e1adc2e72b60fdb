"""Keeps a member whose data a majority has outvoted from passing that data on.

The member sets ``ReplicaView.outvoted``. It then serves only what a backup needs, sends
and accepts no snapshot, and hands over if it leads.

Invariants:

1. A verdict needs a majority of the voters that have one other value of an aspect. So
   one aspect never takes a majority out of service.
2. The member goes on voting and storing entries, because its log is not in doubt. A
   wrong verdict therefore costs the cluster no vote.
3. The verdict lasts across restarts, until a majority has this member's value. Peers
   that are down neither cause nor end it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

import msgspec

from revstore import errors
from revstore.common import logs
from revstore.replica.agreement.differences import Differences, Votes
from revstore.replica.agreement.digests import DIGEST_TIMEOUT_S, Aspect
from revstore.replica.peers.calls import PeerCalls
from revstore.replica.shared_state import ReplicaView
from revstore.requests import OnResponse

LOG = logs.get(__name__)

VOTES = "Votes"
"""The peer call with which a leader passes on a follower's ``Votes``."""
ADVICE = (
    "Save its data with 'snapshot save'. Then remove it from the cluster, delete its data "
    "directory and add it again. To keep its data instead, stop the other members and "
    "start it with --force-new-cluster"
)
EXTERNAL_LOG_ADVICE = (
    "Save its data with 'snapshot save'. Then stop it, delete its data directory and "
    "start it again"
)


class Quarantine:
    """A member's verdict on its own data."""

    def __init__(self, replica: ReplicaView, calls: PeerCalls) -> None:
        self._replica = replica
        self._calls = calls
        self._aspects: frozenset[str] = frozenset()
        self._save: Callable[[bytes | None], None] = lambda note: None
        if replica.has_external_log:
            calls.serve(VOTES, self._serve_votes)

    def resume(self, note: bytes | None, save: Callable[[bytes | None], None]) -> None:
        """Take over the note of an earlier process, and pass each new one to ``save``."""
        if note is not None:
            names = set(note.decode(errors="replace").split()).intersection(Aspect)
            # On a full disk, only an empty file could be written.
            self._set(names or {Aspect.KEYS})
        self._save = save

    def update(self, differences: Differences) -> None:
        """Begin or end the quarantine after a comparison or a membership change."""
        replica = self._replica
        if self._aspects and replica.member_ids == [replica.member_id]:
            self._set(())  # The operator has removed all the others.
        self._adopt(differences.votes(replica.member_id))

    def inform(self, differences: Differences, peers: Collection[int]) -> None:
        """As the leader, send their votes to peers that cannot reach each other."""
        for peer in peers:
            body = msgspec.json.encode(differences.votes(peer))
            # The next round repeats a lost call, and 0.6.0 does not know it.
            self._calls.call(peer, VOTES, body, DIGEST_TIMEOUT_S, lambda response: None)

    def _serve_votes(self, sender: int, body: bytes, respond: OnResponse) -> None:
        try:
            votes = msgspec.json.decode(body, type=Votes)
        except msgspec.MsgspecError as exc:
            respond(errors.bad_request(f"{exc}"))
            return
        if sender == self._replica.leader:
            self._adopt(votes)
        respond(b"")

    def _adopt(self, votes: Votes) -> None:
        won = {aspect for aspect, is_in_majority in votes.items() if is_in_majority}
        self._set((self._aspects | votes.keys()) - won)

    def _set(self, aspects: Collection[str]) -> None:
        if self._aspects == frozenset(aspects):
            return
        replica = self._replica
        self._aspects = frozenset(aspects)
        names = sorted(aspects)
        self._save(" ".join(names).encode() or None)
        if names:
            replica.outvoted = (
                f"this member's data differs from the majority's ({', '.join(names)})"
            )
            advice = EXTERNAL_LOG_ADVICE if replica.has_external_log else ADVICE
            LOG.error(f"{replica.outvoted}, so it has stopped serving. {advice}")
        else:
            replica.outvoted = ""
            LOG.warn("a majority has this member's data, so it serves again")
        for callback in tuple(replica.outvote_observers.values()):
            callback()
