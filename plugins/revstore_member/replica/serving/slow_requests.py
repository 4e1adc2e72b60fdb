"""Reports a replica's delays: slow applies, pending requests and late heartbeats.

Pending requests are checked once per heartbeat, so that one that hangs is logged before
it ends. The activity feature logs each slow call when it ends, with its client.
"""

from __future__ import annotations

from math import inf
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.common.native import monotonic
from revstore.proto.raft_internal_pb2 import InternalRaftRequest
from revstore_member.replica.member_state import ConsensusView
from revstore_member.replica.serving.pending import Proposal, ProposalGroup, Proposals
from revstore_member.replica.serving.reads import Reads
from revstore_member.replica.serving.request_text import request_text, show_name
from revstore_member.replica.settings import MemberSettings
from revstore_member.state.apply.cluster import ClusterState
from revstore_member.state.apply.requests import request_name

LOG = logs.get(__name__)

SLOW_READ_INDEX_S = 0.5
"""etcd resends a read index request after this time."""
LATE_HEARTBEATS = 2
"""A heartbeat is late if it follows the previous one after this many intervals."""


class _ApplyLines(msgspec.Struct):
    """The rate limit for slow applies. Like the log, it belongs to the process."""

    budget: logs.LineBudget = msgspec.field(default_factory=logs.LineBudget)
    dropped: int = 0


_APPLY_LINES = _ApplyLines()


def expected_duration(seconds: float) -> dict[str, Any]:
    """Return a threshold as log fields, under revstore's name and under etcd's."""
    return dict.fromkeys(
        ("expected_duration", "expected-duration"), format_seconds(seconds)
    )


def log_slow_apply(
    proposal: Proposal | ProposalGroup | None,
    index: int,
    duration_s: float,
    expected_s: float,
) -> None:
    """Log an entry that was slow to apply, or the first of a group."""
    if not _APPLY_LINES.budget.take(monotonic()):
        _APPLY_LINES.dropped += 1
        return
    LOG.warn(
        "apply request took too long",
        took=format_seconds(duration_s),
        **expected_duration(expected_s),
        prefix="",
        request="from a peer" if proposal is None else request_name(proposal.tag),
        index=index,
        **({} if proposal is None else _describe(proposal)),
    )


def _describe(proposal: Proposal | ProposalGroup) -> dict[str, Any]:
    entries = proposal.data if isinstance(proposal, ProposalGroup) else [proposal.data]
    try:
        request = InternalRaftRequest.FromString(entries[0])
        request.ClearField("header")
        content = request_text(request)
    except DecodeError:  # A deeply nested transaction.
        content = ""
    return {
        "user": show_name(proposal.info.username) if proposal.info else "",
        "request count": len(entries),
        "request size": sum(map(len, entries)),
        "request content": content,
    }


class SlowRequestLogger(msgspec.Struct):
    """Logs requests that have been pending for too long, and counts other delays."""

    _settings: MemberSettings
    _view: ConsensusView
    _cluster: ClusterState
    _proposals: Proposals
    _reads: Reads
    slow_read_indexes: int = 0
    late_heartbeats: int = 0
    """Counted once for each follower, as in etcd."""
    _last_logged_deadline: float = -inf
    _last_counted_deadline: float = -inf
    _last_heartbeat: float = inf
    """Infinite unless this member was the leader at the last tick."""

    def tick(self, now: float) -> None:
        """Report each delay once."""
        new_request_deadline = now + self._settings.request_timeout_s
        self._log_pending(new_request_deadline)
        for deadline in self._reads.deadlines():
            if new_request_deadline - deadline <= SLOW_READ_INDEX_S:
                break
            if deadline > self._last_counted_deadline:
                self._last_counted_deadline = deadline
                self.slow_read_indexes += 1
        self._check_heartbeat(now)
        if _APPLY_LINES.dropped:
            dropped, _APPLY_LINES.dropped = _APPLY_LINES.dropped, 0
            LOG.warn("too many slow applies to log", dropped=dropped)

    def _check_heartbeat(self, now: float) -> None:
        gap_s = now - self._last_heartbeat
        self._last_heartbeat = now if self._view.is_leader else inf
        if (
            self._view.is_leader
            and gap_s > LATE_HEARTBEATS * self._settings.heartbeat_s
        ):
            self.late_heartbeats += max(len(self._cluster.members()) - 1, 0)

    def _log_pending(self, new_request_deadline: float) -> None:
        expected_s = self._settings.slow_request_s
        cutoff = new_request_deadline - expected_s
        late = [
            (at, request_name(tag)) for at, tag in self._proposals.deadlines(cutoff)
        ]
        late += [(at, "read") for at in self._reads.deadlines() if at < cutoff]
        slow = sorted(item for item in late if item[0] > self._last_logged_deadline)
        if slow:
            oldest, name = slow[0]
            self._last_logged_deadline = slow[-1][0]
            LOG.warn(
                "slow requests are still pending",
                count=len(slow),
                took=format_seconds(new_request_deadline - oldest),
                expected_duration=format_seconds(expected_s),
                oldest=name,
            )
