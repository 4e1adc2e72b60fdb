"""The wire format for gRPC peers. See docs/design/grpc-peers.md.

A frame is a gRPC message containing a MessagePack array whose first element is its
type. All peer input is decoded and validated here. Invalid input raises ProtocolError
with a message that is safe to log.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Annotated, Any

import msgspec

from revstore.errors import Code
from revstore.interfaces.peers import Lane
from revstore_net.errors import ProtocolError, size_error
from revstore_net.peers.lanes import MessageQueue

SERVICE = "revstore.Peers"
LANE_PATH = f"/{SERVICE}/Lane"
STREAM_PATH = f"/{SERVICE}/Stream"
QUERY_PATH = f"/{SERVICE}/Ask"

PROTOCOL = "1"

Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


REJECTION_CODES = frozenset({Code.FAILED_PRECONDITION, Code.PERMISSION_DENIED})
"""Status codes that mean the peer rejected this member."""

PEER_FRAME_BYTES_MAX = 1024 * 1024
PART_BYTES = 256 * 1024
"""Longer messages are split into parts of this size."""
BATCH_BYTES_TARGET = 64 * 1024
"""Shorter messages are batched until the frame reaches this size."""
BATCH_MESSAGES_MAX = 1024
META_BYTES_MAX = 64 * 1024
CHUNK_COST_BYTES = 64
"""Flow-control overhead per chunk."""

_BATCH_OVERHEAD_BYTES = 5 * (BATCH_MESSAGES_MAX + 4)  # MessagePack headers.
if BATCH_BYTES_TARGET + PART_BYTES + _BATCH_OVERHEAD_BYTES > PEER_FRAME_BYTES_MAX:
    raise AssertionError("a batch can exceed the frame size limit")


class _Frame(msgspec.Struct, frozen=True, array_like=True, gc=False):
    pass


class Messages(_Frame, frozen=True, tag=1):
    """A batch of complete messages or stream chunks."""

    payloads: list[bytes]


class Part(_Frame, frozen=True, tag=2):
    """A fragment of a message that is ``total`` bytes long."""

    total: Count
    data: bytes


class Ping(_Frame, frozen=True, tag=3):
    """A liveness probe."""

    number: Count


class Pong(_Frame, frozen=True, tag=4):
    """The response to a probe."""

    number: Count


class Open(_Frame, frozen=True, tag=5):
    """The first frame of a stream."""

    meta: bytes


class Finish(_Frame, frozen=True, tag=6):
    """A stream's trailer: the CRC-32C and length of all its data."""

    crc: Count
    total: Count


class Credit(_Frame, frozen=True, tag=7):
    """Grants the writer more credit."""

    amount: Count


class Accepted(_Frame, frozen=True, tag=8):
    """The reader has accepted the complete stream."""

    response: bytes


class Rejected(_Frame, frozen=True, tag=9):
    """The reader has rejected the stream."""

    reason: str


encode = msgspec.msgpack.Encoder().encode


def _reader(frame_types: Any) -> Callable[[bytes], Any]:
    decode = msgspec.msgpack.Decoder(frame_types).decode

    def read(data: bytes) -> Any:
        if len(data) > PEER_FRAME_BYTES_MAX:
            raise size_error("frame", len(data), PEER_FRAME_BYTES_MAX)
        try:
            return decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise ProtocolError(f"invalid frame: {error}") from error

    return read


LaneFrame = Messages | Part | Ping
ChunkFrame = Messages | Part | Open | Finish
ResponseFrame = Credit | Accepted | Rejected

# Each direction of each call accepts only its own frame types.
read_lane: Callable[[bytes], LaneFrame] = _reader(LaneFrame)
read_pong: Callable[[bytes], Pong] = _reader(Pong)
read_chunk: Callable[[bytes], ChunkFrame] = _reader(ChunkFrame)
read_response: Callable[[bytes], ResponseFrame] = _reader(ResponseFrame)


