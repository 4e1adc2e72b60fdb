"""Records and entries match etcd's protobuf encoding."""

from __future__ import annotations

import struct
from contextlib import suppress

import google_crc32c
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.proto import raft_pb2, record_pb2
from revstore.types import ConfState, Entry, EntryType, HardState, SnapshotMeta
from revstore_wal import decode, encode
from revstore_wal.encode import CRC, METADATA, SNAPSHOT, STATE

U64 = st.integers(0, (1 << 64) - 1)
IDS = st.lists(U64, max_size=3).map(tuple)


def read_records(data: bytes) -> list[record_pb2.Record]:
    """Decode records independently of the code under test."""
    records = []
    while data:
        (word,) = struct.unpack("<Q", data[:8])
        size = word & 0xFFFFFFFFFFFFFF
        pad = -size % 8
        assert word >> 56 == (0x80 | pad if pad else 0)
        assert data[8 + size : 8 + size + pad] == bytes(pad)
        payload = data[8 : 8 + size]
        record = record_pb2.Record.FromString(payload)
        assert record.SerializeToString() == payload
        records.append(record)
        data = data[8 + size + pad :]
    return records


@pytest.mark.slow
@given(
    first=st.integers(1, 1 << 63),
    bodies=st.lists(
        st.tuples(U64, st.sampled_from(EntryType), st.binary(max_size=300)),
        min_size=1,
        max_size=8,
    ),
    large=st.integers(0, 6000),
    crc=st.integers(0, (1 << 32) - 1),
)
def test_entries_match_protobuf(
    first: int, bodies: list[tuple[int, EntryType, bytes]], large: int, crc: int
) -> None:
    """Entries match the protobuf encoding and survive a round trip."""
    bodies[0] = (*bodies[0][:2], bytes(large))
    entries = [
        Entry(term, first + n, data, kind)
        for n, (term, kind, data) in enumerate(bodies)
    ]
    encoded = encode.encode_entries(entries, crc, 1 << 20)
    data = b"".join(encoded.pieces)
    assert len(data) == encoded.size
    for entry, record in zip(entries, read_records(data), strict=True):
        message = raft_pb2.Entry(
            Type=raft_pb2.EntryType.Name(entry.type), Term=entry.term, Index=entry.index
        )
        if entry.data:
            message.Data = entry.data
        assert record.type == encode.ENTRY
        assert sorted(record.data) == sorted(message.SerializeToString())
        assert raft_pb2.Entry.FromString(record.data) == message
        crc = google_crc32c.extend(crc, record.data)
        assert record.crc == crc
        assert decode.read_entry(record.data) == entry
    assert encoded.crc == crc


@given(term=U64, vote=U64, commit=U64)
def test_hard_states_match_protobuf(term: int, vote: int, commit: int) -> None:
    """All three fields are present, even if they are zero."""
    data = encode.encode_state(HardState(term, vote, commit))
    message = raft_pb2.HardState(term=term, vote=vote, commit=commit)
    assert data == message.SerializeToString()
    assert decode.read_state(data) == HardState(term, vote, commit)


@given(
    index=U64, term=U64, conf=st.builds(ConfState, IDS, IDS, IDS, IDS, st.booleans())
)
def test_snapshot_markers_match_protobuf(
    index: int, term: int, conf: ConfState
) -> None:
    """Index and term are always present. An empty membership is omitted."""
    meta = SnapshotMeta(index, term, conf)
    data = encode.encode_snapshot(meta)
    message = record_pb2.Snapshot(index=index, term=term)
    if conf != ConfState():
        message.conf_state.CopyFrom(raft_pb2.ConfState(**msgspec.structs.asdict(conf)))
    assert data == message.SerializeToString()
    assert decode.read_snapshot(data) == meta


def test_file_preamble() -> None:
    """A file starts with the rolling checksum and state, so it is self-contained."""
    preamble, crc = encode.encode_preamble(
        77, b"meta", HardState(3, 2, 1), SnapshotMeta(9, 2, ConfState((1,)))
    )
    records = read_records(preamble)
    assert [record.type for record in records] == [CRC, METADATA, STATE, SNAPSHOT, CRC]
    assert records[0].crc == 77
    assert not records[0].HasField("data")
    assert records[-1].crc == crc == records[-2].crc


@given(data=st.binary(max_size=120), crc=st.integers(0, (1 << 32) - 1))
def test_random_bytes_raise_only_expected_errors(data: bytes, crc: int) -> None:
    """For random bytes, the decoder raises only FrameError and MalformedError."""
    for offset in range(0, len(data), 8):
        with suppress(decode.FrameError):
            decode.read_frame(data, offset, len(data), crc)
    for read in (decode.read_entry, decode.read_state, decode.read_snapshot):
        with suppress(decode.MalformedError):
            read(data)


def test_moved_batch_header_is_rejected() -> None:
    """A batch header is valid only at its own offset."""
    header = encode.encode_batch_header(0, 64, 100, 5)
    frame = decode.read_frame(bytes(64) + header, 64, 64 + len(header), 5)
    assert decode.read_batch_header(frame) == decode.BatchHeader(0, 64, 100)
    moved = decode.read_frame(bytes(72) + header, 72, 72 + len(header), 5)
    with pytest.raises(decode.FrameError, match="header"):
        decode.read_batch_header(moved)
