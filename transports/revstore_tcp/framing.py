"""Sans-I/O framing. See docs/design/tcp-framing.md for the layout.

Invariants:

1. The result does not depend on how the input is split.
2. A frame's length and CRC-32C are verified before its contents are used, and its
   records must fill it exactly.
3. Invalid input raises ProtocolError. The connection must then be closed, since there
   is no way to find the start of the next frame.
4. At most one frame is buffered, plus whatever the caller feeds to ``Assembler``.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum, IntFlag

from google_crc32c import value as crc32c

from revstore_net.errors import ProtocolError, size_error
from revstore_tcp.limits import FRAME_BODY_MAX, FRAME_BODY_TARGET, RECORD_PAYLOAD_MAX

MAGIC = b"RVS\x01"
"""The first bytes a client sends. The last byte is the protocol version."""

FRAME = struct.Struct(">II")
"""Body length and CRC-32C."""

RECORD = struct.Struct(">IBBI")
"""Payload length, type, flags and stream id."""

TOTAL = struct.Struct(">I")
"""A split payload's total length, prefixed to its first part."""


class RecordType(IntEnum):
    HELLO = 1
    WELCOME = 2
    OPEN = 3
    MESSAGE = 4
    END = 5
    CANCEL = 6
    CREDIT = 7
    PING = 8
    PONG = 9
    GOAWAY = 10
    FINISH = 11
    QUESTION = 12
    ANSWER = 13


class Flag(IntFlag):
    """Record flags. Unknown flags are ignored."""

    MORE = 1
    """The payload continues in the next record of this stream."""
    BODY = 2
    """OPEN contains a message."""


Record = tuple[int, int, int, bytes]
"""Type, flags, stream, payload."""

_HEAD_BYTES = FRAME.size
_RECORD_BYTES = RECORD.size
_MORE = int(Flag.MORE)
_unpack_frame = FRAME.unpack_from
_unpack_record = RECORD.unpack_from
_pack_record = RECORD.pack


def frame(body: bytes) -> bytes:
    """Wrap encoded records in a frame."""
    return FRAME.pack(len(body), crc32c(body)) + body


def record(kind: int, stream: int, payload: bytes = b"", flags: int = 0) -> bytes:
    """Encode a single record. Use ``split`` if the payload might not fit."""
    return _pack_record(len(payload), kind, flags, stream) + payload


def split(kind: int, stream: int, payload: bytes, flags: int = 0) -> Iterator[bytes]:
    """Encode a payload of any length as one or more records."""
    total = len(payload)
    if total <= RECORD_PAYLOAD_MAX:
        yield _pack_record(total, kind, flags, stream) + payload
        return
    end = RECORD_PAYLOAD_MAX - TOTAL.size
    part = TOTAL.pack(total) + payload[:end]
    yield _pack_record(len(part), kind, flags | _MORE, stream) + part
    while total - end > RECORD_PAYLOAD_MAX:
        part = payload[end : end + RECORD_PAYLOAD_MAX]
        end += RECORD_PAYLOAD_MAX
        yield _pack_record(len(part), kind, flags | _MORE, stream) + part
    part = payload[end:]
    yield _pack_record(len(part), kind, flags, stream) + part


def parse_records(body: bytes) -> list[Record]:
    """Decode the records in a frame body."""
    records: list[Record] = []
    end = len(body)
    offset = 0
    while offset < end:
        start = offset + _RECORD_BYTES
        if start > end:
            raise ProtocolError("a frame ends inside a record header")
        length, kind, flags, stream = _unpack_record(body, offset)
        offset = start + length
        if offset > end:
            raise ProtocolError("a frame ends inside a record")
        if length > RECORD_PAYLOAD_MAX:
            raise size_error("record", length, RECORD_PAYLOAD_MAX)
        records.append((kind, flags, stream, body[start:offset]))
    return records


