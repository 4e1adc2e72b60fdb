"""Sans-I/O framing for the "tcp" transport: split input, garbage and limits."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from revstore.errors import ApiError
from revstore_net.errors import ProtocolError
from revstore_tcp.framing import (
    FRAME,
    MAGIC,
    Assembler,
    FrameReader,
    FrameWriter,
    Record,
    RecordType,
    parse_records,
    record,
    split,
    total_length,
)
from revstore_tcp.limits import (
    FRAME_BODY_MAX,
    FRAME_BODY_TARGET,
    HEAD_BYTES_MAX,
    RECORD_PAYLOAD_MAX,
)
from revstore_tcp.messages import (
    GoAway,
    Hello,
    Role,
    Welcome,
    read_credit,
    read_end,
    read_goaway,
    read_hello,
    read_metadata,
    read_open,
    read_welcome,
    write_credit,
    write_end,
    write_hello,
    write_metadata,
    write_open,
    write_status,
    write_welcome,
)

Batch = list[tuple[RecordType, int, bytes]]

RECORDS = st.lists(
    st.tuples(
        st.sampled_from(sorted(RecordType)),
        st.integers(0, 2**32 - 1),
        st.binary(max_size=200),
    ),
    max_size=6,
)


def encode_frames(records: Batch) -> bytes:
    """Encode records into frames."""
    writer = FrameWriter()
    for kind, stream, payload in records:
        writer.add(record(kind, stream, payload))
    return writer.take()


def read(reader: FrameReader, data: bytes) -> list[Record]:
    """Feed bytes to the reader and return the completed records."""
    return [item for body in reader.feed(data) for item in parse_records(body)]


@pytest.mark.slow
@settings(max_examples=100)
@given(st.lists(RECORDS, max_size=4), st.data())
def test_random_splits(batches: list[Batch], data: st.DataObject) -> None:
    """The same records are decoded however the input is split."""
    encoded = MAGIC + b"".join(encode_frames(batch) for batch in batches)
    expected = [
        (kind, 0, stream, payload)
        for batch in batches
        for kind, stream, payload in batch
    ]
    reader = FrameReader(greeting=True)
    decoded: list[Record] = []
    offset = 0
    while offset < len(encoded):
        size = data.draw(st.integers(1, len(encoded) - offset))
        decoded += read(reader, encoded[offset : offset + size])
        offset += size
    assert decoded == expected


def test_split_at_every_position() -> None:
    """A split never loses a record or yields an incomplete one."""
    encoded = MAGIC + b"".join(
        encode_frames([(RecordType.MESSAGE, number, bytes([number]) * number)])
        for number in range(6)
    )
    expected = read(FrameReader(greeting=True), encoded)
    assert len(expected) == 6
    for position in range(len(encoded) + 1):
        reader = FrameReader(greeting=True)
        first = read(reader, encoded[:position])
        assert first == expected[: len(first)]
        assert first + read(reader, encoded[position:]) == expected


def test_byte_by_byte() -> None:
    """Feeding one byte at a time yields the same records."""
    encoded = encode_frames([(RecordType.OPEN, 1, b"abc"), (RecordType.PING, 0, b"")])
    reader = FrameReader()
    decoded = [item for byte in encoded for item in read(reader, bytes([byte]))]
    assert decoded == read(FrameReader(), encoded)


@settings(max_examples=150)
@given(st.data())
def test_bit_flip_is_detected(data: st.DataObject) -> None:
    """A flipped bit may stall or fail the reader, but never yields a bad record."""
    batches: list[Batch] = [
        [(RecordType.MESSAGE, 1, b"first"), (RecordType.MESSAGE, 2, b"second")],
        [(RecordType.END, 1, b"third")],
    ]
    encoded = b"".join(encode_frames(batch) for batch in batches)
    expected = read(FrameReader(), encoded)
    position = data.draw(st.integers(0, len(encoded) * 8 - 1))
    corrupted = bytearray(encoded)
    corrupted[position // 8] ^= 1 << position % 8
    reader = FrameReader()
    try:
        decoded = read(reader, bytes(corrupted))
    except ProtocolError:
        assert reader.failed
    else:
        assert decoded == expected[: len(decoded)]
        assert len(decoded) < len(expected)


@settings(max_examples=150)
@given(st.binary(max_size=300))
def test_garbage_fails_reader_permanently(data: bytes) -> None:
    """Random bytes are either buffered or raise ProtocolError, which is sticky."""
    reader = FrameReader()
    with contextlib.suppress(ProtocolError):
        read(reader, data)
    if reader.failed:
        with pytest.raises(ProtocolError, match="already failed"):
            reader.feed(encode_frames([(RecordType.PING, 0, b"")]))


@settings(max_examples=100)
@given(st.binary(max_size=200))
def test_garbage_inside_valid_frame(body: bytes) -> None:
    """A random body raises ProtocolError unless its records fill it exactly."""
    try:
        decoded = parse_records(body)
    except ProtocolError:
        return
    assert sum(10 + len(payload) for _, _, _, payload in decoded) == len(body)


@pytest.mark.parametrize("length", [0, FRAME_BODY_MAX + 1, 0xFFFF_FFFF])
def test_invalid_frame_length(length: int) -> None:
    """An empty or oversized frame is rejected before its body is buffered."""
    with pytest.raises(ProtocolError, match="invalid frame length"):
        FrameReader().feed(FRAME.pack(length, 0))


def test_oversized_record() -> None:
    """An oversized record is rejected even if its frame is within the limit."""
    body = record(RecordType.MESSAGE, 1, bytes(RECORD_PAYLOAD_MAX + 1))
    assert len(body) <= FRAME_BODY_MAX
    with pytest.raises(ProtocolError, match="record of"):
        parse_records(body)


@pytest.mark.parametrize(
    ("greeting", "reason"),
    [
        (b"RVS\x02", "version 2"),
        (b"GET ", "does not speak"),
        (b"\x16\x03\x01\x02", "does not speak"),
    ],
)
def test_wrong_version_or_protocol(greeting: bytes, reason: str) -> None:
    """The error distinguishes a wrong version from a wrong protocol."""
    with pytest.raises(ProtocolError, match=reason):
        FrameReader(greeting=True).feed(greeting)


def test_records_are_batched() -> None:
    """Small records share a frame, and no frame exceeds the reader's limit."""
    writer = FrameWriter()
    for number in range(100):
        writer.add(record(RecordType.MESSAGE, number, b"small"))
    assert len(FrameReader().feed(writer.take())) == 1
    for number in range(10):
        writer.add(record(RecordType.MESSAGE, number, bytes(RECORD_PAYLOAD_MAX)))
    bodies = FrameReader().feed(writer.take())
    streams = [item[2] for body in bodies for item in parse_records(body)]
    assert streams == list(range(10))
    assert all(FRAME_BODY_TARGET <= len(body) <= FRAME_BODY_MAX for body in bodies)
    assert writer.take() == b""
    assert writer.size == 0


