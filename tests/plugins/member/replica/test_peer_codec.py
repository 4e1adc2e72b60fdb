"""Raft messages are encoded exactly as in etcd, and validated on decoding."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from revstore.errors import TransportError
from revstore.interfaces.consensus import Message, MessageType, Snapshot
from revstore.interfaces.peers import Lane
from revstore.proto import raft_pb2
from revstore.types import ConfState, Entry, EntryType, SnapshotMeta
from revstore_member.replica.peers.codec import (
    SENT_TYPES,
    MessageEncoder,
    decode_message,
    encode_message,
    message_lane,
)
from revstore_net.peers.backoff import Backoff

NUMBERS = st.integers(0, 2**64 - 1)
IDS = st.lists(NUMBERS, max_size=4).map(tuple)
ENTRIES = st.builds(
    Entry, NUMBERS, NUMBERS, st.binary(max_size=300), st.sampled_from(EntryType)
)
CONF_STATES = st.builds(ConfState, IDS, IDS, IDS, IDS, st.booleans())
METAS = st.builds(SnapshotMeta, NUMBERS, NUMBERS, CONF_STATES)
SNAPSHOTS = st.builds(Snapshot, METAS, st.binary(max_size=50))


def messages(responses: st.SearchStrategy[object]) -> st.SearchStrategy[Message]:
    """Generate valid messages."""
    return st.builds(
        Message,
        type=st.sampled_from(sorted(SENT_TYPES)),
        to=NUMBERS,
        sender=NUMBERS,
        term=NUMBERS,
        log_term=NUMBERS,
        index=NUMBERS,
        entries=st.lists(ENTRIES, max_size=4).map(tuple),
        commit=NUMBERS,
        vote=NUMBERS,
        snapshot=st.none() | SNAPSHOTS,
        reject=st.booleans(),
        reject_hint=NUMBERS,
        context=st.binary(max_size=40),
        responses=responses,
    )


def to_protobuf(message: Message) -> raft_pb2.Message:
    """Build a reference message with every field that gogoproto always writes."""
    result = raft_pb2.Message(
        type=int(message.type),  # type: ignore[arg-type] # open enum
        to=message.to,
        term=message.term,
        logTerm=message.log_term,
        index=message.index,
        commit=message.commit,
        vote=message.vote,
        reject=message.reject,
        rejectHint=message.reject_hint,
        context=message.context or None,
        responses=map(to_protobuf, message.responses),
    )
    setattr(result, "from", message.sender)
    for entry in message.entries:
        item = result.entries.add(
            Type=int(entry.type), Term=entry.term, Index=entry.index
        )
        if entry.data:
            item.Data = entry.data
    if message.snapshot is not None:
        snapshot = result.snapshot
        if message.snapshot.data:
            snapshot.data = message.snapshot.data
        meta, conf = message.snapshot.meta, message.snapshot.meta.conf_state
        snapshot.metadata.index = meta.index
        snapshot.metadata.term = meta.term
        snapshot.metadata.conf_state.auto_leave = conf.auto_leave
        snapshot.metadata.conf_state.voters.extend(conf.voters)
        snapshot.metadata.conf_state.learners.extend(conf.learners)
        snapshot.metadata.conf_state.voters_outgoing.extend(conf.voters_outgoing)
        snapshot.metadata.conf_state.learners_next.extend(conf.learners_next)
    return result


@pytest.mark.slow
@settings(max_examples=150)
@given(messages(st.lists(messages(st.just(())), max_size=2).map(tuple)))
def test_matches_protobuf(message: Message) -> None:
    """The encoder produces the same bytes as protobuf, and decoding round-trips."""
    result = encode_message(message)
    assert result == to_protobuf(message).SerializeToString()
    assert decode_message(result) == message


@pytest.mark.parametrize("middle", [127, 16_383, 16_384, 2 * 16_384, 2**21, 2**63])
def test_varint_boundaries(middle: int) -> None:
    """Entries are encoded correctly where an index or length needs another byte."""
    sizes = [0, 1, 117, 127, 128, 16_370, 16_383, 16_384]
    entries = tuple(
        Entry(4, middle - 4 + number, b"x" * size) for number, size in enumerate(sizes)
    )
    message = Message(MessageType.APP, to=2, term=4, entries=entries)
    assert encode_message(message) == to_protobuf(message).SerializeToString()


def test_heartbeat_bytes() -> None:
    """A heartbeat matches etcd's encoding byte for byte."""
    message = Message(MessageType.HEARTBEAT, to=2, sender=1, term=5, commit=300)
    assert encode_message(message).hex(" ") == (
        "08 08 10 02 18 01 20 05 28 00 30 00 40 ac 02 50 00 58 00 68 00"
    )


