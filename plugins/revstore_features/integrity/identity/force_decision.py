"""Decides whether ``--force-new-cluster`` takes effect, without I/O.

The flag often stays in a configuration after a recovery. etcd would obey it again at the
next restart, and split the rebuilt cluster. So the decision depends on whether the flag
is *new* or *left over* from the last start, and on the peers that respond.
``decide_force`` uses the first row that matches:

    the flag                         the peers                        action
    -------------------------------  -------------------------------  -----------
    any, on a copy of a member       any                              FORCE
    new                              have a leader or a quorum        REFUSE
    new                              otherwise                        FORCE
    left over                        have a quorum, counting us       IGNORE
    left over from before a reboot   otherwise                        IGNORE
    left over                        otherwise                        WAIT, then FORCE

``force_flag`` gathers the findings and acts.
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
        # After a power failure, the other machines may take any time to return.
        return ForceAction.IGNORE
    # The quorum is lost again, and the operator may have restarted this member to force
    # it a second time. But all members may also be restarting, so first give them time.
    return ForceAction.FORCE if found.has_waited else ForceAction.WAIT


def find_peer_state(statuses: Sequence[PeerStatus], member_id: int) -> PeerState:
    """Summarize the responses of the other members."""
    # A member that has lost its log knows no voters, and cannot vote.
    with_log = [status for status in statuses if status.voter_sets]
    running = {status.member_id for status in with_log}
    if any(status.is_leader or status.is_quorum(running) for status in with_log):
        return PeerState.WORKING
    if any(status.is_quorum({*running, member_id}) for status in with_log):
        return PeerState.WAITING
    return PeerState.LOST


def runs_on_copy(
    flags: GivenFlags,
    recorded: RecordedFlags,
    age: FlagAge,
    statuses: Sequence[PeerStatus],
    member_id: int,
) -> bool:
    """Return whether this process runs on a copy of a member's data directory.

    This applies ``decide_copy`` to a process that has not opened its peer port yet. Any
    sign of its member ID in ``statuses`` therefore comes from another process.
    """
    # A peer's connection to our member ID normally leads to the original. But if this
    # member has just crashed, it may be the dead connection to its previous process. A
    # copy always obeys the flag, so with a leftover one, that mistake would split the
    # cluster at an ordinary restart.
    is_connected = any(status.is_connected_to(member_id) for status in statuses)
    if is_connected and age is FlagAge.NEW:
        return True
    listed_urls = frozenset(
        url
        for status in statuses
        for member in status.members
        if member.id == member_id
        for url in member.peer_urls
    )
    # Row 5 of ``decide_copy`` takes a forced member for a copy if its URLs are not the
    # listed ones. But after 'member update', an original can run with outdated URLs in
    # its flags for good. So use that row only if a peer has listed our URLs, and the
    # operator has just added the flag or changed the URLs.
    has_new_flags = age is FlagAge.NEW or flags.has_none_of(recorded.peer_urls)
    may_judge_by_urls = bool(listed_urls) and has_new_flags
    has_original = any(status.member_id == member_id for status in statuses)
    found = CopyFindings(
        flags,
        recorded,
        listed_urls,
        Responder.ORIGINAL if has_original else Responder.NONE,
        is_forced=may_judge_by_urls,
    )
    return bool(decide_copy(found).reason)  # Only the verdict on a copy has a reason.
