"""Tests for watch resumption, using both fixed scenarios and random disconnects."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import count
from random import Random
from typing import Any, cast

import pytest

from revstore import errors
from revstore.proto import rpc_pb2
from revstore_library.client.watch_session import ClientWatch, WatchSession
from revstore_library.store.values import WatchBatch
from tests.plugins.library.client.fakes import (
    event_responses,
    raises_api_error,
    watch_rejection,
    watch_response,
)


class RecordingSession(WatchSession):
    """A connected session that queues its requests in ``sent``."""

    def __init__(self, has_credentials: bool = False) -> None:
        super().__init__(has_credentials)
        self.sent: deque[rpc_pb2.WatchRequest] = deque()
        self.reconnect()

    def reconnect(self) -> list[int]:
        """Replace the stream, and return the revisions that the watches resume from."""
        self.handle_disconnect()
        self.sent.clear()
        self.handle_connect(self.sent.append)
        return [request.create_request.start_revision for request in self.sent]

    def watch(self, start: int, key: bytes = b"k") -> ClientWatch:
        request = rpc_pb2.WatchCreateRequest(key=key, start_revision=start)
        watch = ClientWatch(request, lambda: None)
        self.add(watch)
        return watch

    def receive(self, revision: int, events: Sequence[int] = (), **fields: Any) -> None:
        self.handle_response(watch_response(revision, events, **fields))


def open_session(start: int) -> tuple[RecordingSession, ClientWatch]:
    """Return a session with one watch, created at revision 10."""
    session = RecordingSession()
    watch = session.watch(start)
    assert session.sent.pop().create_request.start_revision == start
    session.receive(10, created=True)
    assert watch.created
    return session, watch


def batches(watch: ClientWatch) -> list[list[int]]:
    """Return the event revisions in each batch delivered so far."""
    items = [item for item in watch.items if isinstance(item, WatchBatch)]
    return [[event.revision for event in item.events] for item in items]


def test_start_revision_is_pinned_on_creation() -> None:
    """A watch with no start revision is pinned to one when the server creates it."""
    session, _ = open_session(0)
    session.watch(0)
    assert session.reconnect() == [11, 0]


def test_resumes_after_last_event() -> None:
    """The header revision is ignored, and events the server repeats are dropped."""
    session, watch = open_session(5)
    session.receive(90, [5, 6, 6])
    assert session.reconnect() == [7]
    session.receive(90, created=True)
    session.receive(90, [6, 7])
    assert batches(watch) == [[5, 6, 6], [7]]


@pytest.mark.parametrize("watch_id", [0, -1])
@pytest.mark.parametrize(("start", "resume_at"), [(5, 21), (100, 100)])
def test_progress_notifications(start: int, resume_at: int, watch_id: int) -> None:
    """Progress applies only to created watches, and never moves one backwards."""
    session, watch = open_session(start)
    session.request_progress()
    pending = session.watch(5)
    session.receive(20, watch_id=watch_id)
    assert watch.items[-1] == WatchBatch(20, ())
    assert not pending.items
    session.receive(15, watch_id=watch_id)
    assert session.reconnect() == [resume_at, 5]


def test_fragments() -> None:
    """Fragments are delivered as one batch, or discarded on disconnect."""
    session, watch = open_session(5)
    session.receive(9, [5, 6], fragment=True)
    session.receive(9, [6, 7])
    session.receive(9, [8], fragment=True)
    assert batches(watch) == [[5, 6, 6, 7]]
    assert session.reconnect() == [8]


def test_rejection_applies_to_oldest_request() -> None:
    """Rejections carry no watch ID, but arrive in request order."""
    session = RecordingSession()
    first, second = session.watch(1), session.watch(2)
    session.handle_response(watch_rejection("denied"))
    session.receive(3, created=True)
    assert (str(first.error), first.created, second.created) == ("denied", False, True)


def test_remove_cancels_on_server() -> None:
    """The watch is canceled as soon as it has an ID, and later events are dropped."""
    session, watch = open_session(5)
    session.remove(watch)
    assert session.sent.pop() == rpc_pb2.WatchRequest(cancel_request={"watch_id": 0})
    session.receive(9, [6])
    assert not batches(watch)
    session.remove(session.watch(5))
    session.receive(9, watch_id=4, created=True)
    _create, cancel = session.sent
    assert cancel.cancel_request.watch_id == 4
    assert not session.watches


def test_suspend() -> None:
    """A suspended watch stays canceled on the server until its reader catches up."""
    session, watch = open_session(5)
    session.receive(9, [5])
    session.suspend(watch)
    assert session.sent.pop().HasField("cancel_request")
    session.receive(9, [6])
    assert batches(watch) == [[5]]
    assert session.reconnect() == []
    session.acknowledge(watch, len(watch.items))
    assert session.sent.pop().create_request.start_revision == 6


@pytest.mark.parametrize("is_answered", [False, True])
def test_progress_request_survives_a_suspension(is_answered: bool) -> None:
    """The server drops the request with the watcher, so it is sent again."""
    session, watch = open_session(5)
    session.request_progress()
    if is_answered:
        session.receive(10, watch_id=-1)
    session.suspend(watch)
    session.acknowledge(watch, len(watch.items))
    session.sent.clear()
    session.receive(10, created=True)
    repeated = [request.HasField("progress_request") for request in session.sent]
    assert repeated == ([] if is_answered else [True])


def test_rejected_token() -> None:
    """The watch resumes if the client has credentials, and fails otherwise."""
    text = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    session = RecordingSession(has_credentials=True)
    session.watch(4)
    with raises_api_error(errors.INVALID_AUTH_TOKEN):
        session.handle_response(watch_rejection(text))
    assert session.reconnect() == [4]
    anonymous = RecordingSession()
    watch = anonymous.watch(4)
    anonymous.handle_response(watch_rejection(text))
    assert str(watch.error) == text


def test_watch_ids_are_per_stream() -> None:
    """Stale IDs are ignored; a failed watch does not affect another with its old ID."""
    session = RecordingSession()
    first, second = session.watch(5), session.watch(5)
    session.receive(9, watch_id=7, created=True)
    session.receive(9, watch_id=0, created=True)
    session.reconnect()
    session.receive(9, [5], watch_id=7)
    session.receive(9, watch_id=0, created=True)
    session.handle_response(watch_rejection("denied"))
    assert str(second.error) == "denied"
    session.receive(9, [7], watch_id=0)
    assert (batches(first), first.next_revision) == ([[7]], 8)


class ModelServer:
    """Sends complete revisions in randomly sized and fragmented batches."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.history: list[tuple[int, bytes]] = []
        self.revision = 1

    def write(self) -> None:
        self.revision += 1
        for _ in range(self.random.randint(1, 3)):
            self.history.append((self.revision, self.random.choice([b"a", b"b"])))

    def events(self, key: bytes, first: int, last: int) -> list[int]:
        return [rev for rev, k in self.history if k == key and first <= rev <= last]

    def serve(self, session: RecordingSession) -> Iterator[object]:
        """Serve one stream, sending at most one message per step."""
        watchers: dict[int, tuple[bytes, int]] = {}
        for new_id in count():
            if session.sent and session.sent[0].HasField("cancel_request"):
                del watchers[session.sent.popleft().cancel_request.watch_id]
            elif session.sent:
                create = session.sent.popleft().create_request
                start = create.start_revision or self.revision + 1
                watchers[new_id] = (create.key, start)
                session.receive(self.revision, watch_id=new_id, created=True)
            elif watchers:
                watch_id, (key, start) = self.random.choice(list(watchers.items()))
                last = self.random.randint(min(start, self.revision), self.revision)
                watchers[watch_id] = (key, last + 1)
                if start > last:
                    session.receive(last, watch_id=watch_id)
                events = self.events(key, start, last)
                parts = event_responses(self.revision, watch_id, events, self.random)
                yield from map(session.handle_response, parts)
            yield None


