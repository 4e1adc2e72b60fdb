"""Logs slow requests (etcd: warning-apply-duration, warning-unary-request-duration).

Pending requests are checked once per heartbeat, so fast ones are never timed.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.replica.pending import Proposal, ProposalGroup, Proposals
from revstore.replica.reads import Reads
from revstore.replica.settings import MemberSettings
from revstore.state.apply.requests import request_name

LOG = logs.get(__name__)


def log_slow_apply(
    proposal: Proposal | ProposalGroup | None,
    index: int,
    duration_s: float,
    expected_s: float,
) -> None:
    """Log an entry that was slow to apply."""
    LOG.warn(
        "apply request took too long",
        took=format_seconds(duration_s),
        expected_duration=format_seconds(expected_s),
        request="from a peer" if proposal is None else request_name(proposal.tag),
        index=index,
    )


@dataclass
class SlowRequestLogger:
    """Logs requests that have been pending for too long."""

    _settings: MemberSettings
    _proposals: Proposals
    _reads: Reads
    _last_logged_deadline: float = -inf

    def tick(self, now: float) -> None:
        """Log each slow request once."""
        expected_s = self._settings.slow_request_s
        new_request_deadline = now + self._settings.request_timeout_s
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
                "request stats",  # etcd's message for slow requests
                count=len(slow),
                took=format_seconds(new_request_deadline - oldest),
                expected_duration=format_seconds(expected_s),
                oldest=name,
            )