SIZES = st.sampled_from(
    [0, 1, 65_531, 65_532, 65_535, 65_536, 65_537, 131_068, 131_069, 200_000]
)


@settings(max_examples=30)
@given(st.lists(SIZES, min_size=1, max_size=4), st.randoms(use_true_random=False))
def test_large_payloads_are_reassembled(sizes: list[int], random: Random) -> None:
    """A payload of any length is reassembled, even when interleaved with others."""
    pending = {
        stream: list(split(RecordType.MESSAGE, stream, bytes([stream]) * size))
        for stream, size in enumerate(sizes, 1)
    }
    assembler = Assembler()
    payloads: dict[int, bytes] = {}
    while any(pending.values()):
        stream = random.choice([key for key, parts in pending.items() if parts])
        (part,) = parse_records(pending[stream].pop(0))
        if (payload := assembler.add(*part)) is not None:
            payloads[stream] = payload
    assert payloads == {
        stream: bytes([stream]) * size for stream, size in enumerate(sizes, 1)
    }
    assert assembler.reserved_bytes == 0


@pytest.mark.parametrize(
    ("parts", "reason"),
    [
        ([(4, 1, b"")], "no length"),
        ([(4, 1, b"\0\0\0\5ab"), (5, 0, b"cde")], "different types"),
        ([(4, 1, b"\0\0\0\5ab"), (4, 1, b"")], "empty"),
        ([(4, 1, b"\0\0\0\5ab"), (4, 0, b"cdef")], "longer"),
        ([(4, 1, b"\0\0\0\5ab"), (4, 0, b"cd")], "shorter"),
    ],
)
def test_mismatched_parts(parts: list[tuple[int, int, bytes]], reason: str) -> None:
    """Parts that are inconsistent with the first part are rejected."""
    assembler = Assembler()
    *first, (kind, flags, payload) = parts
    for part in first:
        assert assembler.add(part[0], part[1], 7, part[2]) is None
    with pytest.raises(ProtocolError, match=reason):
        assembler.add(kind, flags, 7, payload)


