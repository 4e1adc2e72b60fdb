"""Raft core settings, plugin options and limits."""

from __future__ import annotations

from typing import Final

import msgspec

from revstore.errors import ConfigError

NO_LIMIT: Final = (1 << 64) - 1
"""Larger than any size or index; as a commit index it means "all entries"."""
READS_MAX: Final = 4096
"""Limit on this member's pending reads; the oldest is dropped on overflow."""
REMOTE_READS_MAX: Final = 4096
"""Limit on reads queued at the leader; extra requests are ignored and retried later."""
RECENT_ENTRIES_MAX: Final = 65_536
"""Limit on durable entries that stay cached until they are applied."""


class RaftConfig(msgspec.Struct, frozen=True, kw_only=True):
    """Raft core settings. See ``RaftOptions`` for the server defaults."""

    id: int
    election_ticks: int
    """Minimum election timeout; the actual one is randomized up to twice this value."""
    heartbeat_ticks: int
    message_bytes_max: int = NO_LIMIT
    committed_bytes_max: int = NO_LIMIT
    uncommitted_bytes_max: int = NO_LIMIT
    inflight_messages_max: int = 1 << 30
    inflight_bytes_max: int = NO_LIMIT
    pre_vote: bool = False
    check_quorum: bool = False
    lease_reads: bool = False
    forward_proposals: bool = True
    validate_changes: bool = True
    """Reject a membership change that is not valid for the current membership."""
    step_down_on_removal: bool = False
    respond_to_stale_candidates: bool = False
    """Reject candidates with an older term, as in the paper (section 5.1). etcd's
    library ignores them, so without pre-vote a candidate that gets no other messages
    from this member may never learn the current term.
    """
    detect_divergence: bool = False
    """Stop if the leader's log contradicts ours; see ``divergence.py``."""
    skip_repeats: bool = False
    """Omit empty appends and responses that only matter after a message was lost, as
    long as a later one repairs the loss. etcd's library sends them all.
    """

    log_id: int = 0
    """See ``ConsensusStart``."""

    def __post_init__(self) -> None:
        if self.id == 0:
            raise ConfigError("member ID 0 is reserved; choose a different ID")
        if self.heartbeat_ticks < 1:
            raise ConfigError("heartbeat_ticks must be at least 1")
        if self.election_ticks <= self.heartbeat_ticks:
            raise ConfigError(
                f"election_ticks ({self.election_ticks}) must be larger than "
                f"heartbeat_ticks ({self.heartbeat_ticks})"
            )
        if self.inflight_messages_max < 1:
            raise ConfigError("inflight_messages_max must be at least 1")
        if self.inflight_bytes_max < self.message_bytes_max:
            raise ConfigError(
                f"inflight_bytes_max ({self.inflight_bytes_max}) must be at least "
                f"message_bytes_max ({self.message_bytes_max})"
            )
        if self.committed_bytes_max < 1:
            raise ConfigError("committed_bytes_max must be at least 1")
        if self.lease_reads and not self.check_quorum:
            raise ConfigError("lease_reads requires check_quorum")


class RaftOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Plugin options, with defaults suitable for a server."""

    pre_vote: bool = True
    """Ask for votes before raising the term, which avoids needless elections."""
    check_quorum: bool = True
    """A leader steps down if no quorum responds within an election timeout."""
    lease_reads: bool = False
    """Serve reads without contacting a quorum. Requires bounded clock drift."""
    step_down_on_removal: bool = True
    """A leader steps down when it is removed or demoted to a learner."""
    message_bytes_max: int = 1 << 20
    """Size limit for the entries in one append message, as in etcd."""
    inflight_messages_max: int = 512
    """Limit on unacknowledged append messages per follower, as in etcd."""
    inflight_bytes_max: int = 64 << 20
    """Limit on the total payload of those messages."""
    uncommitted_bytes_max: int = 256 << 20
    """Limit on uncommitted payload; further proposals are dropped (C-07)."""
    committed_bytes_max: int = 16 << 20
    """Size limit for the entries being applied (C-09)."""
