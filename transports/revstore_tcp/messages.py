"""Record payload encoding: HELLO, OPEN, END and others.

Invariants:

1. No I/O. The ``read_`` functions take untrusted bytes and raise ProtocolError if they
   are invalid. Text is decoded with surrogate escapes, so that services see exactly
   what was sent.
2. Bytes after the known fields of HELLO, WELCOME and GOAWAY are ignored, so that later
   versions can add fields.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from enum import IntEnum

import msgspec

from revstore.errors import ApiError
from revstore_tcp.framing import ProtocolError
from revstore_tcp.limits import HEAD_BYTES_MAX

_HELLO = struct.Struct(">BBHQQQ")
_WELCOME = struct.Struct(">QQII")
_OPEN = struct.Struct(">IHH")
_PAIR = struct.Struct(">HH")
_END = struct.Struct(">IH")
_NUMBER = struct.Struct(">I")

OPEN_HEAD_BYTES = _OPEN.size
REPLY_OK = _END.pack(0, 0)
"""Payload of END with status OK, before the response of a unary call."""

_unpack_open = _OPEN.unpack_from
_TEXT_MAX = 60_000


class Role(IntEnum):
    """Role of the side that opens the connection."""

    CLIENT = 0
    MEMBER = 1


class GoAway(IntEnum):
    """Reason for closing a connection."""

    DRAIN = 0
    """In-flight calls can finish; new ones must use another connection."""
    PROTOCOL = 1
    CLUSTER = 2
    MEMBER = 3
    REFUSED = 4
    CERTIFICATE = 5
    PINGS = 6
    TIMEOUT = 7


class Hello(msgspec.Struct, frozen=True):
    """The client's side of the handshake: its identity and purpose."""

    role: Role
    lane: int = 0
    cluster_id: int = 0
    sender: int = 0
    to: int = 0


class Welcome(msgspec.Struct, frozen=True):
    """The server's side of the handshake: its identity and limits."""

    cluster_id: int = 0
    member_id: int = 0
    message_bytes_max: int = 0
    streams_max: int = 0


class OpenHead(msgspec.Struct, frozen=True):
    """A call header; its message starts at ``message_at`` in the payload."""

    timeout_ms: int
    path: bytes
    metadata: bytes
    message_at: int


def write_hello(hello: Hello) -> bytes:
    """Encode HELLO."""
    return _HELLO.pack(
        hello.role, hello.lane, 0, hello.cluster_id, hello.sender, hello.to
    )


def read_hello(payload: bytes) -> Hello:
    """Decode HELLO. Raises: ProtocolError."""
    _need(payload, _HELLO.size, "HELLO")
    role, lane, _, cluster, sender, to = _HELLO.unpack_from(payload)
    if role not in (Role.CLIENT, Role.MEMBER):
        raise ProtocolError(f"HELLO names the unknown role {role}")
    return Hello(Role(role), lane, cluster, sender, to)


def write_welcome(welcome: Welcome) -> bytes:
    """Encode WELCOME."""
    return _WELCOME.pack(
        welcome.cluster_id,
        welcome.member_id,
        min(welcome.message_bytes_max, 0xFFFF_FFFF),
        welcome.streams_max,
    )


def read_welcome(payload: bytes) -> Welcome:
    """Decode WELCOME. Raises: ProtocolError."""
    _need(payload, _WELCOME.size, "WELCOME")
    return Welcome(*_WELCOME.unpack_from(payload))


def write_metadata(metadata: Mapping[str, str]) -> bytes:
    """Encode metadata for an OPEN record."""
    parts: list[bytes] = []
    for key, value in metadata.items():
        name = key.lower().encode("utf-8", "surrogateescape")
        text = value.encode("utf-8", "surrogateescape")
        parts += (_PAIR.pack(len(name), len(text)), name, text)
    return b"".join(parts)


def read_metadata(encoded: bytes) -> dict[str, str]:
    """Decode metadata, lowercasing names; the first duplicate wins.

    Names that start with a colon are reserved for the transport and skipped.

    Raises:
        ProtocolError: the lengths are inconsistent.
    """
    pairs: dict[str, str] = {}
    at, end = 0, len(encoded)
    while at < end:
        if end - at < _PAIR.size:
            raise ProtocolError("the metadata of a call is truncated")
        name_length, value_length = _PAIR.unpack_from(encoded, at)
        at += _PAIR.size
        middle = at + name_length
        stop = middle + value_length
        if stop > end:
            raise ProtocolError("the metadata of a call is truncated")
        name = encoded[at:middle].decode("utf-8", "surrogateescape").lower()
        if not name.startswith(":"):
            value = encoded[middle:stop].decode("utf-8", "surrogateescape")
            pairs.setdefault(name, value)
        at = stop
    return pairs


def write_open(path: bytes, metadata: bytes, timeout_ms: int, message: bytes) -> bytes:
    """Encode OPEN."""
    head = _OPEN.pack(timeout_ms, len(path), len(metadata))
    return head + path + metadata + message


def read_open(payload: bytes) -> OpenHead:
    """Decode the OPEN header, which must fit in the first record.

    Raises:
        ProtocolError: it is incomplete or too long.
    """
    if len(payload) < OPEN_HEAD_BYTES:
        raise ProtocolError("OPEN is too short")
    timeout_ms, path_length, metadata_length = _unpack_open(payload)
    middle = OPEN_HEAD_BYTES + path_length
    end = middle + metadata_length
    if path_length + metadata_length > HEAD_BYTES_MAX:
        raise ProtocolError("path and metadata of a call are over the limit")
    if end > len(payload):
        raise ProtocolError("OPEN is truncated")
    path = payload[OPEN_HEAD_BYTES:middle]
    return OpenHead(timeout_ms, path, payload[middle:end], end)


def write_end(error: ApiError | None) -> bytes:
    """Encode END without a response."""
    if error is None:
        return REPLY_OK
    text = error.message.encode("utf-8", "surrogateescape")[:_TEXT_MAX]
    return _END.pack(error.code, len(text)) + text


def read_end(payload: bytes) -> bytes | ApiError:
    """Decode END: the call's response or error.

    Raises:
        ProtocolError: the payload is incomplete.
    """
    _need(payload, _END.size, "END")
    code, length = _END.unpack_from(payload)
    end = _END.size + length
    _need(payload, end, "END")
    if code == 0:
        return payload[end:]
    return ApiError(code, payload[_END.size : end].decode("utf-8", "surrogateescape"))


def write_number(number: int) -> bytes:
    """Encode CREDIT."""
    return _NUMBER.pack(number)


def read_number(payload: bytes) -> int:
    """Decode CREDIT. Raises: ProtocolError."""
    _need(payload, _NUMBER.size, "CREDIT")
    number: int = _NUMBER.unpack_from(payload)[0]
    return number


def write_goaway(code: int, text: str) -> bytes:
    """Encode GOAWAY."""
    body = text.encode("utf-8", "surrogateescape")[:_TEXT_MAX]
    return _END.pack(code, len(body)) + body


def read_goaway(payload: bytes) -> tuple[int, str]:
    """Decode GOAWAY as code and reason. Raises: ProtocolError."""
    _need(payload, _END.size, "GOAWAY")
    code, length = _END.unpack_from(payload)
    end = _END.size + length
    _need(payload, end, "GOAWAY")
    return code, payload[_END.size : end].decode("utf-8", "replace")


def _need(payload: bytes, size: int, what: str) -> None:
    if len(payload) < size:
        raise ProtocolError(f"{what} is too short")
