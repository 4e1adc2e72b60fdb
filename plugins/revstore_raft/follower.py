"""The follower's side of replication (paper, section 5.3).

``Raft.send`` holds back append responses until the entries are durable.
"""

from __future__ import annotations

from revstore.interfaces.consensus import Message, MessageType, Role, Snapshot
from revstore_raft import changes, divergence, reads
from revstore_raft.state import Raft


def handle_append(raft: Raft, message: Message) -> None:
    """Append the leader's entries, or reject them with a hint about where to retry."""
    divergence.check_append(raft, message)
    log = raft.log
    # A stale append must not replace committed entries. The logs match up to the commit
    # index, so the leader can continue from there.
    if message.index < log.committed:
        raft.send(MessageType.APP_RESP, message.sender, index=log.committed)
        return
    is_commit_notice = not message.entries and message.commit > log.committed
    last_index = log.maybe_append(
        message.log_term, message.index, message.entries, message.commit
    )
    if last_index is None:
        _reject_append(raft, message)
        return
    position = (raft.term, last_index)
    is_repeat = is_commit_notice and raft.acknowledged == position
    if is_repeat and raft.config.skip_repeats:
        # A second response would tell the leader nothing. But the first may have been
        # lost, so never skip two in a row.
        raft.acknowledged = None
        return
    raft.acknowledged = position
    # Our log may be longer, but the rest has not been compared with the leader's.
    raft.send(MessageType.APP_RESP, message.sender, index=last_index)


def _reject_append(raft: Raft, message: Message) -> None:
    """Report that we lack the preceding entry, and where the logs may still match."""
    # Our entries from a later term than that entry cannot match. Without the hint, each
    # would cost the leader a round trip (paper, end of section 5.3).
    search_from = min(message.index, raft.log.last_index)
    hint_index, hint_term = raft.log.conflict_by_term(search_from, message.log_term)
    raft.send(
        MessageType.APP_RESP,
        message.sender,
        index=message.index,
        log_term=hint_term,
        reject=True,
        reject_hint=hint_index,
    )


def handle_heartbeat(raft: Raft, message: Message) -> None:
    """Advance the commit index and respond.

    The response does not depend on persistent state, so it need not wait for the disk.

    Raises:
        OutdatedError: the log has lost entries.
    """
    divergence.check_heartbeat(raft, message)
    # We have acknowledged the entries up to this index, so they match the leader's.
    raft.log.commit_to(message.commit)
    # With ``lease_reads``, the leader extends its lease when it gets the response.
    reads.promise_not_to_vote(raft)
    raft.send(MessageType.HEARTBEAT_RESP, message.sender, context=message.context)


def handle_snapshot(raft: Raft, message: Message) -> None:
    """Install a snapshot from the leader if it is ahead of the commit index."""
    snapshot = message.snapshot or Snapshot()
    restored = _maybe_restore(raft, snapshot)
    index = raft.log.last_index if restored else raft.log.committed
    raft.send(MessageType.APP_RESP, message.sender, index=index)


def _maybe_restore(raft: Raft, snapshot: Snapshot) -> bool:
    meta = snapshot.meta
    if meta.index <= raft.log.committed or raft.role is not Role.FOLLOWER:
        return False
    conf = meta.conf_state
    # Ignore a snapshot whose membership does not include this member.
    if raft.id not in (*conf.voters, *conf.learners, *conf.voters_outgoing):
        return False
    # The log contains the snapshot's last entry, and therefore all entries before it
    # (log matching). Keep the log, because it may also contain later entries.
    if raft.log.matches(meta.term, meta.index):
        raft.log.commit_to(meta.index)
        return False
    raft.log.restore(snapshot)
    changes.restore(raft, conf)
    return True