def test_declared_length_is_counted() -> None:
    """The full length is reserved up front, so limits apply up front."""
    assembler = Assembler()
    (first, *_) = split(RecordType.MESSAGE, 3, bytes(500_000))
    (part,) = parse_records(first)
    assert total_length(part[3]) == 500_000
    assert assembler.add(*part) is None
    assert assembler.in_progress(3)
    assert assembler.reserved_bytes == 500_000
    assembler.drop(3)
    assembler.drop(3)
    assert assembler.reserved_bytes == 0


TEXT = st.text(max_size=30)


@settings(max_examples=60)
@given(st.dictionaries(TEXT.map(str.lower), TEXT, max_size=4), st.binary(max_size=50))
def test_open_round_trip(metadata: dict[str, str], message: bytes) -> None:
    """OPEN survives a round trip, except for reserved metadata keys."""
    path = b"/etcdserverpb.KV/Put"
    payload = write_open(path, write_metadata(metadata), 1500, message)
    head = read_open(payload)
    assert (head.timeout_ms, head.path) == (1500, path)
    assert payload[head.message_offset :] == message
    expected: dict[str, str] = {}
    for name, value in metadata.items():
        if not name.startswith(":"):
            expected.setdefault(name.lower(), value)
    assert read_metadata(head.metadata) == expected


def test_non_utf8_metadata() -> None:
    """Bytes that are not UTF-8 reach the service as surrogate escapes."""
    raw = b"\0\x12\0\2client-api-version\xff\xfe"
    assert read_metadata(raw) == {"client-api-version": "\udcff\udcfe"}
    assert write_metadata(read_metadata(raw)) == raw


@pytest.mark.parametrize(
    ("code", "text"), [(0, ""), (8, "too large"), (2, ""), (14, "x" * 70_000)]
)
def test_end_round_trip(code: int, text: str) -> None:
    """END survives a round trip; an oversized error message is truncated."""
    if code == 0:
        assert read_end(write_end(None) + b"response") == b"response"
        return
    error = read_end(write_end(ApiError(code, text)))
    assert error == ApiError(code, text[:60_000])


def test_other_payloads_round_trip() -> None:
    """HELLO, WELCOME, CREDIT and GOAWAY round-trip; trailing bytes are ignored."""
    hello = Hello(Role.MEMBER, 2, 2**64 - 1, 3, 4)
    assert read_hello(write_hello(hello) + b"later") == hello
    welcome = Welcome(1, 2**63, 2_000_000, 9)
    assert read_welcome(write_welcome(welcome) + b"later") == welcome
    assert read_credit(write_credit(123_456)) == 123_456
    assert read_goaway(write_status(GoAway.DRAIN, "bye")) == (0, "bye")


@pytest.mark.parametrize(
    ("reader", "payload"),
    [
        (read_hello, write_hello(Hello(Role.CLIENT))),
        (read_welcome, write_welcome(Welcome())),
        (read_open, write_open(b"/a/b", write_metadata({"a": "b"}), 1, b"")),
        (read_end, write_end(ApiError(5, "gone"))),
        (read_credit, write_credit(1)),
        (read_goaway, write_status(GoAway.PINGS, "too many")),
        (read_metadata, write_metadata({"name": "value"})),
    ],
)
def test_truncated_payloads(reader: Callable[[bytes], object], payload: bytes) -> None:
    """A payload truncated at any position raises ProtocolError."""
    for size in range(1 if reader is read_metadata else 0, len(payload)):
        with pytest.raises(ProtocolError):
            reader(payload[:size])
    reader(payload)


def test_oversized_header() -> None:
    """A path and metadata that together exceed the limit are rejected."""
    payload = write_open(b"p", b"m" * HEAD_BYTES_MAX, 0, b"")
    with pytest.raises(ProtocolError, match="too large"):
        read_open(payload)


def test_unknown_role() -> None:
    """A HELLO with an unknown role is rejected."""
    with pytest.raises(ProtocolError, match="role 9"):
        read_hello(b"\x09" + write_hello(Hello(Role.CLIENT))[1:])
