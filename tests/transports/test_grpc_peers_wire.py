"""The gRPC peer wire format, and its description in docs/design/grpc-peers.md."""

from __future__ import annotations

import contextlib
import re
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.errors import Code
from revstore.interfaces.peers import QUESTION_BYTES_MAX, Lane
from revstore_grpc.peer_wire import (
    BATCH_BYTES_TARGET,
    BATCH_MESSAGES_MAX,
    CHUNK_COST_BYTES,
    LANE_PATH,
    PART_BYTES,
    PEER_FRAME_BYTES_MAX,
    PROTOCOL,
    QUERY_PATH,
    REJECTION_CODES,
    STREAM_PATH,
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
    Rejected,
    encode,
    read_chunk,
    read_hello,
    read_lane,
    read_pong,
    read_response,
    write_hello,
)
from revstore_net.errors import ProtocolError
from revstore_net.peers.streams import PEER_STREAMS_MAX
from tests.support.repository import REPOSITORY

PAGE = (REPOSITORY / "docs/design/grpc-peers.md").read_text()
IDS = st.integers(0, 2**64 - 1)
READERS = (read_lane, read_pong, read_chunk, read_response)
ALL_FRAMES = (
    Messages([b"", b"x"]),
    Part(5, b"x"),
    Ping(7),
    Pong(7),
    Open(b"meta"),
    Finish(2**32 - 1, 2**63 - 1),
    Credit(1),
    Accepted(b"response"),
    Rejected("reason"),
)
BOUNDARY_SIZES = [
    0,
    1,
    BATCH_BYTES_TARGET - 1,
    BATCH_BYTES_TARGET,
    PART_BYTES,
    PART_BYTES + 1,
    2 * PART_BYTES,
    2 * PART_BYTES + 1,
]


@settings(max_examples=60)
@given(
    sizes=st.lists(st.sampled_from(BOUNDARY_SIZES) | st.integers(0, 2000), max_size=12)
)
def test_message_round_trip(sizes: list[int]) -> None:
    """Messages of any size arrive intact, exactly once and in order.

    Frames stay within the size limit, and the queued byte count returns to zero.
    """
    sent = [b"%07d" % number * (size // 7 + 1) for number, size in enumerate(sizes)]
    sent = [payload[:size] for payload, size in zip(sent, sizes, strict=True)]
    outbox, inbox = Outbox(), Inbox(3 * PART_BYTES)
    for payload in sent:
        outbox.add(payload)
    assert outbox.queued_bytes == sum(sizes)
    received: list[bytes] = []
    while (data := outbox.next_frame()) is not None:
        assert len(data) <= PEER_FRAME_BYTES_MAX
        frame = read_lane(data)
        assert not isinstance(frame, Ping)
        received += inbox.payloads(frame)
    assert received == sent
    assert inbox.idle
    assert (len(outbox.messages), outbox.queued_bytes) == (0, 0)


def test_small_messages_share_a_frame() -> None:
    """Messages are batched up to the frame's size and count limits."""
    outbox = Outbox()
    for _ in range(BATCH_MESSAGES_MAX + 1):
        outbox.add(b"")
    frames = [read_lane(data) for data in iter(outbox.next_frame, None)]
    assert frames == [Messages([b""] * BATCH_MESSAGES_MAX), Messages([b""])]


def test_clear_discards_partial_message() -> None:
    """After clearing the outbox mid-message, the next message starts cleanly."""
    outbox = Outbox()
    outbox.add(bytes(3 * PART_BYTES))
    outbox.add(b"x")
    outbox.next_frame()
    assert outbox.queued_bytes == 3 * PART_BYTES + 1
    assert outbox.clear() == 2
    assert outbox.queued_bytes == 0
    outbox.add(bytes(2 * PART_BYTES))
    frame = read_lane(outbox.next_frame() or b"")
    assert frame == Part(2 * PART_BYTES, bytes(PART_BYTES))


@pytest.mark.slow
@settings(max_examples=200)
@given(data=st.binary(max_size=60), read=st.sampled_from(READERS))
def test_random_bytes(data: bytes, read: Any) -> None:
    """Random bytes either decode to an allowed frame or raise ProtocolError."""
    with contextlib.suppress(ProtocolError):
        read(data)


@settings(max_examples=200)
@given(
    frame=st.sampled_from(ALL_FRAMES),
    offset=st.integers(0, 30),
    value=st.integers(0, 255),
    read=st.sampled_from(READERS),
)
def test_corrupted_frame(frame: object, offset: int, value: int, read: Any) -> None:
    """A frame with one byte changed either decodes or raises ProtocolError."""
    data = bytearray(encode(frame))
    data[offset % len(data)] = value
    with contextlib.suppress(ProtocolError):
        read(bytes(data))


def test_readers_reject_unexpected_frames() -> None:
    """Each reader accepts only its own frame types."""
    allowed = {
        read_lane: (Messages, Part, Ping),
        read_pong: (Pong,),
        read_chunk: (Messages, Part, Open, Finish),
        read_response: (Credit, Accepted, Rejected),
    }
    for read, kinds in allowed.items():
        for frame in ALL_FRAMES:
            if isinstance(frame, kinds):
                assert read(encode(frame)) == frame
            else:
                with pytest.raises(ProtocolError):
                    read(encode(frame))


@given(st.builds(Hello, IDS, IDS, IDS, st.sampled_from(Lane), IDS))
def test_hello(hello: Hello) -> None:
    """``Hello`` survives a round trip."""
    assert read_hello(dict(write_hello(hello))) == hello


def rows(columns: int) -> list[list[str]]:
    """Return the cells of every table row with this number of columns."""
    all_rows = [
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in PAGE.splitlines()
        if line.startswith("|")
    ]
    return [row for row in all_rows if len(row) == columns]


def test_documented_frames() -> None:
    """The table lists every frame's tag and fields."""
    frames: list[Any] = [type(frame) for frame in ALL_FRAMES]
    table = {row[1]: row for row in rows(5) if row[0].isdigit()}
    assert list(table) == [frame.__name__ for frame in frames]
    for frame in frames:
        number, _, elements, _, _ = table[frame.__name__]
        assert int(number) == frame.__struct_config__.tag
        count = len(elements.split(","))
        assert count == len(msgspec.structs.fields(frame)), frame


def test_documented_metadata() -> None:
    """The table lists every metadata key and lane."""
    table = {row[0].strip("`"): row[1] for row in rows(2) if row[0].startswith("`")}
    names = [name for name, _ in write_hello(Hello(1, 2, 3, Lane.LOG, 4))]
    assert list(table) == names
    assert table["revstore-protocol"] == f"`{PROTOCOL}`"
    for lane in Lane:
        assert f"{int(lane)} {lane.name}" in table["revstore-lane"]


def test_documented_statuses() -> None:
    """Every documented status exists, and rejections are marked as such."""
    table = {row[0]: row[1] for row in rows(2) if row[0].isupper()}
    assert len(table) == 7
    for name, meaning in table.items():
        code = Code[name]
        assert (code in REJECTION_CODES) == ("on_refused" in meaning), name


def test_documented_limits_and_paths() -> None:
    """The documented limits and RPC paths match the code."""
    framing = PEER_FRAME_BYTES_MAX, PART_BYTES, BATCH_BYTES_TARGET, BATCH_MESSAGES_MAX
    for limit in (*framing, CHUNK_COST_BYTES, PEER_STREAMS_MAX, QUESTION_BYTES_MAX):
        assert re.search(rf"\b{limit}\b", PAGE), limit
    for path in (LANE_PATH, STREAM_PATH, QUERY_PATH):
        assert f"`{path}`" in PAGE
