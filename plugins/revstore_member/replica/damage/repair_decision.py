"""Decides whether a damaged member may repair itself, and from which peer.

A member repairs itself by replacing its damaged files with a peer's data, under its own
member ID (``repair``). A *source* is a peer that may supply that data. These are pure
functions of the member's configuration and of its peers' status responses. Each returned
text completes the sentence "The member cannot repair itself: ...".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from revstore_member.replica.peers.peer_status import PeerStatus

REPAIRS_MAX = 3
"""Limit on recent repairs. A disk that needs more is failing."""


class Ids(NamedTuple):
    """The identity of the damaged member."""

    member_id: int
    cluster_id: int


class Source(NamedTuple):
    """A peer that knows the damaged member."""

    status: PeerStatus
    ids: Ids
    """The damaged member's IDs, according to this peer."""


class Support(NamedTuple):
    """The parts of a server's configuration that a repair depends on."""

    has_peers: bool
    uses_etcd_protocol: bool
    is_enabled: bool
    """The value of ``--self-repair``."""
    consensus: str
    can_refill: bool
    """An emptied member can get its data back, from a leader or an external log."""


def find_unsupported(support: Support) -> str:
    """Return the reason why a configuration allows no repair, or an empty string."""
    if not support.has_peers:
        return "it has no peers"
    if support.uses_etcd_protocol:
        return "etcd's peer protocol does not support that"
    if not support.is_enabled:
        return "it runs with --self-repair=false"
    if not support.can_refill:
        return f"consensus {support.consensus!r} does not support that"
    return ""


def find_refusal(
    unsupported: str, *, is_forced: bool, recent_repairs: int, is_resumed: bool
) -> str:
    """Return the reason against a repair, or an empty string.

    ``unsupported`` is a reason that the caller has already found, such as that of
    ``find_unsupported``. The first row that matches applies:

    finding                                        repair?
    ---------------------------------------------  -------
    the member has --force-new-cluster             no
    ``unsupported`` is not empty                   no
    it resumes a repair that was interrupted       yes
    it has made ``REPAIRS_MAX`` repairs recently   no
    otherwise                                      yes
    """
    if is_forced:
        # The operator has chosen this member's data over the peers'.
        return "it runs with --force-new-cluster"
    if unsupported:
        return unsupported
    if is_resumed:
        # The first attempt counted toward the limit, and set the damaged files aside.
        return ""
    if recent_repairs >= REPAIRS_MAX:
        return f"it has just done so {REPAIRS_MAX} times; replace its disk"
    return ""


def find_sources(
    responses: Sequence[PeerStatus], own_urls: Collection[str], own_ids: Ids | None
) -> list[Source]:
    """Return the peers that may supply the data, the leader first.

    ``own_ids`` is None if the damage has destroyed them. The URLs must then suffice.
    """
    sources = []
    for status in sorted(responses, key=lambda status: not status.is_leader):
        member = status.find(own_urls)
        # If the peer has never seen this member run, its cluster may be another one,
        # created or restored at the same addresses. It may lack this member's data.
        if member is None or not member.has_started:
            continue
        ids = Ids(member.id, status.cluster_id)
        if own_ids is None or own_ids == ids:
            sources.append(Source(status, ids))
    return sources


def find_rebuild_source(sources: Sequence[Source]) -> Source | None:
    """Return a leader that can commit without the damaged member, if there is one.

    In a *rebuild*, the member gives up its log, and cannot vote until a leader has
    refilled it. That takes a new commit, so the other members must be a quorum.
    """
    for source in sources:
        if source.status.has_quorum_without(source.ids.member_id):
            return source
    return None


def explain_no_source(
    responses: Sequence[PeerStatus], own_urls: Collection[str], own_ids: Ids | None
) -> str:
    """Return the most helpful reason why ``find_sources`` has found none.

    The first peer of the member's own cluster that matches a row gives the reason. A
    follower's member list may be out of date, so two rows apply only to the leader:

        the peer's member list             applies to      reason
        ---------------------------------  --------------  ----------------------
        lacks the member                   the leader      it was removed
        has it with other URLs             any peer        its flags are wrong
        shows that it has never served     the leader      it must be added again
    """
    # If the IDs are lost, no peer matches, since no cluster has the ID 0.
    member_id, cluster_id = own_ids or Ids(member_id=0, cluster_id=0)
    for status in responses:
        if status.cluster_id != cluster_id:
            continue
        member = next((m for m in status.members if m.id == member_id), None)
        if member is None:
            if status.is_leader:
                return "it was removed from the cluster"
        elif member != status.find(own_urls):  # Our URLs do not lead to our ID.
            flag = f"--initial-advertise-peer-urls={','.join(member.peer_urls)}"
            return f"the cluster has other URLs for it; start it with {flag}"
        elif not member.has_started and status.is_leader:
            return (
                "the cluster has never seen it serving; remove the member, and add "
                "it again with an empty data directory"
            )
    return "no healthy peer that knows it responded"
