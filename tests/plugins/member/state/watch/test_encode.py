"""The hand-written response encoder, checked against protobuf."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from revstore.proto import kv_pb2, rpc_pb2
from revstore.types import Event
from revstore_member.state.watch import encode
from revstore_member.state.watch.stream import make_spec
from tests.plugins.member.state.watch.support import RecordingStore, create

IDS = st.integers(-(2**63), 2**63 - 1)


@given(IDS, st.integers(1, 2**62), st.text(max_size=200))
def test_control_fields(watch_id: int, revision: int, reason: str) -> None:
    """Hand-encoded fields round-trip and match protobuf's encoding."""
    body = encode.id_field(watch_id) + encode.CREATED + encode.CANCELED
    body += encode.compact_revision_field(revision)
    body += (encode.reason_field(reason) if reason else b"") + encode.FRAGMENT
    message = rpc_pb2.WatchResponse(
        watch_id=watch_id,
        created=True,
        canceled=True,
        compact_revision=revision,
        cancel_reason=reason,
        fragment=True,
    )
    assert body == message.SerializeToString()


PAIRS = st.builds(
    kv_pb2.KeyValue,
    key=st.binary(min_size=1, max_size=300),
    value=st.binary(max_size=300),
    create_revision=st.integers(1, 2**40),
    mod_revision=st.integers(1, 2**40),
    version=st.integers(1, 300),
    lease=st.integers(-5, 5),
)


@given(PAIRS, st.none() | PAIRS, st.booleans())
def test_events(
    pair: kv_pb2.KeyValue, previous: kv_pb2.KeyValue | None, deleted: bool
) -> None:
    """Events are encoded exactly as protobuf encodes them."""
    if deleted:
        revision = pair.mod_revision
        row = kv_pb2.KeyValue(key=pair.key).SerializeToString()
        pair = kv_pb2.KeyValue(key=pair.key, mod_revision=revision)
    else:
        row = pair.SerializeToString()
    event = Event(pair.mod_revision, 0, pair.key, row, deleted)
    kind = "DELETE" if deleted else "PUT"
    message = kv_pb2.Event(type=kind, kv=pair, prev_kv=previous)
    data = encode.event_field(
        event, None if previous is None else previous.SerializeToString()
    )
    assert data == rpc_pb2.WatchResponse(events=[message]).SerializeToString()


@pytest.mark.slow
@given(
    st.lists(st.lists(st.integers(0, 400), min_size=1, max_size=5), max_size=8),
    st.booleans(),
    st.integers(0, 1500),
    st.integers(1, 1500),
)
def test_pieces_and_fragments(
    revisions: list[list[int]], fragment: bool, merged_bytes: int, fragment_bytes: int
) -> None:
    """Splitting neither loses nor duplicates events.

    Only fragments split a revision, and they stay within the size limit unless a single
    event exceeds it.
    """
    store = RecordingStore()
    for sizes in revisions:
        store.write([(b"k%d" % n, b"x" * size) for n, size in enumerate(sizes)])
    events = store.drain_events()
    batch = encode.Batch(events, store)
    pieces = batch.pieces(
        range(len(events)),
        make_spec(create(b"k", b"l", fragment=fragment)),
        merged_bytes_max=merged_bytes,
        fragment_bytes=fragment_bytes,
    )
    whole = b"".join(encode.event_field(event, None) for event in events)
    assert b"".join(piece.body for piece in pieces) == whole
    seen: set[int] = set()
    for piece in pieces:
        message = rpc_pb2.WatchResponse.FromString(piece.body)
        piece_revisions = [event.kv.mod_revision for event in message.events]
        assert (piece.first, piece.last) == (piece_revisions[0], piece_revisions[-1])
        if piece.first != piece.last:
            assert len(piece.body) <= merged_bytes
            assert not piece.fragments
        assert seen.isdisjoint(piece_revisions)
        seen.update(piece_revisions)
        if not fragment:
            assert not piece.fragments
        if not piece.fragments:
            small = len(piece.body) < fragment_bytes
            assert small or not fragment or len(piece_revisions) == 1
            continue
        assert b"".join(piece.fragments) == piece.body
        for part in piece.fragments:
            count = len(rpc_pb2.WatchResponse.FromString(part).events)
            assert len(part) < fragment_bytes or count == 1


def test_compacted_previous_pair_is_left_out() -> None:
    """Events at the compact revision omit the previous pair, even if it is known."""
    old = kv_pb2.KeyValue(key=b"a", create_revision=2, mod_revision=2, version=1)
    new = kv_pb2.KeyValue(key=b"a", create_revision=2, mod_revision=3, version=2)
    newer = kv_pb2.KeyValue(key=b"a", create_revision=2, mod_revision=4, version=3)
    rows = [event.SerializeToString() for event in (old, new, newer)]
    events = [
        Event(3, 0, b"a", rows[1], False, rows[0]),
        Event(4, 0, b"a", rows[2], False, None),
    ]
    batch = encode.Batch(events, RecordingStore(), floor=3)
    assert batch.encode([0, 1], previous=True) == [
        encode.event_field(events[0], None),
        encode.event_field(events[1], rows[1]),
    ]
