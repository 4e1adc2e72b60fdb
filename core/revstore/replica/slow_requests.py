"""Warnings about slow requests (etcd: ``warning-apply-duration`` and
``warning-unary-request-duration``).

Pending requests are checked once per heartbeat, so fast requests are not measured.
"""

from __future__ import annotations

from heapq import merge
from math import inf

from revstore.common import logs
from revstore.common.durations import format_seconds
from revstore.replica.proposals import Proposal, Proposals
from revstore.replica.reads import Reads
from revstore.replica.settings import MemberSettings

LOG = logs.get(__name__)

READ = "read"


def log_slow_apply(
    proposal: Proposal | None, index: int, duration_s: float, expected_s: float
) -> None:
    """Log an entry that took long to apply, which also delayed later entries."""
    LOG.warn(
        "apply request took too long",
        took=format_seconds(duration_s),
        expected_duration=format_seconds(expected_s),
        request="of another member" if proposal is None else _request_type(proposal),
        index=index,
    )


class SlowRequestLogger:
    """Logs requests that have been pending for too long."""

    def __init__(
        self, settings: MemberSettings, proposals: Proposals, reads: Reads
    ) -> None:
        self._expected_s = settings.slow_request_s
        self._timeout_s = settings.request_timeout_s
        self._proposals = proposals
        self._reads = reads
        self._logged_deadline = -inf
        """Deadline of the newest logged request."""

    def tick(self, now: float) -> None:
        """Log each slow request once."""
        slow = []
        slow_deadline = now - self._expected_s + self._timeout_s
        writes = (
            (proposal.deadline, _request_type(proposal))
            for proposal in self._proposals.by_deadline()
        )
        reads = ((deadline, READ) for deadline in self._reads.deadlines())
        for deadline, name in merge(writes, reads):
            if deadline >= slow_deadline:
                break
            if deadline > self._logged_deadline:
                slow.append((deadline, name))
        if slow:
            oldest, name = slow[0]
            self._logged_deadline = slow[-1][0]
            LOG.warn(
                "request stats",  # etcd's message for slow requests
                count=len(slow),
                took=format_seconds(now - oldest + self._timeout_s),
                expected_duration=format_seconds(self._expected_s),
                oldest=name,
            )


def _request_type(proposal: Proposal) -> str:
    """Return the message type of a request."""
    return type(proposal.request).__name__
