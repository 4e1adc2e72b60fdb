"""Restores a member from its persistent state."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from revstore.errors import InvariantViolation
from revstore.interfaces.consensus import LogReader, Snapshot
from revstore.types import ConfState, HardState
from revstore_raft import changes, reads, roles
from revstore_raft.config import RaftConfig
from revstore_raft.log import RaftLog
from revstore_raft.state import NONE, Raft


def make_raft(
    config: RaftConfig,
    storage: LogReader,
    hard_state: HardState,
    conf_state: ConfState,
    applied: int,
    random: Random,
    snapshot_source: Callable[[], Snapshot | None],
) -> Raft:
    """Create a follower at the last persisted term, with no known leader.

    Raises:
        InvariantViolation: the disk has lost committed or applied entries.
        InvalidChangeError: the membership is invalid.
    """
    log = RaftLog(storage, config.committed_bytes_max)
    first = log.committed + 1
    if applied and applied < first - 1:
        raise InvariantViolation(
            f"entries are missing between applied index {applied} and entry {first}"
        )
    for name, index in (("commit", hard_state.commit), ("applied", applied)):
        if index > log.last_index:
            raise InvariantViolation(
                f"{name} index {index} is beyond the last entry, {log.last_index}: "
                "the log was truncated, corrupted or lost"
            )
    raft = Raft(config.id, config, log, random, snapshot_source)
    changes.restore(raft, conf_state)
    raft.term = hard_state.term
    raft.vote = hard_state.vote
    # A crash between writing a snapshot marker and the hard state leaves the stored
    # term stale. We cannot have voted in the newer term, because votes are durable
    # before they are sent.
    if 0 < raft.term < log.last_term():
        raft.term, raft.vote = log.last_term(), NONE
    # The stored commit index may lag, because it is written without a sync.
    log.commit_to(max(hard_state.commit, applied))
    if applied:
        log.applied_to(applied, 0)
    roles.become_follower(raft, raft.term, NONE)
    # The member may have promised not to vote before the restart, and a leader's
    # lease may still depend on that (``reads.py``).
    if raft.term:
        reads.promise_not_to_vote(raft)
    return raft
