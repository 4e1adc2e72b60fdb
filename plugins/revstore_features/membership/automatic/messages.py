"""The messages of ``--auto-membership``: a ``Query``, and the ``Report`` in response.

A query goes to a peer URL, and needs no Raft connection. So a process responds even
before it has data or a member ID. The terms:

roster
    A process's ``--initial-cluster``: the members that it is configured to want.
    During scaling, older and newer rosters coexist.
seat
    An entry in the cluster's actual member list. It remains if the member loses its disk.
survey
    One query to each known peer URL.

The field names are part of the peer protocol.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TypeVar

import msgspec

from revstore_member.replica.settings import MemberSettings
from revstore_member.state.requests import MemberChange

T = TypeVar("T")

Roster = Mapping[str, tuple[str, ...]]
"""The value of ``--initial-cluster``: the wanted members' peer URLs by name."""


class Seat(msgspec.Struct, frozen=True):
    """An entry in the cluster's member list."""

    id: int
    name: str
    urls: tuple[str, ...]
    is_learner: bool

    def is_in(self, roster: Roster) -> bool:
        """Return whether a roster wants this member."""
        # Either may match: a member has no name until it has served, and its URLs can
        # be updated.
        return self.name in roster or not roster_urls(roster).isdisjoint(self.urls)


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """A process's description of itself."""

    token: str
    """Its ``--initial-cluster-token``."""
    urls: tuple[str, ...]
    """Its peer URLs."""
    roster: Roster
    nonce: int = 0
    """A random number that identifies a process until it runs as a member; then 0.

    A peer that is empty in two surveys may have had data in between, and lost it. The
    same nonce in both rules that out: the process has neither restarted nor become a
    member (``decision.is_confirmed``).
    """
    is_empty: bool = False
    """Its data directory has no data, and no sign that it ever had any.

    A cluster is created only if all processes report this.
    """
    member_id: int = 0
    """0 until it runs as a member."""
    cluster_id: int = 0
    """The ID of its cluster.

    If it is not a member yet, this is the cluster that its data directory once belonged
    to, or 0.
    """
    seats: tuple[Seat, ...] = ()
    """The member list, as this member knows it."""
    is_leader: bool = False
    is_healthy: bool = False
    """The member has a leader and working storage, and may vote.

    A member that has joined with an empty log may vote only once it has caught up. It
    is healthy only once that progress is on disk, so that a power failure cannot undo
    it. Promotions and removals depend on this field.
    """
    rejects_sender: bool = False
    """The query's ``member_id`` has been removed from the cluster."""
    refusal: str = ""
    """The reason why the query's ``proposal`` was refused, if it was."""

    def find(self, urls: Collection[str]) -> Seat | None:
        """Return the seat that has one of these URLs."""
        return next((seat for seat in self.seats if set(seat.urls) & set(urls)), None)


class Proposal(msgspec.Struct, frozen=True):
    """A request to the leader for a membership change. It is not yet a Raft entry."""

    change: MemberChange
    seats: tuple[Seat, ...]
    """The member list that the sender saw. The leader refuses if its own differs."""
    successor: int = 0
    """The member to lead next if the change removes the leader, or 0."""


class Query(msgspec.Struct, frozen=True):
    """Requests a report, and introduces its sender."""

    token: str
    """The sender's ``--initial-cluster-token``.

    A receiver with a different token sends no report.
    """
    urls: tuple[str, ...] = ()
    """The sender's peer URLs.

    A receiver that is not a member yet adds them to its own surveys.
    """
    member_id: int = 0
    """The sender's ID if it is a running member; see ``Report.rejects_sender``."""
    proposal: Proposal | None = None


encode = msgspec.msgpack.encode


def decode(payload: bytes, kind: type[T]) -> T | None:
    """Return a message, or None for anything else, such as an empty response."""
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError):
        return None


def roster_urls(roster: Roster) -> set[str]:
    return {url for urls in roster.values() for url in urls}


def own_urls(settings: MemberSettings) -> tuple[str, ...]:
    """Return this member's peer URLs, spelled as in the roster."""
    return settings.initial_cluster.get(settings.name, settings.peer_urls)
