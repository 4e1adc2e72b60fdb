"""Call deadlines.

The client enforces its deadline with its own timer, and that timer must fire first.
If a call fails with DEADLINE_EXCEEDED or CANCELLED before the client's deadline, etcd's
Go client retries it, even if it is a put. Since two timers never agree exactly, the
server waits out a grace period and then uses a status that clients cannot mistake for
their own deadline. See ``docs/design/statuses.md`` for each client's behavior.
"""

from __future__ import annotations

from revstore import errors
from revstore.errors import ApiError

GRACE_S = 5.0
"""Allows for coarse timers, network latency and pauses in the client process."""

EXPIRED = errors.TIMEOUT
"""The status for a call that is still open at the end of the grace period."""

PASSED = ApiError(errors.Code.DEADLINE_EXCEEDED, "context deadline exceeded")
"""Client-side deadline error, with grpc-go's message; never sent by a server."""


def lifetime_s(timeout_s: float) -> float:
    """Return how long a server keeps a call with this timeout open."""
    return timeout_s + GRACE_S
