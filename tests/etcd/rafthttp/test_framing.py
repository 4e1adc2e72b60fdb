"""The wire format of etcd's peer streams."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.interfaces.consensus import Message, MessageType
from revstore.proto import raft_pb2
from revstore.types import Entry
from revstore_etcd.framing import UINT64, AppendStream, MessageStream
from revstore_member.replica.peers.codec import decode_message, encode_message
from revstore_net.errors import ProtocolError

LOCAL, REMOTE, TERM, LIMIT = 0xA, 0xB, 7, 10_000


def append(index: int, commit: int, *data: bytes) -> Message:
    """Build an append message whose entries follow ``index``."""
    entries = tuple(
        Entry(TERM, index + n, payload) for n, payload in enumerate(data, 1)
    )
    return Message(
        MessageType.APP, LOCAL, REMOTE, TERM, TERM, index, entries, commit=commit
    )


def feed(reader: MessageStream, data: bytes, size: int) -> list[bytes]:
    """Decode ``data`` in chunks of ``size`` bytes."""
    chunks = (data[start : start + size] for start in range(0, len(data), size))
    return [payload for chunk in chunks for payload in reader.feed(chunk)]


def encode_compact(message: Message) -> bytes:
    """Encode a message in etcd's compact form (type 1) for consecutive appends."""
    parts = [b"\x01", UINT64.pack(len(message.entries))]
    for entry in message.entries:
        row = raft_pb2.Entry(Term=entry.term, Index=entry.index, Data=entry.data)
        parts += [UINT64.pack(row.ByteSize()), row.SerializeToString()]
    return b"".join((*parts, UINT64.pack(message.commit)))


@pytest.mark.slow
@given(
    st.lists(st.lists(st.binary(max_size=40), max_size=3), min_size=1),
    st.integers(1, 50),
)
def test_compact_appends_are_expanded(
    batches: list[list[bytes]], chunk_size: int
) -> None:
    """Compact appends decode to full messages, however the input is split.

    Heartbeats in between are skipped.
    """
    index, sent, stream = 3, [], b""
    for number, data in enumerate(batches):
        message = append(index, index, *data)
        index += len(data)
        sent.append(message)
        encoded = AppendStream.frame(encode_message(message))
        stream += encode_compact(message) if number else encoded
        stream += AppendStream.heartbeat
    reader = AppendStream(LOCAL, REMOTE, LIMIT)
    received = list(map(decode_message, feed(reader, stream, chunk_size)))
    assert received == sent


@given(st.lists(st.binary(max_size=40)), st.integers(1, 50))
def test_message_stream_round_trip(payloads: list[bytes], chunk_size: int) -> None:
    """The message stream delivers every payload except heartbeats."""
    stream = b"".join(
        MessageStream.frame(data) + MessageStream.heartbeat for data in payloads
    )
    reader = MessageStream(LOCAL, REMOTE, LIMIT)
    received = feed(reader, stream, chunk_size)
    assert received == [data for data in payloads if data != b"\x08\x08"]


@pytest.mark.parametrize(
    "data",
    [
        b"\x03",
        b"\x02" + UINT64.pack(LIMIT + 1),
        b"\x02" + UINT64.pack(1) + b"\xff\x01" + UINT64.pack(0),
        b"\x01" + UINT64.pack(1) + UINT64.pack(LIMIT + 1),
    ],
    ids=["type", "size", "message before entries", "entry"],
)
def test_invalid_input_is_rejected(data: bytes) -> None:
    """Input that etcd would never send raises ``ProtocolError``."""
    with pytest.raises(ProtocolError):
        AppendStream(LOCAL, REMOTE, LIMIT).feed(data)