@pytest.mark.parametrize("seed", range(60))
def test_random_disconnects(seed: int) -> None:
    """Every reader receives every event for its key exactly once, in order."""
    random, session = Random(seed), RecordingSession()
    server = ModelServer(random)
    stream = None
    session.handle_disconnect()
    actions = ["write", "deliver", "break", "open", "add", "suspend", "resume"]
    for action in random.choices(actions, [4, 12, 1, 3, 1, 1, 2], k=300):
        watches = list(session.watches)
        if action == "write":
            server.write()
        elif action == "deliver" and stream is not None:
            next(stream)
        elif action == "break":
            stream = None
            session.handle_disconnect()
        elif action == "open" and stream is None:
            session.reconnect()
            stream = server.serve(session)
        elif action == "add" and len(watches) < 4:
            start = random.choice([0, 1, server.revision])
            session.watch(start, random.choice([b"a", b"b"]))
        elif action == "suspend" and watches:
            session.suspend(random.choice(watches))
        elif action == "resume" and watches:
            session.acknowledge(random.choice(watches), 0)
    session.reconnect()
    stream = server.serve(session)
    assert session.watches
    for watch in session.watches:
        session.acknowledge(watch, 0)
        for _ in range(200):
            next(stream)
        first = cast(int, watch.items[0]) + 1
        received = [revision for batch in batches(watch) for revision in batch]
        assert received == server.events(watch.request.key, first, server.revision)
