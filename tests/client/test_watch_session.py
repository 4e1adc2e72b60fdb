"""Watch resumption tests: single cases and a model server with random disconnects."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from random import Random

import pytest

from revstore.client.watch_session import (
    Created,
    Deliver,
    Effect,
    Ended,
    Send,
    TokenRejected,
    WatchSession,
)
from revstore.proto import kv_pb2, rpc_pb2

COMPACTED = "mvcc: required revision has been compacted"


def create_request(start: int = 0, key: bytes = b"k") -> rpc_pb2.WatchCreateRequest:
    """Return a request to watch one key."""
    return rpc_pb2.WatchCreateRequest(key=key, start_revision=start)


def response(
    *,
    revision: int,
    watch_id: int = 0,
    events: Sequence[int] = (),
    created: bool = False,
    canceled: bool = False,
    fragment: bool = False,
    compact: int = 0,
    reason: str = "",
) -> bytes:
    """Encode a response; ``events`` are revisions."""
    message = rpc_pb2.WatchResponse(
        watch_id=watch_id,
        created=created,
        canceled=canceled,
        fragment=fragment,
        compact_revision=compact,
        cancel_reason=reason,
        events=[
            kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", mod_revision=revision))
            for revision in events
        ],
    )
    message.header.revision = revision
    return message.SerializeToString()


def sent_requests(effects: Sequence[Effect]) -> list[rpc_pb2.WatchRequest]:
    """Return the requests among the effects."""
    return [
        rpc_pb2.WatchRequest.FromString(effect.message)
        for effect in effects
        if isinstance(effect, Send)
    ]


def start_revisions(effects: Sequence[Effect]) -> list[int]:
    """Return the start revisions of the create requests among the effects."""
    return [request.create_request.start_revision for request in sent_requests(effects)]


def open_session(start: int = 0, *, revision: int = 10) -> tuple[WatchSession, int]:
    """Return a session with one created watch."""
    session = WatchSession()
    number, effects = session.add(create_request(start))
    assert effects == []
    assert start_revisions(session.handle_opened()) == [start]
    effects = session.handle_message(response(revision=revision, created=True))
    assert effects == [Created(number)]
    return session, number


def delivered_revisions(effects: Sequence[Effect]) -> list[int]:
    """Return the revisions of all delivered events."""
    return [
        event.revision
        for effect in effects
        if isinstance(effect, Deliver)
        for event in effect.events
    ]


def test_a_watch_without_start_keeps_its_first_revision() -> None:
    """A watch created at revision 10 resumes at 11 after a disconnect, so that no event
    in between is lost."""
    session, number = open_session()
    session.handle_lost()
    assert start_revisions(session.handle_opened()) == [11]
    assert session.next_revision(number) == 11


def test_an_unacknowledged_watch_has_no_start_revision() -> None:
    """If the stream broke before the watch was created, it is created again without a
    start revision."""
    session = WatchSession()
    session.add(create_request())
    assert start_revisions(session.handle_opened()) == [0]
    session.handle_lost()
    assert start_revisions(session.handle_opened()) == [0]


def test_a_watch_resumes_after_its_last_event() -> None:
    """The header revision is not used, since events before it may still follow."""
    session, _ = open_session(5)
    assert delivered_revisions(
        session.handle_message(response(revision=90, events=[5, 6, 6]))
    ) == [
        5,
        6,
        6,
    ]
    session.handle_lost()
    assert start_revisions(session.handle_opened()) == [7]


def test_no_event_is_delivered_twice() -> None:
    """Events that the server repeats after a disconnect are dropped."""
    session, _ = open_session(5)
    session.handle_message(response(revision=6, events=[5, 6]))
    session.handle_lost()
    session.handle_opened()
    session.handle_message(response(revision=9, created=True))
    assert delivered_revisions(
        session.handle_message(response(revision=9, events=[6, 7]))
    ) == [7]


def test_progress_notifications_advance_a_watch() -> None:
    """After a disconnect the watch resumes after the newest progress notification."""
    session, number = open_session(5)
    assert session.handle_message(response(revision=20)) == [Deliver(number, 20, ())]
    session.handle_message(response(revision=15))
    session.handle_lost()
    assert start_revisions(session.handle_opened()) == [21]


def test_progress_of_the_stream_applies_to_created_watches() -> None:
    """A watch that is not created yet does not advance."""
    session, first = open_session(5)
    second, _ = session.add(create_request(5))
    effects = session.handle_message(response(revision=30, watch_id=-1))
    assert effects == [Deliver(first, 30, ())]
    assert session.next_revision(second) == 5


def test_progress_does_not_change_a_later_start() -> None:
    """A watch from revision 100 still starts there after a progress notification for
    revision 20."""
    session, _ = open_session(100)
    session.handle_message(response(revision=20))
    session.handle_lost()
    assert start_revisions(session.handle_opened()) == [100]


def test_fragments_are_delivered_together() -> None:
    """The fragments of a split response become one batch, and a disconnect discards
    them."""
    session, number = open_session(5)
    assert (
        session.handle_message(response(revision=9, events=[5, 6], fragment=True)) == []
    )
    effects = session.handle_message(response(revision=9, events=[6, 7]))
    assert delivered_revisions(effects) == [5, 6, 6, 7]
    session.handle_message(response(revision=9, events=[8], fragment=True))
    session.handle_lost()
    assert session.next_revision(number) == 8
    assert start_revisions(session.handle_opened()) == [8]


def test_compaction_ends_a_watch() -> None:
    """The effect has the revision to start from."""
    session, number = open_session(5)
    effects = session.handle_message(response(revision=0, canceled=True, compact=8))
    assert [type(effect) for effect in effects] == [Ended]
    assert isinstance(effects[0], Ended)
    assert (effects[0].number, effects[0].compact_revision) == (number, 8)
    assert "8" in effects[0].reason
    assert len(session) == 0


def test_a_failed_creation_belongs_to_the_oldest_request() -> None:
    """Responses to failed creations have no watch id, but arrive in the order of the
    requests."""
    session = WatchSession()
    session.handle_opened()
    first, _ = session.add(create_request(1))
    second, _ = session.add(create_request(2))
    rejection = response(
        revision=3, watch_id=-1, created=True, canceled=True, reason="denied"
    )
    assert session.handle_message(rejection) == [Ended(first, "denied", 0)]
    assert session.handle_message(response(revision=3, created=True)) == [
        Created(second)
    ]


def test_a_removed_watch_is_cancelled_at_the_server() -> None:
    """It is cancelled immediately, or as soon as its creation is acknowledged; later
    events are dropped."""
    session, number = open_session(5)
    requests = sent_requests(session.remove(number))
    assert [request.cancel_request.watch_id for request in requests] == [0]
    assert session.handle_message(response(revision=9, events=[6])) == []
    early, _ = session.add(create_request(5))
    assert session.remove(early) == []
    late = session.handle_message(response(revision=9, watch_id=4, created=True))
    assert [request.cancel_request.watch_id for request in sent_requests(late)] == [4]
    assert len(session) == 0


def test_suspended_watches_resume_where_they_stopped() -> None:
    """A suspended watch is cancelled at the server, and created again only when it is
    resumed."""
    session, number = open_session(5)
    session.handle_message(response(revision=9, events=[5]))
    assert len(sent_requests(session.suspend(number))) == 1
    assert session.handle_message(response(revision=9, events=[6])) == []
    session.handle_lost()
    assert session.handle_opened() == []
    assert start_revisions(session.resume(number)) == [6]


def test_a_rejected_token_ends_watches_only_without_credentials() -> None:
    """With credentials the token is renewed and the watch resumes; otherwise the watch
    ends."""
    text = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token"
    rejection = response(
        revision=3, watch_id=-1, created=True, canceled=True, reason=text
    )
    session = WatchSession(has_credentials=True)
    session.handle_opened()
    session.add(create_request(4))
    assert session.handle_message(rejection) == [TokenRejected(text)]
    session.handle_lost()
    assert start_revisions(session.handle_opened()) == [4]
    plain = WatchSession()
    plain.handle_opened()
    number, _ = plain.add(create_request(4))
    assert plain.handle_message(rejection) == [Ended(number, text, 0)]


def test_watch_ids_are_not_valid_on_the_next_stream() -> None:
    """Events with an old watch id are dropped, and a watch that ends does not affect
    the one that now has its old id."""
    session = WatchSession()
    session.handle_opened()
    first, _ = session.add(create_request(5))
    second, _ = session.add(create_request(5))
    session.handle_message(response(revision=9, watch_id=7, created=True))
    session.handle_message(response(revision=9, watch_id=0, created=True))
    session.handle_lost()
    session.handle_opened()
    assert session.handle_message(response(revision=9, watch_id=7, events=[5])) == []
    session.handle_message(response(revision=9, watch_id=0, created=True))
    rejection = response(
        revision=9, watch_id=-1, created=True, canceled=True, reason="denied"
    )
    assert session.handle_message(rejection) == [Ended(second, "denied", 0)]
    assert delivered_revisions(
        session.handle_message(response(revision=9, events=[7]))
    ) == [7]
    assert session.next_revision(first) == 8


class ModelServer:
    """The server's end of a stream, which sends complete revisions in batches of random
    size."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.history: list[tuple[int, bytes]] = []
        self.revision = 1
        self.inbox: deque[bytes] = deque()
        self.watchers: dict[int, tuple[bytes, int]] = {}
        self.next_id = 0

    def write(self) -> None:
        """Add a transaction with one to three events."""
        self.revision += 1
        for _ in range(self.random.randint(1, 3)):
            self.history.append((self.revision, self.random.choice([b"a", b"b"])))

    def break_stream(self) -> None:
        """Forget the state of the stream."""
        self.inbox.clear()
        self.watchers.clear()
        self.next_id = 0

    def step(self) -> bytes | None:
        """Return the next message, or None."""
        if self.inbox:
            return self._request(rpc_pb2.WatchRequest.FromString(self.inbox.popleft()))
        if not self.watchers:
            return None
        watch_id = self.random.choice(sorted(self.watchers))
        key, start = self.watchers[watch_id]
        pending = sorted({rev for rev, _ in self.history if rev >= start})
        if not pending:
            self.watchers[watch_id] = (key, max(start, self.revision + 1))
            return self._response(watch_id, [])
        last = self.random.choice(pending)
        events = [(rev, name) for rev, name in self.history if start <= rev <= last]
        self.watchers[watch_id] = (key, last + 1)
        return self._split(watch_id, [rev for rev, name in events if name == key])

    def _split(self, watch_id: int, events: list[int]) -> bytes | None:
        if not events:
            return None
        cut = self.random.randint(0, len(events) - 1)
        self.next_fragment = events[cut:]
        if cut == 0:
            return self._response(watch_id, events)
        self.inbox.appendleft(b"")
        self.fragmented_watch_id = watch_id
        return self._response(watch_id, events[:cut], fragment=True)

    def _request(self, request: rpc_pb2.WatchRequest) -> bytes | None:
        kind = request.WhichOneof("request_union")
        if kind is None:
            return self._response(self.fragmented_watch_id, self.next_fragment)
        if kind == "cancel_request":
            self.watchers.pop(request.cancel_request.watch_id, None)
            return None
        create = request.create_request
        watch_id, self.next_id = self.next_id, self.next_id + 1
        start = create.start_revision or self.revision + 1
        self.watchers[watch_id] = (create.key, start)
        return response(revision=self.revision, watch_id=watch_id, created=True)

    def _response(
        self, watch_id: int, events: list[int], fragment: bool = False
    ) -> bytes:
        return response(
            revision=self.revision, watch_id=watch_id, events=events, fragment=fragment
        )


