"""The wire protocol of links between members: frames and identities.

A frame is one gRPC message with a MessagePack array, whose first element is its type.
docs/design/grpc-peers.md has the tables.

Invariants:

1. Only this module decodes bytes of other members. Decoded values have valid types.
2. Invalid input raises ``ProtocolError``, with a reason that is safe to log.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from typing import Annotated, TypeVar

import msgspec

from revstore.errors import Code, TransportError
from revstore.interfaces.peers import Lane
from revstore_grpc.lanes.limits import (
    PEER_BATCH_BYTES_TARGET,
    PEER_BATCH_MESSAGES_MAX,
    PEER_FRAME_BYTES_MAX,
    PEER_PIECE_BYTES,
)
from revstore_net.peers.lane_states import RefusedError

SERVICE = "revstore.Peers"
LANE_PATH = f"/{SERVICE}/Lane"
STREAM_PATH = f"/{SERVICE}/Stream"
ASK_PATH = f"/{SERVICE}/Ask"

PROTOCOL = "1"

Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class ProtocolError(TransportError):
    """The other member violated the protocol."""


class Messages(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """Complete messages of a lane, or chunks of a stream, in order."""

    payloads: list[bytes]


class Part(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A part of a message that is too long for one frame; the other parts follow."""

    total: Count
    """Length of the complete message, the same in each part."""
    data: bytes


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """A probe of a lane."""

    number: Count