def test_encoded_entries_are_cached() -> None:
    """Encoded bytes are shared only between messages with the same entries."""
    encoder = MessageEncoder()
    entries = tuple(Entry(2, index, b"x" * 100) for index in range(5, 9))

    def encoded_entries(entries: tuple[Entry, ...], to: int) -> bytes:
        message = Message(MessageType.APP, to=to, term=2, entries=entries)
        result = encoder.encode(message)
        assert decode_message(result) == message
        return encoder._blob

    shared = encoded_entries(entries, 2)
    assert encoded_entries(entries[:], 3) is shared
    assert encoded_entries((*entries,), 4) is shared
    assert encoded_entries(entries[1:], 2) is not shared
    assert encoded_entries((Entry(3, 5, b"y"), *entries[1:]), 2) is not shared


def test_forwarded_proposals_are_not_cached() -> None:
    """Entries without an index bypass the cache."""
    encoder = MessageEncoder()
    first, last = Entry(0, 0, b"first"), Entry(0, 0, b"last")
    for middle in (b"one", b"two"):
        entries = (first, Entry(0, 0, middle), last)
        message = Message(MessageType.PROP, entries=entries)
        assert decode_message(encoder.encode(message)).entries == entries


@pytest.mark.parametrize("kind", sorted(set(MessageType) - SENT_TYPES))
def test_local_messages_are_rejected(kind: MessageType) -> None:
    """Message types that are only used within a member are rejected."""
    with pytest.raises(TransportError, match="local or unknown"):
        decode_message(encode_message(Message(kind)))


def test_entry_types() -> None:
    """An unknown type is rejected; a missing one means NORMAL, as in etcd 3.7."""
    with pytest.raises(TransportError, match="unknown type"):
        decode_message(b"\x08\x03\x3a\x06\x08\x09\x10\x01\x18\x01")
    result = decode_message(b"\x08\x03\x3a\x04\x10\x01\x18\x01")
    assert result.entries == (Entry(1, 1),)


@settings(max_examples=150)
@given(st.binary(max_size=60))
@example(b"")
@example(b"\x08\x63")  # Unknown type.
@example(b"\x10\x02")  # No type.
@example(b"\xff")
@example(b"\x08\x03\x3a\x05\x08")  # Truncated entry.
@example(b"\x08\x08" * 9)
def test_arbitrary_bytes(payload: bytes) -> None:
    """Any input either decodes to a valid message or raises TransportError."""
    with suppress(TransportError):
        assert decode_message(payload).type in SENT_TYPES


def test_lanes() -> None:
    """Entries use the LOG lane, snapshots BULK, and everything else CONTROL."""
    lanes = {kind: message_lane(Message(kind)) for kind in SENT_TYPES}
    assert lanes.pop(MessageType.APP) is Lane.LOG
    assert lanes.pop(MessageType.PROP) is Lane.LOG
    assert lanes.pop(MessageType.SNAP) is Lane.BULK
    assert set(lanes.values()) == {Lane.CONTROL}


def test_backoff() -> None:
    """Delays double up to the limit, with up to 50% jitter, until they are reset."""
    backoff = Backoff(0.1, 1.0, Random(7))
    steps = [0.1, 0.2, 0.4, 0.8, 1.0, 1.0]
    pauses = [backoff.next_delay_s() for _ in steps]
    for pause, step in zip(pauses, steps, strict=True):
        assert step / 2 <= pause <= step
    assert len({pause / step for pause, step in zip(pauses, steps, strict=True)}) > 1
    backoff.reset()
    assert backoff.next_delay_s() <= 0.1
    backoff.jump_to_max()
    assert backoff.next_delay_s() >= 0.5
    assert [Backoff(0.1, 1.0, Random(7)).next_delay_s()] == pauses[:1]
