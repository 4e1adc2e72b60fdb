"""Rate limits for frames that are cheap to send but costly to handle."""

from __future__ import annotations

from dataclasses import dataclass
from math import inf

from revstore_http2.codes import ErrorCode
from revstore_http2.errors import abuse_error
from revstore_http2.limits import Limits

PING_STRIKES_MAX = 2


@dataclass(slots=True, eq=False, repr=False)
class TokenBucket:
    burst: int
    per_s: int
    updated_at: float
    used: float = 0.0

    def consume(self, now: float, reason: str) -> None:
        """Take one token, or fail the connection with ``reason``."""
        used = self.used - (now - self.updated_at) * self.per_s
        self.used = used + 1 if used > 0 else 1
        self.updated_at = now
        if self.used > self.burst:
            raise abuse_error(reason)


class RateLimiter:
    """Per-connection rate limits. Exceeding one raises ``FatalError``."""

    def __init__(self, limits: Limits, now: float) -> None:
        self.now = now
        """When input last arrived. Never decreases."""
        self._limits = limits
        self._resets = TokenBucket(limits.resets_burst, limits.resets_per_s, now)
        self._controls = TokenBucket(limits.controls_burst, limits.controls_per_s, now)
        self._settings = TokenBucket(limits.settings_burst, limits.settings_per_s, now)
        self._errors = TokenBucket(limits.errors_burst, limits.errors_per_s, now)
        self._refunded = 0
        self._unanswered = 0
        """Number of streams that were reset before their response began."""
        self._last_ping = -inf
        self._ping_strikes = 0

    def count_control(self) -> None:
        """Count a PING, PRIORITY, unknown or empty frame."""
        self._controls.consume(self.now, "too many no-op frames")

    def count_settings(self) -> None:
        self._settings.consume(self.now, "too many SETTINGS")

    def count_reset(self, closed_streams: int, *, is_unanswered: bool) -> None:
        """Count RST_STREAM. Each call that got a response earns a token back.

        A rapid reset attack (CVE-2023-44487) does not wait for responses. Ordinary
        clients reset a stream once they have what they need, as often as they like.
        """
        self._unanswered += is_unanswered
        answered = closed_streams - self._unanswered
        if answered > self._refunded:
            self._resets.used -= answered - self._refunded
            self._refunded = answered
        self._resets.consume(self.now, "too many streams were reset")

    def count_stream_error(self, code: ErrorCode) -> None:
        # A well-behaved client can cause these with frames already in flight.
        benign = code in (ErrorCode.REFUSED_STREAM, ErrorCode.STREAM_CLOSED)
        bucket = self._resets if benign else self._errors
        bucket.consume(self.now, "too many stream errors")

    def count_ping(self, idle: bool, follows_data: bool) -> None:
        """Enforce grpc-go's keepalive policy, in which early pings count as strikes."""
        limits = self._limits
        interval_s = limits.ping_idle_interval_s if idle else limits.ping_min_interval_s
        if follows_data:
            self._ping_strikes = 0
        elif self.now - self._last_ping < interval_s:
            self._ping_strikes += 1
        self._last_ping = self.now
        if self._ping_strikes > PING_STRIKES_MAX:
            raise abuse_error("too_many_pings")