class Pong(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """The response to the last probe."""

    number: Count


class Open(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """The first frame of a stream."""

    meta: bytes


class Finish(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """The end of a stream: all chunks were sent."""

    crc: Count
    """CRC-32C of all chunks concatenated."""
    total: Count
    """Total length of all chunks."""


class Credit(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """Grants further credit for a stream."""

    amount: Count


class Accepted(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False):
    """The reader has accepted the complete stream."""

    answer: bytes


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=9, gc=False):
    """The reader has rejected the stream."""

    reason: str


LaneFrame = Messages | Part | Ping
"""Frames sent by the caller of a lane."""
ChunkFrame = Messages | Part | Open | Finish
"""Frames sent by the writer of a stream."""
AnswerFrame = Credit | Accepted | Refused
"""Frames sent by the reader of a stream."""

Frame = TypeVar("Frame")

encode = msgspec.msgpack.Encoder().encode
_LANE: msgspec.msgpack.Decoder[LaneFrame] = msgspec.msgpack.Decoder(LaneFrame)
_PONG: msgspec.msgpack.Decoder[Pong] = msgspec.msgpack.Decoder(Pong)
_CHUNK: msgspec.msgpack.Decoder[ChunkFrame] = msgspec.msgpack.Decoder(ChunkFrame)
_ANSWER: msgspec.msgpack.Decoder[AnswerFrame] = msgspec.msgpack.Decoder(AnswerFrame)


def read_lane(data: bytes) -> LaneFrame:
    """Decode a frame from the caller of a lane. Raises: ProtocolError."""
    return _read(_LANE, data)


def read_pong(data: bytes) -> Pong:
    """Decode a frame from a lane's server side. Raises: ProtocolError."""
    return _read(_PONG, data)


def read_chunk(data: bytes) -> ChunkFrame:
    """Decode a frame from the writer of a stream. Raises: ProtocolError."""
    return _read(_CHUNK, data)


def read_answer(data: bytes) -> AnswerFrame:
    """Decode a frame from the reader of a stream. Raises: ProtocolError."""
    return _read(_ANSWER, data)


def _read(decoder: msgspec.msgpack.Decoder[Frame], data: bytes) -> Frame:
    if len(data) > PEER_FRAME_BYTES_MAX:
        raise ProtocolError(
            f"a frame of {len(data)} bytes is over the limit {PEER_FRAME_BYTES_MAX}"
        )
    try:
        return decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ProtocolError(f"invalid frame: {error}") from error
    except RecursionError as error:
        raise ProtocolError("invalid frame: nested too deep") from error


class Outbox:
    """Queue of messages, which combines or splits them into frames.

    Invariant: ``held_bytes`` is the total length of the queue. A long message counts
    completely until its last part was taken.
    """

    __slots__ = ("_queue", "_sent", "held_bytes")

    def __init__(self) -> None:
        self._queue: deque[bytes] = deque()
        self._sent = 0
        """Bytes of the first message that were already taken as parts."""
        self.held_bytes = 0

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, payload: bytes) -> None:
        """Queue a message."""
        self._queue.append(payload)
        self.held_bytes += len(payload)

    def clear(self) -> int:
        """Drop all messages and return how many there were."""
        count = len(self._queue)
        self._queue.clear()
        self._sent = 0
        self.held_bytes = 0
        return count

    def next_frame(self) -> bytes | None:
        """Return the next frame to send; None if the queue is empty."""
        queue = self._queue
        if not queue:
            return None
        first = queue[0]
        if len(first) > PEER_PIECE_BYTES:
            return self._next_part(first)
        batch: list[bytes] = []
        size = 0
        while (
            queue
            and size < PEER_BATCH_BYTES_TARGET
            and len(batch) < PEER_BATCH_MESSAGES_MAX
            and len(queue[0]) <= PEER_PIECE_BYTES
        ):
            payload = queue.popleft()
            batch.append(payload)
            size += len(payload)
        self.held_bytes -= size
        return encode(Messages(batch))

    def _next_part(self, whole: bytes) -> bytes:
        begin = self._sent
        self._sent = end = begin + PEER_PIECE_BYTES
        if end >= len(whole):
            self._queue.popleft()
            self._sent = 0
            self.held_bytes -= len(whole)
        return encode(Part(len(whole), whole[begin:end]))


class Inbox:
    """Reassembles messages from frames, and enforces the size limit (P-13)."""

    __slots__ = ("_limit", "_parts", "_total")

    def __init__(self, message_bytes_max: int) -> None:
        self._limit = message_bytes_max
        self._parts = bytearray()
        self._total = 0
        """Length of the incomplete message; 0 if there is none."""

    def payloads(self, frame: Messages | Part) -> list[bytes]:
        """Return the messages that a frame completes.

        Raises:
            ProtocolError: a message exceeds the limit, or its parts are inconsistent.
        """
        if type(frame) is Part:
            return self._take(frame)
        assert isinstance(frame, Messages)
        if self._total:
            raise ProtocolError(
                "a message started before the previous one was complete"
            )
        for payload in frame.payloads:
            if len(payload) > self._limit:
                self._reject(len(payload))
        return frame.payloads

    @property
    def idle(self) -> bool:
        """True if there is no incomplete message."""
        return not self._total

    def _take(self, part: Part) -> list[bytes]:
        parts = self._parts
        if not self._total:
            if part.total > self._limit:
                self._reject(part.total)
            self._total = part.total
        if part.total != self._total or not part.data:
            raise ProtocolError("a part does not belong to the message that has begun")
        parts += part.data
        if len(parts) > self._total:
            raise ProtocolError("the parts of a message are longer than the whole")
        if len(parts) < self._total:
            return []
        whole = bytes(parts)
        self._parts = bytearray()
        self._total = 0
        return [whole]

    def _reject(self, size: int) -> None:
        raise ProtocolError(
            f"a message of {size} bytes is over the limit {self._limit}"
        )


class Hello(msgspec.Struct, frozen=True):
    """Identity of caller and recipient; sent as metadata of each call."""

    cluster_id: int
    sender: int
    to: int
    lane: Lane
    link: int
    """Number of the sender's connection, which a lane and its streams share."""


Metadata = tuple[tuple[str, str], ...]


def write_hello(hello: Hello) -> Metadata:
    """Encode the metadata of a call."""
    return (
        ("revstore-protocol", PROTOCOL),
        ("revstore-cluster-id", f"{hello.cluster_id:x}"),
        ("revstore-sender", f"{hello.sender:x}"),
        ("revstore-addressee", f"{hello.to:x}"),
        ("revstore-lane", str(int(hello.lane))),
        ("revstore-link", f"{hello.link:x}"),
    )


def read_hello(metadata: Iterable[tuple[str, str | bytes]] | None) -> Hello:
    """Decode the metadata of a call. Raises: ProtocolError: missing or invalid."""
    values = dict(metadata or ())
    protocol = values.get("revstore-protocol")
    if protocol != PROTOCOL:
        raise ProtocolError(f"the caller does not speak protocol {PROTOCOL}")
    lane = _number(values, "revstore-lane")
    if lane > max(Lane):
        raise ProtocolError(f"there is no lane {lane}")
    return Hello(
        cluster_id=_number(values, "revstore-cluster-id"),
        sender=_number(values, "revstore-sender"),
        to=_number(values, "revstore-addressee"),
        lane=Lane(lane),
        link=_number(values, "revstore-link"),
    )


def write_welcome(cluster_id: int, member_id: int) -> Metadata:
    """Encode the metadata sent when accepting a call."""
    return (
        ("revstore-cluster-id", f"{cluster_id:x}"),
        ("revstore-member-id", f"{member_id:x}"),
    )


def check_welcome(
    metadata: Mapping[str, str | bytes], cluster_id: int, member_id: int
) -> None:
    """Raise ProtocolError if the wrong member accepted the call."""
    cluster = _number(metadata, "revstore-cluster-id")
    member = _number(metadata, "revstore-member-id")
    if (cluster, member) != (cluster_id, member_id):
        raise ProtocolError(
            f"member {member_id:x} of cluster {cluster_id:x} was called, "
            f"{member:x} of {cluster:x} answered"
        )


def _number(values: Mapping[str, str | bytes], name: str) -> int:
    text = values.get(name)
    try:
        if not isinstance(text, str) or len(text) > 16:
            raise ValueError
        return int(text, 16)
    except ValueError:
        raise ProtocolError(f"{name} is missing or not a number") from None


REFUSALS = frozenset({Code.FAILED_PRECONDITION, Code.PERMISSION_DENIED})
"""Statuses with which a member rejects the caller."""


def error_of(code: int, details: str | None) -> TransportError:
    """Convert the status of a call that ended."""
    reason = details or Code(code).name.lower()
    return RefusedError(reason) if code in REFUSALS else TransportError(reason)
