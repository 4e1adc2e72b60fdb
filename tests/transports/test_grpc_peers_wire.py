"""gRPC peer frames: round trips and rejection of invalid input."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.interfaces.peers import Lane
from revstore_grpc.lanes.limits import (
    PEER_BATCH_BYTES_TARGET,
    PEER_BATCH_MESSAGES_MAX,
    PEER_FRAME_BYTES_MAX,
    PEER_PIECE_BYTES,
)
from revstore_grpc.lanes.wire import (
    Accepted,
    Credit,
    Finish,
    Hello,
    Inbox,
    Messages,
    Open,
    Outbox,
    Part,
    Ping,
    Pong,
    ProtocolError,
    Refused,
    encode,
    read_answer,
    read_chunk,
    read_hello,
    read_lane,
    read_pong,
    write_hello,
)

READERS = (read_lane, read_pong, read_chunk, read_answer)
EVERY_FRAME = (
    Messages([b"", b"x"]),
    Part(5, b"x"),
    Ping(7),
    Pong(7),
    Open(b"meta"),
    Finish(2**32 - 1, 2**63 - 1),
    Credit(1),
    Accepted(b"answer"),
    Refused("reason"),
)
EDGES = [
    0,
    1,
    PEER_BATCH_BYTES_TARGET - 1,
    PEER_BATCH_BYTES_TARGET,
    PEER_PIECE_BYTES,
    PEER_PIECE_BYTES + 1,
    2 * PEER_PIECE_BYTES,
    2 * PEER_PIECE_BYTES + 1,
]


@settings(max_examples=60)
@given(sizes=st.lists(st.sampled_from(EDGES) | st.integers(0, 2000), max_size=12))
def test_message_round_trip(sizes: list[int]) -> None:
    """Messages of any size arrive intact, exactly once and in order.

    Frames stay within the size limit, and the queued byte count returns to zero.
    """
    sent = [b"%07d" % number * (size // 7 + 1) for number, size in enumerate(sizes)]
    sent = [payload[:size] for payload, size in zip(sent, sizes, strict=True)]
    outbox, inbox = Outbox(), Inbox(3 * PEER_PIECE_BYTES)
    for payload in sent:
        outbox.add(payload)
    assert outbox.held_bytes == sum(sizes)
    received: list[bytes] = []
    while (data := outbox.next_frame()) is not None:
        assert len(data) <= PEER_FRAME_BYTES_MAX
        frame = read_lane(data)
        assert not isinstance(frame, Ping)
        received += inbox.payloads(frame)
    assert received == sent
    assert inbox.idle
    assert (len(outbox), outbox.held_bytes) == (0, 0)


def test_short_messages_share_a_frame() -> None:
    """Messages are batched up to the frame's size and count limits."""
    outbox = Outbox()
    for _ in range(PEER_BATCH_MESSAGES_MAX + 1):
        outbox.add(b"")
    frames = []
    while (data := outbox.next_frame()) is not None:
        frames.append(read_lane(data))
    assert frames == [Messages([b""] * PEER_BATCH_MESSAGES_MAX), Messages([b""])]


def test_clear_discards_partial_message() -> None:
    """After clearing the outbox mid-message, the next message starts cleanly."""
    outbox = Outbox()
    outbox.add(bytes(3 * PEER_PIECE_BYTES))
    outbox.add(b"x")
    outbox.next_frame()
    assert outbox.held_bytes == 3 * PEER_PIECE_BYTES + 1
    assert outbox.clear() == 2
    assert outbox.held_bytes == 0
    outbox.add(bytes(2 * PEER_PIECE_BYTES))
    frame = read_lane(outbox.next_frame() or b"")
    assert frame == Part(2 * PEER_PIECE_BYTES, bytes(PEER_PIECE_BYTES))


@settings(max_examples=200)
@given(data=st.binary(max_size=60), which=st.integers(0, len(READERS) - 1))
def test_random_bytes(data: bytes, which: int) -> None:
    """Random bytes either decode to an allowed frame or raise ProtocolError."""
    try:
        READERS[which](data)
    except ProtocolError:
        pass


@settings(max_examples=200)
@given(
    frame=st.sampled_from(EVERY_FRAME),
    at=st.integers(0, 30),
    value=st.integers(0, 255),
    which=st.integers(0, len(READERS) - 1),
)
def test_corrupted_frame(frame: object, at: int, value: int, which: int) -> None:
    """A frame with one byte changed either decodes or raises ProtocolError."""
    data = bytearray(encode(frame))
    data[at % len(data)] = value
    try:
        READERS[which](bytes(data))
    except ProtocolError:
        pass


def test_readers_reject_unexpected_frames() -> None:
    """Each reader accepts only its own frame types."""
    allowed = {
        read_lane: (Messages, Part, Ping),
        read_pong: (Pong,),
        read_chunk: (Messages, Part, Open, Finish),
        read_answer: (Credit, Accepted, Refused),
    }
    for read, kinds in allowed.items():
        for frame in EVERY_FRAME:
            if isinstance(frame, kinds):
                assert read(encode(frame)) == frame
            else:
                with pytest.raises(ProtocolError):
                    read(encode(frame))


@given(
    st.builds(
        Hello,
        cluster_id=st.integers(0, 2**64 - 1),
        sender=st.integers(0, 2**64 - 1),
        to=st.integers(0, 2**64 - 1),
        lane=st.sampled_from(Lane),
        link=st.integers(0, 2**64 - 1),
    )
)
def test_hello(hello: Hello) -> None:
    """``Hello`` survives a round trip."""
    assert read_hello(write_hello(hello)) == hello
