"""Integers, sizes, booleans and times as people type them.

Flags, variables, files and plugin options all use these parsers. Invalid and ambiguous
input raises ValueError.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress

from revstore.common.durations import (
    NANOSECONDS,
    exact_number,
    format_seconds,
    parse_duration,
    parse_seconds,
)

_TRUE = ("1", "t", "true", "y", "yes", "on")
_FALSE = ("0", "f", "false", "n", "no", "off")
_INTEGER_LIMIT = 2**63
_DECIMAL_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
_DECIMAL = r"[+-]?(?:\d[\d_]*+\.?\d*+|\.\d++)"
_SIZE = rf"(?i)({_DECIMAL})\s*(?:([kmgtp])(i?))?(b|bytes?)?"


def parse_boolean(text: str) -> bool:
    """Parse Go's and YAML's spellings of true and false, in any letter case."""
    word = text.strip().lower()
    if word not in _TRUE + _FALSE:
        raise ValueError(f"{text!r} is neither true nor false")
    return word in _TRUE


def parse_integer(text: str) -> int:
    """Parse a 64-bit integer in Go's syntax, or a whole number such as ``1e6``."""
    text = text.strip()
    # Go treats a leading zero as octal.
    base = 8 if re.fullmatch(r"[+-]?0[0-7_]+", text) else 0
    with suppress(ValueError):
        number = int(text, base)
        if abs(number) < _INTEGER_LIMIT:
            return number
    if re.fullmatch(r"[+-]?[1-9]\d{0,2}([,. '\u00a0\u202f]\d{3})+", text):
        # 1.000 is a thousand in much of the world.
        raise ValueError(f"{text!r} is not an integer; write it without separators")
    if not re.fullmatch(rf"{_DECIMAL}([eE][+-]?\d{{1,3}})?", text):
        raise ValueError(f"{text!r} is not an integer")
    value = exact_number(text.replace("_", ""))
    if value.denominator != 1:
        raise ValueError(f"{text!r} is not an integer")
    return _check_int64(int(value))


def format_decimal_size(count: int) -> str:
    """Format a size as etcd does, such as 2.1 GB or 20 kB."""
    if count < 10:
        return f"{count} B"
    power = (len(str(count)) - 1) // 3
    value = int(count / 1000**power * 10 + 0.5) / 10
    return f"{value:.{1 if value < 10 else 0}f} {_DECIMAL_UNITS[power]}"


def parse_size(text: str) -> int:
    """Parse a number of bytes: ``512MB`` is decimal, ``8GiB`` and ``8Gi`` are binary."""
    match = re.fullmatch(_SIZE, text.strip())
    if match is None or not (match[2] or match[4]):
        try:
            return parse_integer(text)
        except ValueError as exc:
            raise ValueError(f"{exc}; a size is bytes, or like 512MB or 8GiB") from None
    number, prefix, binary, suffix = match.groups("")
    if not binary and not suffix:
        # Kubernetes reads 8G as decimal, and systemd as binary.
        unit = f"{number}{prefix.upper()}"
        raise ValueError(
            f"{text!r} is ambiguous; write {unit}iB (powers of 1024) or {unit}B "
            "(powers of 1000)"
        )
    power = "kmgtp".index(prefix.lower()) + 1 if prefix else 0
    size = exact_number(number.replace("_", "")) * (1024 if binary else 1000) ** power
    if 0 < abs(size) < 1:
        raise ValueError(f"{text!r} is less than a byte")
    return _check_int64(int(size))


def parse_milliseconds(text: str) -> int:
    """Parse a number of milliseconds, or a duration with a unit."""
    return _count_units(text, NANOSECONDS // 1000)


def parse_whole_seconds(text: str) -> int:
    """Parse a number of seconds, or a duration with a unit."""
    return _count_units(text, NANOSECONDS)


def parse_years(text: str) -> int:
    """Parse a number of years, or a duration with a unit."""
    return _count_units(text, parse_duration("1y"))


def parse_by_name(name: str, text: str) -> float:
    """Parse a number whose name gives its unit: ``map_bytes``, ``timeout_s``."""
    parsers: dict[str, Callable[[str], float]] = {
        "bytes": parse_size,
        "ms": parse_milliseconds,
        "s": parse_seconds,
        "seconds": parse_seconds,
    }
    units = [word for word in name.split("_") if word in parsers]
    value = parsers[units[0]](text) if units else parse_integer(text)
    return int(value) if value == int(value) else value


def _count_units(text: str, unit_ns: int) -> int:
    if not re.search(r"[^\W\d_]\s*$", text) or re.match(r"\s*[+-]?0[xX]", text):
        return parse_integer(text)
    count, remainder = divmod(parse_duration(text), unit_ns)
    if remainder:
        unit = format_seconds(unit_ns / NANOSECONDS)
        raise ValueError(f"{text!r} is not a multiple of {unit}")
    return count


def _check_int64(value: int) -> int:
    if not -_INTEGER_LIMIT <= value < _INTEGER_LIMIT:
        raise ValueError(f"{value} does not fit in 64 bits")
    return value
