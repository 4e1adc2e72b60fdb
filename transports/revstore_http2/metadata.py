"""Header field encodings for gRPC metadata, timeouts and status messages.

Reference: "gRPC over HTTP2" (PROTOCOL-HTTP2.md).
"""

from __future__ import annotations

import binascii
import re
from collections.abc import Iterable
from urllib.parse import unquote_to_bytes

from revstore.errors import UsageError
from revstore_http2.events import Pairs
from revstore_http2.hpack import Fields

TIMEOUT_DIGITS_MAX = 8
# Used by unary_kernel.
_UNITS = {b"n": 1e-9, b"u": 1e-6, b"m": 1e-3, b"S": 1.0, b"M": 60.0, b"H": 3600.0}
_UNITS_PER_SECOND = [(unit, 1 / seconds) for unit, seconds in _UNITS.items()]

_NAME = re.compile(rb"[0-9a-z_.\-]+\Z")
_VALUE = re.compile(rb"[\x20-\x7e]*\Z")
_UNSAFE = re.compile(rb"[^\x20-\x24\x26-\x7e]")

RESERVED = frozenset(
    {
        b"content-type",
        b"content-length",
        b"te",
        b"grpc-timeout",
        b"grpc-encoding",
        b"grpc-accept-encoding",
        b"grpc-status",
        b"grpc-message",
        b"grpc-status-details-bin",
    }
)
"""Fields that belong to the protocol and are not exposed as metadata."""


def decode_timeout(value: bytes) -> float:
    """Decode ``grpc-timeout``, returning -1 if it is malformed.

    Kernel: ``unary_kernel.seconds`` (tests/system/kernels/compare_unary.py).
    """
    digits = value[:-1]
    if digits.isdigit() and len(digits) <= TIMEOUT_DIGITS_MAX:
        unit = _UNITS.get(value[-1:])
        if unit is not None:
            return int(digits) * unit
    return -1.0


def encode_timeout(seconds: float) -> bytes:
    """Encode ``grpc-timeout``, rounded up so that it does not expire early."""
    if seconds <= 0:
        return b"0n"
    for unit, per_second in _UNITS_PER_SECOND:
        count = seconds * per_second
        if count < 10**TIMEOUT_DIGITS_MAX - 1:
            whole = int(count)
            return b"%d%s" % (whole + (whole < count), unit)
    return b"99999999H"


def percent_encode(text: str) -> bytes:
    """Encode ``grpc-message``."""
    raw = text.encode("utf-8", "replace")
    return _UNSAFE.sub(lambda match: b"%%%02X" % match[0][0], raw)


def percent_decode(value: bytes) -> str:
    """Decode ``grpc-message``, tolerating errors."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


def encode_pairs(pairs: Iterable[tuple[str, str | bytes]]) -> Fields:
    """Encode metadata as header fields, raising ``UsageError`` if it is invalid."""
    fields = []
    for name, value in pairs:
        key = name.lower().encode("utf-8")
        if not _NAME.match(key) or key in RESERVED:
            raise UsageError(f"{name!r} is not a valid metadata name")
        if key.endswith(b"-bin"):
            raw = value.encode() if isinstance(value, str) else value
            fields.append((key, encode_binary(raw)))
            continue
        if isinstance(value, bytes) or not _VALUE.match(value.encode()):
            raise UsageError(f"{name!r} must be printable ASCII or have a -bin suffix")
        fields.append((key, value.encode()))
    return fields


def encode_binary(value: bytes) -> bytes:
    """Encode the value of a ``-bin`` field, without padding."""
    return binascii.b2a_base64(value, newline=False).rstrip(b"=")


def decode_binary(value: bytes) -> bytes:
    """Decode a ``-bin`` value, raising ``ValueError`` if it is not base64."""
    unpadded = value.rstrip(b"=")
    return binascii.a2b_base64(unpadded + b"=" * (-len(unpadded) % 4), strict_mode=True)


def decode_pairs(fields: Iterable[tuple[bytes, bytes]]) -> Pairs:
    """Extract metadata from header fields, raising ``ValueError`` on bad base64."""
    pairs: list[tuple[str, str | bytes]] = []
    for name, value in fields:
        if name in RESERVED or name.startswith(b":"):
            continue
        key = name.decode("latin-1")
        if not name.endswith(b"-bin"):
            pairs.append((key, value.decode("latin-1")))
            continue
        for part in value.split(b","):
            try:
                pairs.append((key, decode_binary(part.strip())))
            except ValueError:
                raise ValueError(f"the value of {key} is not base64") from None
    return tuple(pairs)
