"""Leadership transfer (thesis, section 3.10).

The leader drops proposals until the target has caught up, then asks it to campaign.
The target skips the pre-vote, and voters may vote for it even if they have an active
leader.
"""

from __future__ import annotations

from revstore.interfaces.consensus import Message, MessageType
from revstore_raft import replication
from revstore_raft.state import NONE, Raft


def handle_transfer(raft: Raft, message: Message) -> None:
    """Transfer leadership to ``message.sender``."""
    target = message.sender
    progress = raft.tracker.get(target)
    if progress is None or progress.learner:
        return
    # A repeated request must not extend the time for which proposals are dropped.
    if target == raft.transfer_target:
        return
    # A transfer to the leader itself cancels the one in progress.
    if target == raft.id:
        raft.transfer_target = NONE
        return
    # The transfer is aborted when this timer expires, so give it a whole timeout.
    raft.election_elapsed = 0
    raft.transfer_target = target
    # Voters would reject a target whose log is behind theirs. If it has to catch up,
    # ``responses.handle_append_response`` continues the transfer.
    if progress.match == raft.log.last_index:
        send_timeout_now(raft, target)
    else:
        replication.maybe_send_append(raft, target, progress, send_if_empty=True)


def send_timeout_now(raft: Raft, target: int) -> None:
    """Ask the target to campaign immediately."""
    # Voters may elect the target despite their promise, even after the transfer is
    # aborted, so the lease is unsafe for the rest of the term.
    raft.lease_invalidated = True
    raft.send(MessageType.TIMEOUT_NOW, target)
