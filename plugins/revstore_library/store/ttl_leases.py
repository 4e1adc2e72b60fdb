"""The leases behind ``put(..., ttl_s=)``; see docs/design/library.md.

Stored data depends on the ID ranges and on ``TICKS_PER_S``.
"""

from __future__ import annotations

import math
import time

from revstore.errors import UsageError

TICKS_PER_S = 16
DEADLINE_IDS = range(0x7D3A_5C40 << 32, 0x7D3A_5C60 << 32)
"""In an embedded store, the lease ``DEADLINE_IDS[tick]`` ends at this Unix time."""
CLAIM_IDS = range(DEADLINE_IDS.stop, DEADLINE_IDS.stop + (1 << 32))
"""For locks and jobs. They end once no process has the embedded store open."""
RESERVED_IDS = range(DEADLINE_IDS.start, CLAIM_IDS.stop)
"""An embedded store never assigns these."""
SERVER_IDS = range(0x7D3B << 48, 0x7D3C << 48)
"""Clients' deadlines are among these. To the server they are ordinary leases, and it
assigns 1 in 32,768 IDs from this range too."""
MARKED_IDS = range(0x7D3B_5C << 40, 0x7D3B_5D << 40)
"""A client draws from this part, which is small enough for any other to recognize."""

TTL_MAX_S = 100 * 365 * 86400
ROUNDING = 0.001
"""A key may outlive its TTL by this fraction, or by one tick."""


def unix_time() -> float:
    """Return the system's time; test tools fake ``time.time`` for only some threads."""
    return time.clock_gettime(time.CLOCK_REALTIME)


def check_ttl(ttl_s: object) -> None:
    """Raise UsageError unless the argument is a valid TTL."""
    is_valid = isinstance(ttl_s, int | float) and 0 < ttl_s <= TTL_MAX_S
    if not is_valid or isinstance(ttl_s, bool):
        raise UsageError(
            f"ttl_s must be a positive number of seconds up to 100 years, got {ttl_s!r};"
            " pass None for a key that never expires"
        )


def deadline_tick(now: float, ttl_s: float) -> int:
    """Round a deadline up, so that at most about 2,000 are pending for one TTL."""
    # With powers of two, similar TTLs also share their deadlines.
    step = 1 << int(ttl_s * ROUNDING * TICKS_PER_S / 2).bit_length()
    return math.ceil((now + ttl_s) * TICKS_PER_S / step) * step


def is_ttl_lease(lease_id: int) -> bool:
    return lease_id in DEADLINE_IDS or lease_id in SERVER_IDS