class Scenario:
    """A session, its server, and the events that each reader received."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.server = ModelServer(self.random)
        self.session = WatchSession()
        self.connected = False
        self.received: dict[int, list[int]] = {}
        self.keys: dict[int, bytes] = {}
        self.first_revisions: dict[int, int] = {}

    def apply(self, effects: Sequence[Effect]) -> None:
        """Execute the effects."""
        for effect in effects:
            if isinstance(effect, Send):
                self.server.inbox.append(effect.message)
            elif isinstance(effect, Created):
                start = self.session.next_revision(effect.number)
                self.first_revisions.setdefault(effect.number, start)
            elif isinstance(effect, Deliver):
                self.received[effect.number] += [
                    event.revision for event in effect.events
                ]

    def deliver(self) -> None:
        """Deliver one message of the server."""
        message = self.server.step() if self.connected else None
        if message is not None:
            self.apply(self.session.handle_message(message))

    def random_step(self) -> None:
        """Do one random action."""
        action = self.random.choices(
            ["write", "deliver", "break", "open", "add", "suspend", "resume"],
            [4, 12, 1, 3, 1, 1, 2],
        )[0]
        number = self.random.choice(sorted(self.received)) if self.received else 0
        if action == "write":
            self.server.write()
        elif action == "deliver":
            self.deliver()
        elif action == "break":
            self.disconnect()
        elif action == "open" and not self.connected:
            self.connected = True
            self.apply(self.session.handle_opened())
        elif action == "add" and len(self.received) < 4:
            key = self.random.choice([b"a", b"b"])
            start = self.random.choice([0, 1, self.server.revision])
            number, effects = self.session.add(create_request(start, key))
            self.received[number], self.keys[number] = [], key
            self.apply(effects)
        elif action == "suspend" and number:
            self.apply(self.session.suspend(number))
        elif action == "resume" and number:
            self.apply(self.session.resume(number))

    def disconnect(self) -> None:
        """Break the stream."""
        self.connected = False
        self.server.break_stream()
        self.session.handle_lost()

    def finish(self) -> None:
        """Reconnect and deliver all remaining events."""
        self.disconnect()
        self.connected = True
        self.apply(self.session.handle_opened())
        for number in self.received:
            self.apply(self.session.resume(number))
        idle = 0
        while idle < 200:
            message = self.server.step()
            effects = [] if message is None else self.session.handle_message(message)
            idle = (
                0
                if delivered_revisions(effects) or sent_requests(effects)
                else idle + 1
            )
            self.apply(effects)


@pytest.mark.parametrize("seed", range(60))
def test_random_disconnects_lose_and_repeat_nothing(seed: int) -> None:
    """Each reader receives each event of its key once and in order."""
    scenario = Scenario(seed)
    for _ in range(300):
        scenario.random_step()
    scenario.finish()
    assert scenario.received, f"seed {seed}"
    for number, revisions in scenario.received.items():
        key, first = scenario.keys[number], scenario.first_revisions[number]
        expected = [
            revision
            for revision, name in scenario.server.history
            if name == key and revision >= first
        ]
        assert revisions == expected, (
            f"seed {seed}, watch {number} from {first}; replay: "
            f"pytest tests/client/test_watch_session.py -k 'random_disconnects and {seed}'"
        )
