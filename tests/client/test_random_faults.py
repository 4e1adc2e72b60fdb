"""Random faults on virtual time: members fail, hang and recover under a writer, watches
and a lease."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from random import Random

import pytest

from revstore import errors
from revstore.client import AsyncClient, OutcomeUnknown
from revstore.errors import ApiError, Code, Unavailable
from revstore.library.methods import KEEP_ALIVE, WATCH
from revstore.proto import kv_pb2, rpc_pb2
from tests.client.fakes import (
    SERVING,
    FakeCluster,
    FakeMember,
    FakeStream,
    Response,
    encode,
)

pytestmark = pytest.mark.usefixtures("virtual_time")

LOST = ApiError(Code.UNAVAILABLE, "connection lost")
ROUNDS = 150
LEASE_S = 20


class SharedStore:
    """The history that all members serve; each put is executed once."""

    def __init__(self, cluster: FakeCluster, random: Random) -> None:
        self.cluster = cluster
        self.random = random
        self.history: list[bytes] = []
        self.next_revisions: dict[FakeStream, dict[int, int]] = {}
        self.lease_until = 0.0
        self.hanging: set[str] = set()
        for member in cluster.all_members:
            member.handlers["Put"] = self.put_handler(member)
            member.handlers["LeaseGrant"] = self.grant
            member.on_message = self.on_message

    @property
    def revision(self) -> int:
        """Return the current revision."""
        return 1 + len(self.history)

    def put_handler(
        self, member: FakeMember
    ) -> Callable[[bytes, Mapping[str, str]], Response]:
        """Return a put handler that succeeds, rejects or loses the response."""

        def put(body: bytes, _: Mapping[str, str]) -> Response:
            if member.url in self.hanging:
                return None
            chance = self.random.random()
            if chance < 0.1:
                return errors.NO_LEADER
            key = rpc_pb2.PutRequest.FromString(body).key
            if chance < 0.15:
                return errors.TIMEOUT
            self.history.append(key)
            self.send_events()
            if chance < 0.25:
                return LOST
            return encode(rpc_pb2.PutResponse(), self.revision)

        return put

    def grant(self, *_: object) -> Response:
        """Grant the lease."""
        self.lease_until = asyncio.get_running_loop().time() + LEASE_S
        return encode(rpc_pb2.LeaseGrantResponse(ID=9, TTL=LEASE_S))

    def on_message(self, stream: FakeStream, body: bytes) -> None:
        """Handle a renewal or a watch request."""
        if stream.member.url in self.hanging:
            return
        if stream.member.streams.get(stream) == KEEP_ALIVE:
            self.renew(stream)
            return
        request = rpc_pb2.WatchRequest.FromString(body)
        next_revisions = self.next_revisions.setdefault(stream, {})
        if request.WhichOneof("request_union") == "create_request":
            start = request.create_request.start_revision or self.revision + 1
            next_revisions[len(next_revisions)] = max(start, 2)
            created = rpc_pb2.WatchResponse(
                watch_id=len(next_revisions) - 1, created=True
            )
            stream.push(encode(created, self.revision))
            self.send_events()

    def renew(self, stream: FakeStream) -> None:
        """Renew the lease if it has not expired."""
        now = asyncio.get_running_loop().time()
        alive = now < self.lease_until
        if alive:
            self.lease_until = now + LEASE_S
        ttl = LEASE_S if alive else 0
        stream.push(encode(rpc_pb2.LeaseKeepAliveResponse(ID=9, TTL=ttl)))

    def send_events(self) -> None:
        """Send new events to some of the watches."""
        for member in self.cluster.all_members:
            for stream in member.streams_of(WATCH):
                if member.url in self.hanging:
                    continue
                for watch_id, start in self.next_revisions.get(stream, {}).items():
                    last = self.random.randint(start - 1, max(self.revision, start - 1))
                    self.send_range(stream, watch_id, start, min(last, self.revision))

    def send_range(
        self, stream: FakeStream, watch_id: int, start: int, last: int
    ) -> None:
        """Send the events of some revisions, possibly in two fragments."""
        if last < start:
            return
        events = [
            kv_pb2.Event(
                kv=kv_pb2.KeyValue(key=self.history[rev - 2], mod_revision=rev)
            )
            for rev in range(start, last + 1)
        ]
        cut = self.random.randint(0, len(events) - 1)
        parts = [events[:cut], events[cut:]] if cut else [events]
        for index, part in enumerate(parts):
            is_fragment = index < len(parts) - 1
            body = rpc_pb2.WatchResponse(
                watch_id=watch_id, events=part, fragment=is_fragment
            )
            stream.push(encode(body, self.revision))
        self.next_revisions[stream][watch_id] = last + 1


class FaultInjector:
    """Injects random faults."""

    def __init__(self, store: SharedStore) -> None:
        self.store = store
        self.random = store.random

    def inject(self) -> None:
        """Inject one fault or heal a member."""
        member = self.random.choice(self.store.cluster.all_members)
        fault = self.random.choice(
            ["down", "hang", "break", "no leader", "heal", "heal"]
        )
        if fault == "down":
            member.go_down()
        elif fault == "hang":
            self.store.hanging.add(member.url)
            member.health = None
        elif fault == "break":
            member.break_streams(self.random.choice([LOST, errors.NO_LEADER]))
        elif fault == "no leader":
            member.health = errors.NO_LEADER
        else:
            self.heal(member)

    def heal(self, member: FakeMember) -> None:
        """Restore a member completely."""
        self.store.hanging.discard(member.url)
        member.up, member.health = True, SERVING
        self.store.send_events()


async def put_keys(client: AsyncClient, outcomes: dict[bytes, bool]) -> None:
    """Put one key after the other.

    Record True if it was acknowledged, False if the outcome is unknown.
    """
    number = 0
    while True:
        number += 1
        key = b"%06d" % number
        try:
            await client.put(key, b"v")
            outcomes[key] = True
        except OutcomeUnknown:
            outcomes[key] = False
        except (Unavailable, ApiError):
            pass
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("seed", range(12))
async def test_random_faults_lose_and_repeat_nothing(seed: int) -> None:
    """Each put is executed at most once, watches deliver each event once, and the lease
    is lost only if it expired."""
    random = Random(seed)
    cluster = FakeCluster()
    store = SharedStore(cluster, random)
    faults = FaultInjector(store)
    outcomes: dict[bytes, bool] = {}
    async with await cluster.client(timeout_s=5.0) as client:
        lease = await client.lease(LEASE_S, keep=True)
        watchers = [await client.watch("k", start_revision=1).started()]
        writing = asyncio.ensure_future(put_keys(client, outcomes))
        for step in range(ROUNDS):
            faults.inject()
            await asyncio.sleep(random.random())
            if step == ROUNDS // 2:
                watchers.append(client.watch("k", start_revision=1))
        for member in cluster.all_members:
            faults.heal(member)
        await asyncio.sleep(30)
        writing.cancel()
        expected = list(enumerate(store.history, 2))
        for watcher in watchers:
            received: list[tuple[int, bytes]] = []
            while len(received) < len(expected):
                store.send_events()
                async with asyncio.timeout(60):
                    event = await watcher.next_event()
                assert event is not None
                received.append((event.revision, event.key))
            assert received == expected
            watcher.close()
        assert len(set(store.history)) == len(store.history), "a put was executed twice"
        acknowledged_keys = {
            key for key, acknowledged in outcomes.items() if acknowledged
        }
        assert len(acknowledged_keys) > 20
        assert acknowledged_keys <= set(store.history)
        alive = asyncio.get_running_loop().time() < store.lease_until
        assert lease.lost != alive, (lease.loss, alive)
