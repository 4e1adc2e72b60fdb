"""Watch clients, which check all events as they arrive.

``hub`` guarantees that events are ordered, unique and complete,
and arrive as whole revisions. A watcher can resume on any member after the last event
that it has received, whose revision is in the response's header. A progress notification
guarantees that all events up to its revision have been delivered.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import NoReturn

from revstore.proto import kv_pb2, rpc_pb2
from revstore_member.api.inprocess import DirectStream
from revstore_member.api.watch import WATCH
from revstore_sim.cluster import Actor, SimCluster
from revstore_sim.journal import Change
from revstore_sim.node import Node

RANGES = [(b"k/", b"k0"), (b"k/1/", b"k/10"), (b"l/", b"l0"), (b"k/0/", b"k/5")]
PROGRESS_REQUEST = rpc_pb2.WatchRequest(
    progress_request=rpc_pb2.WatchProgressRequest()
).SerializeToString()


@dataclass(eq=False)
class _Session:
    """One connection to a member."""

    node: Node
    slow: bool
    receive_scheduled: bool = False
    on_broken: Callable[[], None] = field(init=False)
    stream: DirectStream = field(init=False)


class WatchClient(Actor):
    """Watches one key range for the whole run."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        super().__init__(cluster, f"watcher {number}")
        self.name = f"w{number}"
        self._range = RANGES[(number - 1) % len(RANGES)]
        self._next_revision = 1
        """All events before this revision have arrived."""
        self._session: _Session | None = None

    def start(self) -> None:
        self.loop.after(self.random.random(), self._connect)

    def outstanding(self, revision: int) -> list[Change]:
        """Return the changes up to ``revision`` that have not arrived yet."""
        return self.journal.between(self._next_revision, revision, *self._range)

    # ----- the connection

    def _connect(self) -> None:
        node = self.cluster.random_node(self.random)
        if node is None or not node.serving:
            self._reconnect(None)
            return
        session = self._session = _Session(node, slow=self.random.random() < 0.3)
        session.on_broken = partial(self._reconnect, session)
        node.connections.append(session.on_broken)
        on_open, queue_max = partial(self._on_open, session), 3 if session.slow else 64
        self.network.client_hop(node.open_stream, WATCH, on_open, queue_max)
        # Switch members from time to time, even if no events arrive.
        self.loop.after(1.0 + self.random.expovariate(0.25), self._switch, session)

    def _reconnect(self, session: _Session | None) -> None:
        if session is self._session:
            self._session = None
            self.loop.after(0.05 + 0.3 * self.random.random(), self._connect)

    def _switch(self, session: _Session) -> None:
        if session is self._session:
            self.world.counters["watches resumed"] += 1
            self._reconnect(session)

    def _on_open(self, session: _Session, stream: DirectStream) -> None:
        if session is not self._session:
            stream.cancel()
            return
        session.stream = stream
        stream.on_event = partial(self._schedule_receive, session)
        request = rpc_pb2.WatchRequest()
        create = request.create_request
        create.key, create.range_end = self._range
        create.start_revision = self._next_revision
        create.progress_notify = True
        stream.push(request.SerializeToString())
        if self.random.random() < 0.5:
            stream.push(PROGRESS_REQUEST)
        if stream.closed:
            self._reconnect(session)  # Rejected: learners do not serve watches.

    def _schedule_receive(self, session: _Session) -> None:
        if not session.receive_scheduled:
            session.receive_scheduled = True
            delay_s = self.network.client_delay()
            if session.slow:
                delay_s += 0.5 * self.random.random()
            receive = partial(self._receive, session)
            self.loop.after(delay_s, session.node.schedule, receive)

    def _receive(self, session: _Session) -> None:
        session.receive_scheduled = False
        stream = session.stream
        if session is not self._session:
            if session.on_broken in session.node.connections:
                session.node.connections.remove(session.on_broken)
            stream.cancel()
            return
        for message in islice(iter(stream.take, None), 2 if session.slow else 1000):
            response = rpc_pb2.WatchResponse.FromString(message)
            if response.canceled:
                if response.compact_revision > self._next_revision:
                    self.world.counters["watches canceled by a compaction"] += 1
                    self._next_revision = response.compact_revision
                self._reconnect(session)
                return
            if response.events:
                self._check_events(session.node, response)
            elif not response.created:
                self._check_progress(session.node, response.header.revision)
        if stream.queue:
            self._schedule_receive(session)
        elif stream.closed:
            self._reconnect(session)
        elif self.random.random() < 0.05:
            stream.push(PROGRESS_REQUEST)

    # ----- checks

    def _check_events(self, node: Node, response: rpc_pb2.WatchResponse) -> None:
        received = [_to_change(event) for event in response.events]
        last = received[-1].revision
        span = f"{self._next_revision}..{last}"
        expected = self.outstanding(last)
        if len(received) != len(expected) or not all(map(_matches, received, expected)):
            self._fail(node, f"got {received} for {span}; expected {expected}")
        if response.header.revision != last:
            self._fail(node, f"got {span} at revision {response.header.revision}")
        self.world.counters["checked: events watched"] += len(expected)
        self.world.trace(self.name, f"{len(expected)} events {span} at {node.name}")
        self._next_revision = last + 1

    def _check_progress(self, node: Node, revision: int) -> None:
        if missing := self.outstanding(revision):
            self._fail(node, f"was notified of revision {revision} before {missing}")
        if revision >= self._next_revision:
            self.world.counters["checked: progress notifications"] += 1
            self._next_revision = revision + 1

    def _fail(self, node: Node, problem: str) -> NoReturn:
        self.world.fail("watch contract", f"{self.name} at {node.name} {problem}")


def _to_change(event: kv_pb2.Event) -> Change:
    kv, deleted = event.kv, event.type == kv_pb2.Event.DELETE
    return Change(kv.mod_revision, kv.key, kv.SerializeToString(), deleted)


def _matches(received: Change, expected: Change) -> bool:
    if received.deleted and expected.deleted:
        # A delete event is encoded differently from the stored tombstone.
        return (received.key, received.revision) == (expected.key, expected.revision)
    return received == expected
