"""The Watch service: rejections, backpressure and malformed input."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from revstore import errors
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as r
from revstore.proto.auth_pb2 import Permission
from revstore_member.api import watch as watch_api
from revstore_member.api.inprocess import DirectStream, open_stream
from tests.support.members.fake import FakeMember


def watch(stream: DirectStream, key: bytes, end: bytes = b"") -> None:
    create = r.WatchCreateRequest(key=key, range_end=end)
    stream.push(r.WatchRequest(create_request=create).SerializeToString())


def open_watch(
    member: FakeMember, metadata: Mapping[str, str] = {}, capacity: int = 64
) -> DirectStream:
    """Open a Watch stream, scheduling the hub's work on the member."""
    member.hub.work_added.add(lambda: member.schedule(lambda: step(member)))
    return open_stream(member.services, watch_api.WATCH, metadata, capacity)


def step(member: FakeMember) -> None:
    if member.hub.step():
        member.schedule(lambda: step(member))


def receive(member: FakeMember, stream: DirectStream) -> list[r.WatchResponse]:
    member.run()
    return [r.WatchResponse.FromString(message) for message in stream.take_all()]


def test_malformed_request_ends_stream(member: FakeMember) -> None:
    """Malformed bytes fail the stream with INVALID_ARGUMENT and drop its watchers."""
    stream = open_watch(member)
    watch(stream, b"a")
    stream.push(b"\xff\xff")
    assert stream.closed
    assert stream.error is not None
    assert stream.error.code == errors.Code.INVALID_ARGUMENT
    assert member.hub.watcher_count == 0


def test_half_close_keeps_the_watchers(member: FakeMember) -> None:
    """A half-closed stream still receives events, as in etcd."""
    stream = open_watch(member)
    watch(stream, b"a")
    stream.half_close()
    member.put(b"a")
    assert len(receive(member, stream)) == 2
    stream.cancel()
    assert member.hub.watcher_count == 0


def test_slow_client_catches_up(member: FakeMember) -> None:
    """Delivery to a full stream pauses without losing events."""
    stream = open_watch(member, capacity=4)
    watch(stream, b"a")
    for _ in range(50):
        member.put(b"a")
    assert len(stream.queue) == 4
    responses = []
    while more := receive(member, stream):
        responses += more
    revisions = [event.kv.mod_revision for m in responses for event in m.events]
    assert revisions == list(range(2, 52))


def test_unread_responses_are_bounded(
    member: FakeMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client that keeps sending requests but never reads is disconnected."""
    monkeypatch.setattr(watch_api, "UNREAD_RESPONSES_MAX", 10)
    stream = open_watch(member, capacity=3)
    for _ in range(13):
        watch(stream, b"a")
    assert not stream.closed
    stream.take_all()
    for _ in range(13):
        watch(stream, b"a")
    assert not stream.closed
    watch(stream, b"a")
    watch(stream, b"a")
    assert stream.error == errors.TOO_MANY_REQUESTS
    assert member.hub.watcher_count == 0


# Permissions.


@pytest.fixture
def token(member: FakeMember) -> str:
    """Enable auth and return a token for a user who may read [k, l)."""
    member.add_role("some", (Permission.READ, b"k", b"l"))
    member.add_user("u", "p", "some")
    member.enable_auth()
    return member.log_in("u", "p")


@pytest.mark.parametrize(
    ("key", "range_end"),
    [
        (b"a", b""),
        (b"k", b"m"),
        # GHSA-xg4h-6gfc-h4m8: an open range end was treated as empty.
        (b"k", b"\0"),
        (b"", b""),
        (b"\0", b"\0"),
    ],
)
def test_watch_needs_read_permission(
    member: FakeMember, token: str, key: bytes, range_end: bytes
) -> None:
    """An unauthorized watch is canceled immediately, with etcd's error message."""
    stream = open_watch(member, {"token": token})
    watch(stream, key, range_end)
    (response,) = receive(member, stream)
    assert response.cancel_reason.startswith("rpc error: code = PermissionDenied")
    assert not stream.closed
    assert member.hub.watcher_count == 0
    watch(stream, b"k", b"l")
    assert [message.created for message in receive(member, stream)] == [True]
    assert member.hub.watcher_count > 0


def test_go_code_names() -> None:
    """Status codes use Go's spelling."""
    names = [
        watch_api.status_text(ApiError(code, "x")).split()[4] for code in errors.Code
    ]
    assert names == [
        "OK",
        "Canceled",
        "Unknown",
        "InvalidArgument",
        "DeadlineExceeded",
        "NotFound",
        "AlreadyExists",
        "PermissionDenied",
        "ResourceExhausted",
        "FailedPrecondition",
        "Aborted",
        "OutOfRange",
        "Unimplemented",
        "Internal",
        "Unavailable",
        "DataLoss",
        "Unauthenticated",
    ]
