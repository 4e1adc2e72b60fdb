"""Durations in Go's syntax: ``300ms``, ``1.5h``, ``2h45m``.

Values are integer nanoseconds, as in Go. ``format_duration`` matches Go's
``Duration.String``, and ``parse_duration`` is its exact inverse. It also accepts days,
weeks and years of fixed length, spaces, and units in words or capitals: ``7 Days``.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fractions import Fraction

NANOSECONDS = 1_000_000_000
"""Number of nanoseconds per second."""

_UNITS = {
    "ns": 1,
    "us": 1_000,
    "\u00b5s": 1_000,
    "\u03bcs": 1_000,
    "ms": 1_000_000,
    "s": NANOSECONDS,
    "m": 60 * NANOSECONDS,
    "h": 3600 * NANOSECONDS,
}
_UNITS["d"] = 24 * _UNITS["h"]
_UNITS["w"] = 7 * _UNITS["d"]
_UNITS["y"] = 365 * _UNITS["d"]
_WORDS = {
    "ms": ("msec", "millisecond"),
    "s": ("sec", "second"),
    "m": ("min", "minute"),
    "h": ("hr", "hour"),
    "d": ("day",),
    "w": ("week",),
    "y": ("year",),
}
_UNITS |= {
    word + plural: _UNITS[unit]
    for unit, words in _WORDS.items()
    for word in words
    for plural in ("", "s")
}
_PART = r"((?a:\d+(?:\.\d*)?|\.\d+))\s*([^\W\d_]+)\s*"
_LIMIT = 2**63
"""Go stores a duration in a signed 64-bit integer."""


def exact_number(text: str) -> Fraction:
    """Parse a decimal number without rounding. Raises: ValueError."""
    from fractions import Fraction  # An embedded store only formats numbers.

    return Fraction(text)


def parse_duration(text: str) -> int:
    """Parse a duration into nanoseconds. Raises: ValueError."""
    written = text.strip()
    is_valid = re.fullmatch(rf"[-+]?(0|(?:{_PART})+)", written)
    parts = re.findall(_PART, written) if is_valid else []
    units = [unit for _, unit in parts]
    if not is_valid or any(unit.lower() not in _UNITS for unit in units):
        raise ValueError(
            f"{text!r} is not a duration; write a number with a unit (ns, us, ms, s, "
            "m, h, d), for example 100ms, 5s or 1h30m"
        )
    if units == ["M"]:
        raise ValueError(f"{text!r} is ambiguous; write m for minutes, or d for days")
    if re.search(r"(?i)\by\w* m\b|\bm [wd]", " ".join(units)):  # Where months would be.
        raise ValueError(f"{text!r} is ambiguous; write min for minutes, or d for days")
    total = sum(int(exact_number(n) * _UNITS[unit.lower()]) for n, unit in parts)
    nanoseconds = -total if written.startswith("-") else total
    if not -_LIMIT <= nanoseconds < _LIMIT:
        raise ValueError(f"the duration {text!r} is too long")
    return nanoseconds


def format_duration(nanoseconds: int) -> str:
    if nanoseconds == 0:
        return "0s"
    sign = "-" if nanoseconds < 0 else ""
    remaining = abs(nanoseconds)
    for unit in ("ns", "\u00b5s", "ms"):
        size = _UNITS[unit]
        if remaining < size * 1000:
            return f"{sign}{_decimal(remaining, size)}{unit}"
    hours, remaining = divmod(remaining, _UNITS["h"])
    minutes, remaining = divmod(remaining, _UNITS["m"])
    seconds = f"{_decimal(remaining, NANOSECONDS)}s"
    if hours:
        return f"{sign}{hours}h{minutes}m{seconds}"
    if minutes:
        return f"{sign}{minutes}m{seconds}"
    return f"{sign}{seconds}"


def _decimal(amount: int, size: int) -> str:
    integer, remaining = divmod(amount, size)
    if remaining == 0:
        return str(integer)
    digits = len(str(size)) - 1
    return f"{integer}.{remaining:0{digits}d}".rstrip("0")


def parse_seconds(text: str) -> float:
    """Parse a duration into seconds. Raises: ValueError."""
    return parse_duration(text) / NANOSECONDS


def format_seconds(seconds: float) -> str:
    """Format seconds in short form: ``2h``, ``1m30s``, ``100ms``."""
    text = format_duration(round(seconds * NANOSECONDS))
    text = re.sub(r"m0s$", "m", text)
    return re.sub(r"h0m$", "h", text)
