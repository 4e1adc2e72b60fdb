"""Takes this member out of service while its data differs from the majority's.

The members compare each *aspect* of their data (the keys, the leases, the users...) by
a checksum, and ``Differences`` keeps the results. A member that differs from the
majority is in *quarantine*: it serves only what a backup needs, sends and accepts no
snapshot, and gives up leadership. Nothing is repaired automatically, because the
majority can be wrong.

Invariants:

1. A member enters quarantine only if a majority of the voters agree on an aspect, and
   the member has another value. So one aspect takes at most a minority of the voters
   out of service. Several aspects can take out a majority: of three members, one may
   differ in its keys, and another in its leases.
2. The member goes on voting in elections and storing entries, because its log is not
   in doubt. A needless quarantine therefore does not weaken Raft's quorum.
3. The quarantine lasts across restarts, until a majority has this member's value in
   each aspect that differed, or no other member is left. Peers that are down neither
   cause nor end it.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from revstore import errors
from revstore.common import logs
from revstore_features.integrity.agreement.differences import Differences, InMajority
from revstore_features.integrity.agreement.digests import Aspect
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import try_note
from revstore_member.replica.peers.calls import DIGEST_TIMEOUT_S
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup import layout
from revstore_member.state.requests import OnResponse

LOG = logs.get(__name__)

VERDICT_CALL = "Votes"
"""The peer call of ``Quarantine.inform``. Despite its name, it concerns no election."""
NOTE = layout.OUTVOTED
"""The file that exists during a quarantine. It lists the aspects that differ."""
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
    """Begins and ends the quarantine, and saves it in the data directory."""

    def __init__(self, replica: Replica, files: Files) -> None:
        """Resume the quarantine of an earlier process, if there was one."""
        self._replica = replica
        self._files = files
        self._aspects: frozenset[str] = frozenset()
        """The aspects in which the majority has other data; empty while in service."""
        if replica.has_external_log:
            replica.calls.serve(VERDICT_CALL, self._serve_verdict)
        if (note := files.read_note(NOTE)) is not None:
            names = set(note.decode(errors="replace").split()).intersection(Aspect)
            # The file is empty if the disk was full when it was written. The quarantine
            # must hold anyway, so assume that the keys differed.
            self._aspects = frozenset(names or {Aspect.KEYS})
            self._announce()

    def update(self, differences: Differences) -> None:
        """Begin or end the quarantine after a comparison or a membership change."""
        replica = self._replica
        if self._aspects and replica.member_ids == [replica.member_id]:
            self._set(())  # The operator has removed all the others.
        self._adopt(differences.in_majority(replica.member_id))

    def inform(self, differences: Differences, peers: Collection[int]) -> None:
        """With an external log (PostgreSQL), send each follower its verdict.

        Such followers reach only the leader, so they cannot find the majority by
        themselves. The leader calls this. A *verdict* says, for each aspect that has a
        majority, whether the follower is part of it.
        """
        for peer in peers:
            body = msgspec.json.encode(differences.in_majority(peer))
            # The response does not matter: the next comparison repeats a lost call.
            self._replica.calls.call(
                peer, VERDICT_CALL, body, DIGEST_TIMEOUT_S, lambda response: None
            )

    def _serve_verdict(self, sender: int, body: bytes, respond: OnResponse) -> None:
        try:
            in_majority = msgspec.json.decode(body, type=InMajority)
        except msgspec.MsgspecError as exc:
            respond(errors.bad_request(f"{exc}"))
            return
        if sender == self._replica.leader:
            self._adopt(in_majority)
        respond(b"")

    def _adopt(self, in_majority: InMajority) -> None:
        """Apply a verdict. An aspect that it omits keeps its state (invariant 3)."""
        agreeing = {aspect for aspect, is_in in in_majority.items() if is_in}
        differing = in_majority.keys() - agreeing
        self._set((self._aspects - agreeing) | differing)

    def _set(self, aspects: Collection[str]) -> None:
        if self._aspects == frozenset(aspects):
            return
        self._aspects = frozenset(aspects)
        note = " ".join(sorted(aspects)).encode()
        try_note(self._files, NOTE, note or None)
        self._announce()

    def _announce(self) -> None:
        """Stop or resume the replica's service to match ``_aspects``, and log it."""
        replica = self._replica
        if not self._aspects:
            LOG.warn("a majority has this member's data, so it serves again")
            replica.set_data_mismatch("")
            return
        names = ", ".join(sorted(self._aspects))
        difference = f"this member's data differs from the majority's ({names})"
        advice = EXTERNAL_LOG_ADVICE if replica.has_external_log else ADVICE
        LOG.error(f"{difference}, so it has stopped serving. {advice}")
        replica.set_data_mismatch(difference)
