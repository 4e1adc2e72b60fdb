"""Keeps a member whose data a majority has outvoted from passing that data on.

``Replica.set_outvoted`` says what such a member still does.

Invariants:

1. A verdict needs a majority of the voters that have one other value of an aspect. So
   one aspect never takes a majority out of service.
2. The member goes on voting and storing entries, because its log is not in doubt. A
   wrong verdict therefore costs the cluster no vote.
3. The verdict lasts across restarts, until a majority has this member's value. Peers
   that are down neither cause nor end it.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from revstore import errors
from revstore.common import logs
from revstore_features.integrity.agreement.differences import Differences, Votes
from revstore_features.integrity.agreement.digests import Aspect
from revstore_member.replica.damage import repair
from revstore_member.replica.peers.calls import DIGEST_TIMEOUT_S
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup import layout
from revstore_member.state.requests import OnResponse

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

    def __init__(self, replica: Replica, files: repair.Files) -> None:
        """Take over the verdict of an earlier process, if there is one."""
        self._replica = replica
        self._files = files
        self._aspects: frozenset[str] = frozenset()
        if replica.has_external_log:
            replica.calls.serve(VOTES, self._serve_votes)
        if (note := files.read_note(layout.OUTVOTED)) is not None:
            names = set(note.decode(errors="replace").split()).intersection(Aspect)
            # On a full disk, only an empty file could be written.
            self._aspects = frozenset(names or {Aspect.KEYS})
            self._announce()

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
            self._replica.calls.call(
                peer, VOTES, body, DIGEST_TIMEOUT_S, lambda response: None
            )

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
        self._aspects = frozenset(aspects)
        note = " ".join(sorted(aspects)).encode()
        repair.try_note(self._files, layout.OUTVOTED, note or None)
        self._announce()

    def _announce(self) -> None:
        replica = self._replica
        if not self._aspects:
            LOG.warn("a majority has this member's data, so it serves again")
            replica.set_outvoted("")
            return
        names = ", ".join(sorted(self._aspects))
        difference = f"this member's data differs from the majority's ({names})"
        advice = EXTERNAL_LOG_ADVICE if replica.has_external_log else ADVICE
        LOG.error(f"{difference}, so it has stopped serving. {advice}")
        replica.set_outvoted(difference)