class Outbox(MessageQueue):
    """A queue that batches or splits messages into frames.

    A split message counts in full toward ``queued_bytes`` until its last part is sent.
    """

    _offset = 0
    """How much of the first message has already been sent."""

    def clear(self) -> int:
        self._offset = 0
        return super().clear()

    def next_frame(self) -> bytes | None:
        """Return the next frame to send, or None if the queue is empty."""
        queue = self.messages
        if not queue:
            return None
        first = queue[0]
        if len(first) > PART_BYTES:
            return self._next_part(first)
        batch: list[bytes] = []
        size = 0
        while (
            queue
            and size < BATCH_BYTES_TARGET
            and len(batch) < BATCH_MESSAGES_MAX
            and len(queue[0]) <= PART_BYTES
        ):
            payload = queue.popleft()
            batch.append(payload)
            size += len(payload)
        self.queued_bytes -= size
        return encode(Messages(batch))

    def _next_part(self, message: bytes) -> bytes:
        start = self._offset
        self._offset = end = start + PART_BYTES
        if end >= len(message):
            self.messages.popleft()
            self._offset = 0
            self.queued_bytes -= len(message)
        return encode(Part(len(message), message[start:end]))


class Inbox:
    """Reassembles messages from frames and enforces the size limit (P-13)."""

    def __init__(self, message_bytes_max: int) -> None:
        self._limit = message_bytes_max
        self._parts = bytearray()
        self._total = 0
        """Length of the incomplete message; 0 if there is none."""

    def payloads(self, frame: Messages | Part) -> list[bytes]:
        """Return the messages that this frame completes."""
        if type(frame) is Part:
            return self._add_part(frame)
        assert isinstance(frame, Messages)
        if self._total:
            raise ProtocolError(
                "a message started before the previous one was complete"
            )
        for payload in frame.payloads:
            if len(payload) > self._limit:
                raise size_error("message", len(payload), self._limit)
        return frame.payloads

    @property
    def idle(self) -> bool:
        """True if there is no incomplete message."""
        return not self._total

    def _add_part(self, part: Part) -> list[bytes]:
        parts = self._parts
        if not self._total:
            if part.total > self._limit:
                raise size_error("message", part.total, self._limit)
            self._total = part.total
        if part.total != self._total or not part.data:
            raise ProtocolError("a part does not belong to the current message")
        parts += part.data
        if len(parts) > self._total:
            raise ProtocolError("a message is longer than its declared length")
        if len(parts) < self._total:
            return []
        message = bytes(parts)
        self._parts = bytearray()
        self._total = 0
        return [message]


class Hello(msgspec.Struct, frozen=True):
    """Identifies the caller and recipient. Sent as metadata on every call."""

    cluster_id: int
    sender: int
    to: int
    lane: Lane
    link: int
    """The sender's connection id, shared by a lane and its streams."""


Metadata = tuple[tuple[str, str], ...]


def write_hello(hello: Hello) -> Metadata:
    return (
        ("revstore-protocol", PROTOCOL),
        ("revstore-cluster-id", f"{hello.cluster_id:x}"),
        ("revstore-sender", f"{hello.sender:x}"),
        ("revstore-addressee", f"{hello.to:x}"),
        ("revstore-lane", str(int(hello.lane))),
        ("revstore-link", f"{hello.link:x}"),
    )


def read_hello(metadata: Mapping[str, str]) -> Hello:
    if metadata.get("revstore-protocol") != PROTOCOL:
        raise ProtocolError(f"the caller does not speak protocol {PROTOCOL}")
    lane = _parse_hex(metadata, "revstore-lane")
    if lane > max(Lane):
        raise ProtocolError(f"unknown lane {lane}")
    return Hello(
        cluster_id=_parse_hex(metadata, "revstore-cluster-id"),
        sender=_parse_hex(metadata, "revstore-sender"),
        to=_parse_hex(metadata, "revstore-addressee"),
        lane=Lane(lane),
        link=_parse_hex(metadata, "revstore-link"),
    )


def write_welcome(cluster_id: int, member_id: int) -> Metadata:
    """Encode the metadata sent when accepting a call."""
    return (
        ("revstore-cluster-id", f"{cluster_id:x}"),
        ("revstore-member-id", f"{member_id:x}"),
    )


def read_welcome(pairs: Iterable[tuple[str, str | bytes]]) -> tuple[int, int]:
    """Return the cluster and member ids of the peer that accepted a call."""
    metadata = dict(pairs)
    cluster_id = _parse_hex(metadata, "revstore-cluster-id")
    return cluster_id, _parse_hex(metadata, "revstore-member-id")


def _parse_hex(metadata: Mapping[str, str | bytes], key: str) -> int:
    text = str(metadata.get(key, ""))
    if not re.fullmatch(r"[0-9a-fA-F]{1,16}", text):
        raise ProtocolError(f"{key} is missing or not a number")
    return int(text, 16)
