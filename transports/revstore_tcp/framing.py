"""The framing, without I/O: bytes in, records out, and the reverse.

Invariants:

1. No socket, clock or event loop. The result does not depend on how the input is split.
2. A frame is checked (length, CRC-32C) before its content is used. ``FrameReader``
   returns only valid bodies, and ``records_of`` only records that fill their body
   exactly.
3. Invalid input raises ProtocolError once. Then the connection must be closed, because
   the start of the next frame is unknown.
4. Memory use is at most one frame, plus what the caller of ``Assembler`` allows.

docs/design/tcp-framing.md has the layout. All numbers are big-endian.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from enum import IntEnum, IntFlag

from google_crc32c import value as crc32c

from revstore.errors import TransportError
from revstore_tcp.limits import (
    FRAME_BODY_MAX,
    FRAME_BODY_TARGET,
    RECORD_PAYLOAD_MAX,
)

MAGIC = b"RVS\x01"
"""First bytes sent by the client side; the last one is the protocol version."""

FRAME = struct.Struct(">II")
"""Length of the body and its CRC-32C."""

RECORD = struct.Struct(">IBBI")
"""Length of the payload, type, flags, stream."""

TOTAL = struct.Struct(">I")
"""Total length of a payload that is split; at the start of its first part."""


class RecordType(IntEnum):
    """Record types; see the table in the document."""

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
    """Flags of a record; unknown ones are ignored."""

    MORE = 1
    """The payload continues in the next record of this stream."""
    BODY = 2
    """OPEN contains a message."""


class ProtocolError(TransportError):
    """The remote side violated the protocol."""


Record = tuple[int, int, int, bytes]
"""Type, flags, stream, payload."""

_HEAD_BYTES = FRAME.size
_RECORD_BYTES = RECORD.size
_MORE = int(Flag.MORE)
_unpack_frame = FRAME.unpack_from
_unpack_record = RECORD.unpack_from
_pack_record = RECORD.pack


def frame(body: bytes) -> bytes:
    """Encode a frame with a body of records."""
    return FRAME.pack(len(body), crc32c(body)) + body


def record(kind: int, stream: int, payload: bytes = b"", flags: int = 0) -> bytes:
    """Encode one record; a longer payload must be split (see ``cut``)."""
    return _pack_record(len(payload), kind, flags, stream) + payload


def cut(kind: int, stream: int, payload: bytes, flags: int = 0) -> Iterator[bytes]:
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


def records_of(body: bytes) -> list[Record]:
    """Decode the records of a valid body.

    Raises:
        ProtocolError: they do not fill it exactly, or one is too long.
    """
    records: list[Record] = []
    end = len(body)
    at = 0
    while at < end:
        start = at + _RECORD_BYTES
        if start > end:
            raise ProtocolError("a frame ends inside a record's head")
        length, kind, flags, stream = _unpack_record(body, at)
        at = start + length
        if at > end:
            raise ProtocolError("a frame ends inside a record")
        if length > RECORD_PAYLOAD_MAX:
            raise ProtocolError(f"a record of {length} bytes is over the limit")
        records.append((kind, flags, stream, body[start:at]))
    return records


class FrameReader:
    """Decodes frames; with ``greeting``, the input must start with ``MAGIC``."""

    __slots__ = ("_have", "_need", "_parts", "_peer_speaks_first", "failed")

    def __init__(self, greeting: bool = False) -> None:
        self._parts: list[bytes] = []
        self._have = 0
        self._peer_speaks_first = greeting
        self._need = len(MAGIC) if greeting else _HEAD_BYTES
        self.failed = False

    def feed(self, data: bytes) -> list[bytes]:
        """Return the bodies that are complete now.

        Raises:
            ProtocolError: the greeting is missing, a frame is too long, or a checksum
                is wrong. The reader cannot be used afterwards.
        """
        if self.failed:
            raise ProtocolError("the connection has failed before")
        have = self._have + len(data)
        if have < self._need:
            self._parts.append(data)
            self._have = have
            return []
        if self._have:
            self._parts.append(data)
            data = b"".join(self._parts)
            self._parts.clear()
        try:
            return self._bodies(data, have)
        except ProtocolError:
            self.failed = True
            raise

    def _bodies(self, data: bytes, end: int) -> list[bytes]:
        at = 0
        if self._peer_speaks_first:
            self._peer_speaks_first = False
            at = len(MAGIC)
            _check_greeting(data[:at])
        bodies = []
        need = _HEAD_BYTES
        while end - at >= _HEAD_BYTES:
            length, crc = _unpack_frame(data, at)
            if length > FRAME_BODY_MAX or not length:
                raise ProtocolError(f"a frame of {length} bytes is over the limit")
            start = at + _HEAD_BYTES
            if end - start < length:
                need = _HEAD_BYTES + length
                break
            at = start + length
            body = data[start:at]
            if crc32c(body) != crc:
                raise ProtocolError("frame checksum mismatch")
            bodies.append(body)
        self._need = need
        self._have = end - at
        if at < end:
            self._parts.append(data[at:] if at else data)
        return bodies


def _check_greeting(records: bytes) -> None:
    if records == MAGIC:
        return
    if records[:3] == MAGIC[:3]:
        raise ProtocolError(
            f"the caller speaks version {records[3]} of the protocol, not {MAGIC[3]}"
        )
    raise ProtocolError(
        f"the caller does not speak this protocol: it began with {records!r}"
    )


class FrameWriter:
    """Collects records and combines them into as few frames as possible."""

    __slots__ = ("_records", "size")

    def __init__(self) -> None:
        self._records: list[bytes] = []
        self.size = 0
        """Size of the queued records."""

    def add(self, encoded: bytes) -> None:
        """Queue a record."""
        self._records.append(encoded)
        self.size += len(encoded)

    def take(self) -> bytes:
        """Return frames with all queued records; empty if there are none."""
        records = self._records
        if not records:
            return b""
        self._records = []
        size, self.size = self.size, 0
        if size <= FRAME_BODY_TARGET:
            return frame(b"".join(records))
        frames: list[bytes] = []
        first = size = 0
        for number, encoded in enumerate(records, 1):
            size += len(encoded)
            if size >= FRAME_BODY_TARGET:
                frames.append(frame(b"".join(records[first:number])))
                first, size = number, 0
        if first < len(records):
            frames.append(frame(b"".join(records[first:])))
        return b"".join(frames)


class Partial:
    """An incomplete payload."""

    __slots__ = ("flags", "have", "kind", "parts", "total")

    def __init__(self, kind: int, flags: int, total: int) -> None:
        self.kind = kind
        self.flags = flags
        self.total = total
        self.have = 0
        self.parts: list[bytes] = []


class Assembler:
    """Reassembles split payloads, by stream.

    To limit them, check ``total_of`` the first part before adding it.
    """

    __slots__ = ("_partial", "bytes_held")

    def __init__(self) -> None:
        self._partial: dict[int, Partial] = {}
        self.bytes_held = 0
        """Announced total length of all incomplete payloads."""

    def holds(self, stream: int) -> bool:
        """Return True if the stream has an incomplete payload."""
        return stream in self._partial

    def add(self, kind: int, flags: int, stream: int, payload: bytes) -> Record | None:
        """Add a record; return the complete one, or None while parts are missing.

        Raises:
            ProtocolError: the parts are inconsistent or exceed their announced length.
        """
        partial = self._partial.get(stream)
        if partial is None:
            if not flags & _MORE:
                return kind, flags, stream, payload
            partial = self._begin(kind, flags, stream, payload)
            payload = payload[TOTAL.size :]
        elif partial.kind != kind:
            raise ProtocolError("a split record was interrupted by another type")
        if not payload and flags & _MORE:
            raise ProtocolError("a part of a record is empty")
        partial.parts.append(payload)
        partial.have += len(payload)
        if partial.have > partial.total:
            raise ProtocolError("the parts of a record are longer than announced")
        if flags & _MORE:
            return None
        if partial.have != partial.total:
            raise ProtocolError("the parts of a record are shorter than announced")
        self.drop(stream)
        return kind, flags, stream, b"".join(partial.parts)

    def drop(self, stream: int) -> None:
        """Drop the incomplete payload of a stream."""
        partial = self._partial.pop(stream, None)
        if partial is not None:
            self.bytes_held -= partial.total

    def _begin(self, kind: int, flags: int, stream: int, payload: bytes) -> Partial:
        partial = Partial(kind, flags, total_of(payload))
        self._partial[stream] = partial
        self.bytes_held += partial.total
        return partial


def total_of(payload: bytes) -> int:
    """Return the total length announced by the first part of a payload.

    Raises:
        ProtocolError: the part is too short.
    """
    if len(payload) < TOTAL.size:
        raise ProtocolError("the first part of a record has no length")
    total: int = TOTAL.unpack_from(payload)[0]
    return total
