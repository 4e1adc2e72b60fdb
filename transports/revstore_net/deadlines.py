"""Deadlines of calls.

The client enforces its deadline with its own timer, and the server must not do it
earlier. If a call ends with DEADLINE_EXCEEDED or CANCELLED before the client's own
deadline, etcd's Go client retries it, even a put. Two timers never agree exactly. So
the server keeps a call for longer, and then ends it with a status that clients do not
confuse with their own deadline. ``docs/design/statuses.md`` has the rules of each
client.
"""

from __future__ import annotations

from revstore import errors
from revstore.errors import ApiError

GRACE_S = 5.0
"""Time that a server keeps a call after its deadline.

It covers coarse timers, network latency, and pauses of the client's process. Normally
the client resets its call long before.
"""

EXPIRED = errors.TIMEOUT
"""Status for a call that the client has not cancelled after its deadline."""

PASSED = ApiError(errors.Code.DEADLINE_EXCEEDED, "context deadline exceeded")
"""Client-side deadline error, with grpc-go's message; never sent by a server."""


def lifetime_s(timeout_s: float) -> float:
    """Return how long a server keeps a call with this timeout."""
    return timeout_s + GRACE_S
