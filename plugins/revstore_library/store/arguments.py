"""Validates numbers, timeouts and key selections. Bad values raise UsageError."""

from __future__ import annotations

from operator import index
from threading import TIMEOUT_MAX
from typing import SupportsIndex

from revstore.common import native
from revstore.common.prefixes import prefix_end
from revstore.errors import UsageError
from revstore_library.store.values import Key, to_bytes, to_key

INT64_MAX = (1 << 63) - 1

Span = tuple[bytes, bytes]
"""The ``key`` and ``range_end`` fields of an etcd request."""

ALL: Span = (b"\x00", b"\x00")


def to_number(number: SupportsIndex, name: str, minimum: int = 0) -> int:
    """Convert a revision, limit, lease ID or TTL to an int."""
    try:
        value = index(number)
    except TypeError:
        value = -1
    if not minimum <= value <= INT64_MAX:
        raise UsageError(f"{name} must be an integer >= {minimum}, got {number!r}")
    return value


def deadline_after(timeout_s: float | None, name: str = "timeout_s") -> float | None:
    """Convert a timeout to a deadline on the monotonic clock; None means no limit."""
    if timeout_s is None:
        return None
    try:
        is_valid = timeout_s >= 0
    except TypeError:
        is_valid = False
    if not is_valid:
        raise UsageError(f"{name} must be a non-negative number, got {timeout_s!r}")
    return None if timeout_s > TIMEOUT_MAX else native.monotonic() + timeout_s


def time_left(deadline: float | None) -> float | None:
    """Return the seconds left until a deadline, or 0 if it has passed."""
    return None if deadline is None else max(0.0, deadline - native.monotonic())


def make_span(
    key: Key | None, prefix: Key | None, start: Key | None, end: Key | None
) -> Span:
    """Return the span that the arguments select; the default is all keys."""
    is_range = start is not None or end is not None
    if (key is not None) + (prefix is not None) + is_range > 1:
        raise UsageError("pass only one of a key, prefix=, or start= and end=")
    if key is not None:
        return to_key(key), b""
    if prefix is not None:
        first = to_bytes(prefix, "prefix")
        return (first, prefix_end(first)) if first else ALL
    if not is_range:
        return ALL
    last = b"\x00" if end is None else to_bytes(end, "end")
    if end is not None and last in (b"", b"\x00"):
        raise UsageError("end sorts before every key; omit it for an open-ended range")
    return to_bytes(start or b"", "start") or b"\x00", last


def prefix_span(prefix: bytes, span: Span) -> Span:
    """Return a namespace's span in its store; an open end stops with the namespace."""
    key, end = span
    if end == b"\x00":
        return prefix + key, prefix_end(prefix)
    return prefix + key, end and prefix + end


def span_after(span: Span, after: Key, reverse: bool) -> Span:
    """Return the part of a span that follows a key, in the order of reading."""
    start, end = span
    if not end:
        raise UsageError("after= pages through a prefix or a range, not a single key")
    last = to_bytes(after, "key")
    if not last:  # No page has been read yet.
        return span
    if not reverse:
        return max(start, last + b"\x00"), end
    if last <= start:
        # An empty span. ``last`` itself may be the zero byte, which means no end.
        return start + b"\x00", start + b"\x00"
    return start, last if end == b"\x00" else min(end, last)


def make_explicit_span(
    key: Key | None, prefix: Key | None, start: Key | None, end: Key | None
) -> Span:
    """Like ``make_span``, for calls that must not select every key by accident."""
    if key is None and prefix is None and start is None and end is None:
        raise UsageError("select a key, a prefix or a range; prefix='' means all keys")
    return make_span(key, prefix, start, end)