class FrameReader:
    """Decodes frames; with ``greeting``, the input must start with ``MAGIC``."""

    __slots__ = ("_buffered", "_expect_greeting", "_needed", "_parts", "failed")

    def __init__(self, greeting: bool = False) -> None:
        self._parts: list[bytes] = []
        self._buffered = 0
        self._expect_greeting = greeting
        self._needed = len(MAGIC) if greeting else _HEAD_BYTES
        self.failed = False

    def feed(self, data: bytes) -> list[bytes]:
        """Consume input and return the bodies of any completed frames."""
        if self.failed:
            raise ProtocolError("the connection has already failed")
        received = self._buffered + len(data)
        if received < self._needed:
            self._parts.append(data)
            self._buffered = received
            return []
        if self._buffered:
            self._parts.append(data)
            data = b"".join(self._parts)
            self._parts.clear()
        try:
            return self._parse(data, received)
        except ProtocolError:
            self.failed = True
            raise

    def _parse(self, data: bytes, end: int) -> list[bytes]:
        offset = 0
        if self._expect_greeting:
            self._expect_greeting = False
            offset = len(MAGIC)
            _check_greeting(data[:offset])
        bodies = []
        needed = _HEAD_BYTES
        while end - offset >= _HEAD_BYTES:
            length, crc = _unpack_frame(data, offset)
            if length > FRAME_BODY_MAX or not length:
                raise ProtocolError(f"invalid frame length {length}")
            start = offset + _HEAD_BYTES
            if end - start < length:
                needed = _HEAD_BYTES + length
                break
            offset = start + length
            body = data[start:offset]
            if crc32c(body) != crc:
                raise ProtocolError("frame checksum mismatch")
            bodies.append(body)
        self._needed = needed
        self._buffered = end - offset
        if offset < end:
            self._parts.append(data[offset:] if offset else data)
        return bodies


def _check_greeting(greeting: bytes) -> None:
    if greeting[:3] != MAGIC[:3]:
        raise ProtocolError(f"the caller does not speak this protocol: {greeting!r}")
    if greeting != MAGIC:
        raise ProtocolError(f"expected version {MAGIC[3]}, got version {greeting[3]}")


class FrameWriter:
    """Collects records and combines them into as few frames as possible."""

    __slots__ = ("_records", "size")

    def __init__(self) -> None:
        self._records: list[bytes] = []
        self.size = 0

    def add(self, encoded: bytes) -> None:
        """Queue a record."""
        self._records.append(encoded)
        self.size += len(encoded)

    def take(self) -> bytes:
        """Drain the queue and return the encoded frames."""
        records = self._records
        if not records:
            return b""
        self._records = []
        size, self.size = self.size, 0
        if size <= FRAME_BODY_TARGET:
            return frame(b"".join(records))
        frames: list[bytes] = []
        first = size = 0
        for count, encoded in enumerate(records, 1):
            size += len(encoded)
            if size >= FRAME_BODY_TARGET:
                frames.append(frame(b"".join(records[first:count])))
                first, size = count, 0
        if first < len(records):
            frames.append(frame(b"".join(records[first:])))
        return b"".join(frames)


@dataclass(slots=True, eq=False, repr=False)
class _PartialPayload:
    kind: int
    total: int
    received: int = 0
    parts: list[bytes] = field(default_factory=list)


class Assembler:
    """Reassembles split payloads.

    To bound memory, check the first part's ``total_length`` before adding it.
    """

    __slots__ = ("_partial", "reserved_bytes")

    def __init__(self) -> None:
        self._partial: dict[int, _PartialPayload] = {}
        self.reserved_bytes = 0
        """Total declared length of all incomplete payloads."""

    def in_progress(self, stream: int) -> bool:
        """Return True if the stream has an incomplete payload."""
        return stream in self._partial

    def add(self, kind: int, flags: int, stream: int, payload: bytes) -> bytes | None:
        """Add a record and return the full payload, or None if more parts follow."""
        partial = self._partial.get(stream)
        if partial is None:
            if not flags & _MORE:
                return payload
            partial = _PartialPayload(kind, total_length(payload))
            self._partial[stream] = partial
            self.reserved_bytes += partial.total
            payload = payload[TOTAL.size :]
        elif partial.kind != kind:
            raise ProtocolError("the parts of a split record have different types")
        if not payload and flags & _MORE:
            raise ProtocolError("a split record has an empty part")
        partial.parts.append(payload)
        partial.received += len(payload)
        if partial.received > partial.total:
            raise ProtocolError("a split record is longer than its declared length")
        if flags & _MORE:
            return None
        if partial.received != partial.total:
            raise ProtocolError("a split record is shorter than its declared length")
        self.drop(stream)
        return b"".join(partial.parts)

    def drop(self, stream: int) -> None:
        """Discard the stream's incomplete payload, if any."""
        partial = self._partial.pop(stream, None)
        if partial is not None:
            self.reserved_bytes -= partial.total


def total_length(payload: bytes) -> int:
    """Return the total length declared in a split payload's first part."""
    if len(payload) < TOTAL.size:
        raise ProtocolError("the first part of a record has no length prefix")
    total: int = TOTAL.unpack_from(payload)[0]
    return total
