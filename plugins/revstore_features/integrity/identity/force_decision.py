"""Decides whether ``--force-new-cluster`` takes effect, without I/O.

Suppose that B and C are lost, an operator starts A with the flag, and two new members
join A. The flag stays in A's configuration. A month later, A restarts. etcd would obey
the flag again: A would go on alone, the other two would elect a leader, and both sides
would take writes.

So the decision depends on whether the flag is *new* or *left over* from the last start,
and on the peers that respond. ``decide_force`` uses the first row that matches:

    the flag              the peers                                action
    --------------------  ---------------------------------------  ----------------
    any, on a copy        any                                      FORCE
    new                   have a leader, or a quorum without us    REFUSE
    new                   otherwise                                FORCE
    left over             have a leader, or a quorum counting us   IGNORE
    left over, rebooted   otherwise                                IGNORE
    left over             otherwise                                WAIT, then FORCE

A *copy* runs on a clone of another member's data directory, and uses the flag to separate
from that member's cluster. *Rebooted* means that this machine has restarted since the
flag last took effect. WAIT repeats the decision with new responses, so peers that return
in time lead to IGNORE. ``force_flag`` gathers the findings and acts.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import NamedTuple

from revstore_features.integrity.identity.copy_decision import (
    CopyFindings,
    GivenFlags,
    RecordedFlags,
    Responder,
    decide_copy,
)
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_member.replica.startup.force_record import FlagAge


class PeerState(StrEnum):
    """The state of the other members, as far as they respond."""

    LOST = "no quorum, even with this member"
    WAITING = "a quorum only with this member"
    WORKING = "a leader, or a quorum without this member"


class ForceAction(StrEnum):
    FORCE = "force"
    WAIT = "ask the peers again"
    IGNORE = "start as without the flag"
    REFUSE = "do not start"


class ForceFindings(NamedTuple):
    """Everything that the decision depends on."""

    age: FlagAge
    peers: PeerState
    is_copy: bool = False
    """This process runs on a copy of a member's data directory."""
    has_waited: bool = False
    """The peers have had enough time to restart."""


def decide_force(found: ForceFindings) -> ForceAction:
    """Return the next step for a member that has the flag, and has peers."""
    if found.is_copy:
        # The peers belong to the original. The flag is the way to separate from them.
        return ForceAction.FORCE
    if found.age is FlagAge.NEW:
        # Refuse, rather than ignore the flag: this may be a copy that we have not
        # recognized, and it would then join the original's cluster.
        is_working = found.peers is PeerState.WORKING
        return ForceAction.REFUSE if is_working else ForceAction.FORCE
    if found.peers is not PeerState.LOST:
        # Refusing to start would cost the cluster a member.
        return ForceAction.IGNORE
    if found.age is FlagAge.REBOOTED:
        # A power failure may have stopped all machines. The others may take any time to
        # return, so no wait would show that they are lost.
        return ForceAction.IGNORE
    # The quorum is lost again, and the operator may have restarted this member to force
    # it a second time. But all members may also be restarting, so first give them time.
    return ForceAction.FORCE if found.has_waited else ForceAction.WAIT


def find_peer_state(statuses: Sequence[PeerStatus], member_id: int) -> PeerState:
    """Summarize the responses of the other members. ``member_id`` is our own."""
    # A member that has lost its log cannot vote. It reports no ``voter_sets``, because
    # it has lost the member list too.
    with_log = [status for status in statuses if status.voter_sets]
    running = {status.member_id for status in with_log}
    if any(status.is_leader or status.is_quorum(running) for status in with_log):
        return PeerState.WORKING
    if any(status.is_quorum({*running, member_id}) for status in with_log):
        return PeerState.WAITING
    return PeerState.LOST


def runs_on_copy(
    given: GivenFlags,
    recorded: RecordedFlags,
    age: FlagAge,
    statuses: Sequence[PeerStatus],
    member_id: int,
) -> bool:
    """Return whether this process runs on a copy of a member's data directory.

    ``given`` has the cluster token and the peer URLs of this start, and ``recorded``
    those of the directory's last run. This process has not opened its peer port yet, so
    any sign of its member ID in ``statuses`` comes from another process.

    A copy always obeys the flag. So if the real A, restarting with a leftover flag, took
    itself for a copy, it would split its cluster. Two signs of a copy could cause that
    mistake, and therefore count only just after an operator has changed the flags.
    """
    is_flag_new = age is FlagAge.NEW
    # The first sign: a peer is connected to a process with A's ID. But if the real A has
    # just crashed, the peer may not have noticed yet that this connection is dead.
    is_connected = any(status.is_connected_to(member_id) for status in statuses)
    if is_connected and is_flag_new:
        return True
    # The second sign: the peers list A at URLs that are not ours. But after a 'member
    # update', the real A may keep its old URLs in its flags for good.
    listed_urls = frozenset(
        url
        for status in statuses
        for member in status.members
        if member.id == member_id
        for url in member.peer_urls
    )
    are_urls_new = given.has_none_of(recorded.peer_urls)
    may_trust_urls = bool(listed_urls) and (is_flag_new or are_urls_new)
    # ``decide_copy`` tests that sign if ``is_forced``. It always tests the reliable ones:
    # another process responds as A, or did so at an earlier start, or both the token and
    # the URLs have changed.
    has_original = any(status.member_id == member_id for status in statuses)
    found = CopyFindings(
        given,
        recorded,
        listed_urls,
        Responder.ORIGINAL if has_original else Responder.NONE,
        is_forced=may_trust_urls,
    )
    return decide_copy(found).is_copy
