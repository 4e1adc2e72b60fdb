"""Lets the members of a cluster shrink their files one at a time.

A copy slows a member's syncs down. Members hold the same data, so they would all copy
at once, and leave no fast quorum. A member therefore first asks all the others:

    the other member                                     its answer
    --------------------------------------------------   -----------------------
    is defragmenting                                     busy
    is asking too, and has the lower ID                  busy
    is asking too, and has the higher ID                 free, and it stands back
    is idle                                              free
    does not answer in time                              counts as busy
    is unreachable, or is etcd or an older release       counts as free

Nothing is stored, so a member that dies during its turn blocks no other.
"""

from __future__ import annotations

from collections.abc import Callable

from revstore import errors
from revstore.errors import ApiError
from revstore_member.replica.member_state import MemberSummary
from revstore_member.replica.peers.calls import PeerCalls
from revstore_member.state.requests import OnResponse

SHRINK_TURN = "ShrinkTurn"
"""The peer call. Its body is the caller's ID, which etcd's peer protocol does not pass."""
TIMEOUT_S = 5.0
BUSY = b"busy"
FREE = b"free"


class ShrinkTurns:
    """Asks for this member's turn, and answers the others."""

    def __init__(
        self,
        *,
        member_id: int,
        members: MemberSummary,
        calls: PeerCalls,
        is_defragmenting: Callable[[], bool],
    ) -> None:
        self._member_id = member_id
        self._members = members
        self._calls = calls
        self._is_defragmenting = is_defragmenting
        self._awaited: set[int] = set()
        self._is_refused = False
        calls.serve(SHRINK_TURN, self._answer, is_public=True)

    def ask(self, done: Callable[[bool], None]) -> None:
        """Call ``done`` with whether it is this member's turn, which must begin at once."""
        others = [each for each in self._members.member_ids if each != self._member_id]
        if not others:
            done(True)
            return
        self._awaited = set(others)
        self._is_refused = False
        for member in others:
            self._ask_member(member, done)

    def _ask_member(self, member: int, done: Callable[[bool], None]) -> None:
        def on_response(response: bytes | ApiError) -> None:
            if response in (BUSY, errors.TIMEOUT):
                self._is_refused = True
            self._awaited.discard(member)
            if not self._awaited:
                done(not self._is_refused)

        body = self._member_id.to_bytes(8, "big")
        self._calls.call(member, SHRINK_TURN, body, TIMEOUT_S, on_response)

    def _answer(self, sender: int, body: bytes, respond: OnResponse) -> None:
        goes_first = self._member_id < int.from_bytes(body, "big")
        if self._is_defragmenting() or (self._awaited and goes_first):
            respond(BUSY)
            return
        # The caller may have answered "free" to us before it began to ask.
        self._is_refused = True
        respond(FREE)
