"""Reads a value or a transaction from standard input."""

from __future__ import annotations

import sys

from revstore.errors import UsageError
from revstore.interfaces.plugin_tools import detect_encoding

INPUT_BYTES_MAX = 256 << 20
"""No request is larger."""


def read_bytes() -> bytes:
    """Return all input. Raises: UsageError."""
    data = sys.stdin.buffer.read(INPUT_BYTES_MAX + 1)
    if len(data) > INPUT_BYTES_MAX:
        raise UsageError(
            f"standard input is too large: the limit is {INPUT_BYTES_MAX >> 20} MiB"
        )
    return data


def read_text() -> str:
    """Return all input, which may be UTF-8, UTF-16 or UTF-32. Raises: UsageError."""
    data = read_bytes()
    try:
        return data.decode(detect_encoding(data))
    except UnicodeDecodeError as exc:
        raise UsageError(f"standard input is not UTF-8, at byte {exc.start}") from None
