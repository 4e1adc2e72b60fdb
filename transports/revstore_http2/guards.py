"""Rate limits for frames that are cheap to send.

The time is passed in and never decreases.
"""

from __future__ import annotations

from revstore_http2.codes import ErrorCode
from revstore_http2.faults import ConnectionFault
from revstore_http2.limits import Limits

PING_STRIKES_MAX = 2
"""Number of early pings that are tolerated; one more closes the connection."""


class TokenBucket:
    """Token bucket."""

    __slots__ = ("_burst", "_left", "_per_s", "_since")

    def __init__(self, burst: int, per_s: int, now: float) -> None:
        self._burst = burst
        self._per_s = per_s
        self._left = float(burst)
        self._since = now

    def take(self, now: float) -> bool:
        """Take a token; return False if there is none."""
        left = self._left
        if left < self._burst:
            left += (now - self._since) * self._per_s
            if left > self._burst:
                left = float(self._burst)
        self._since = now
        if left < 1:
            self._left = left
            return False
        self._left = left - 1
        return True

    def give(self, count: int) -> None:
        """Return tokens, up to the burst size."""
        self._left = min(self._left + count, float(self._burst))


class Rates:
    """Rate limits of one connection.

    Each method counts one frame or error at ``now``, and raises ConnectionFault if the
    rate is too high.
    """

    __slots__ = (
        "_controls",
        "_faults",
        "_finished_before",
        "_resets",
        "_resets_seen",
        "_settings",
        "now",
    )

    def __init__(self, limits: Limits, now: float) -> None:
        self.now = now
        """Time of the last input."""
        self._resets = TokenBucket(limits.resets_burst, limits.resets_per_s, now)
        self._controls = TokenBucket(limits.controls_burst, limits.controls_per_s, now)
        self._settings = TokenBucket(limits.settings_burst, limits.settings_per_s, now)
        self._faults = TokenBucket(limits.faults_burst, limits.faults_per_s, now)
        self._finished_before = 0
        self._resets_seen = 0

    def count_control(self) -> None:
        """Count a PING, PRIORITY, unknown or empty frame."""
        self._take(self._controls, "too many no-op frames")

    def count_settings(self) -> None:
        """Count a SETTINGS frame."""
        self._take(self._settings, "too many SETTINGS")

    def count_reset(self, ended: int) -> None:
        """Count a RST_STREAM frame; each of the ``ended`` streams allows one."""
        self._resets_seen += 1
        finished = ended - self._resets_seen
        if finished > self._finished_before:
            self._resets.give(finished - self._finished_before)
            self._finished_before = finished
        self._take(self._resets, "too many streams were reset")

    def count_fault(self, code: ErrorCode) -> None:
        """Count a stream error."""
        # A well-behaved client can cause these with frames already in flight.
        honest = code in (ErrorCode.REFUSED_STREAM, ErrorCode.STREAM_CLOSED)
        self._take(self._resets if honest else self._faults, "too many stream errors")

    def _take(self, bucket: TokenBucket, reason: str) -> None:
        if not bucket.take(self.now):
            raise ConnectionFault(ErrorCode.ENHANCE_YOUR_CALM, reason, hostile=True)


class PingPolicy:
    """Limits the rate of pings, as grpc-go does.

    A ping that arrives too soon after the last one is a strike. Headers or data sent by
    the server in between reset the strikes.
    """

    __slots__ = ("_idle_interval_s", "_interval_s", "_last", "_strikes")

    def __init__(self, limits: Limits) -> None:
        self._interval_s = limits.ping_min_interval_s
        self._idle_interval_s = (
            limits.ping_min_interval_s
            if limits.ping_permit_idle
            else limits.ping_idle_interval_s
        )
        self._last = float("-inf")
        self._strikes = 0

    def allows(self, now: float, idle: bool, answered: bool) -> bool:
        """Return False if a ping is one too many.

        ``idle``: there are no open calls. ``answered``: the server has sent headers or
        data since the last ping.
        """
        last, self._last = self._last, now
        if answered:
            self._strikes = 0
        elif now - last < (self._idle_interval_s if idle else self._interval_s):
            self._strikes += 1
        return self._strikes <= PING_STRIKES_MAX
