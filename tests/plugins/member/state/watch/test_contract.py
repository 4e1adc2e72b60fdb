"""Watch guarantees, checked over random histories.

Each seed generates transactions, compactions, revision jumps, all kinds of watchers,
and streams that open, stall and close. Each watcher's events are then compared with the
store's full history.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest

from revstore.proto import rpc_pb2
from revstore.proto.kv_pb2 import KeyValue
from revstore.types import Event
from tests.plugins.member.state.watch.support import NODELETE, NOPUT, Member, create
from tests.support.requests.key_ranges import in_range

KEYS = [b"a", b"aa", b"ab", b"b", b"ba", b"c"]
ENDS = [b"", b"", b"\0", b"ab", b"b", b"c", b"zz"]


class WatcherView:
    """The client's view of a watcher."""

    def __init__(self, request: rpc_pb2.WatchCreateRequest, start: int) -> None:
        self.request = request
        self.start = start
        self.events: list[tuple[int, int, bytes]] = []
        self.previous_values: list[bytes | None] = []
        self.confirmed = 0
        """Revision up to which a progress notification confirmed delivery."""
        self.compacted = 0
        self.in_fragments = False

    def wants(self, event: Event) -> bool:
        request, filter_type = self.request, NODELETE if event.deleted else NOPUT
        return (
            in_range(event.key, request.key, request.range_end)
            and event.revision >= self.start
            and filter_type not in request.filters
        )


class Client:
    """A watch client that checks every response."""

    def __init__(self, member: Member, capacity: int | None) -> None:
        self.member = member
        self.stream, self.sink = member.open(capacity=capacity)
        self.watchers: dict[int, WatcherView] = {}
        self.pending: dict[int, WatcherView] = {}
        """Watchers whose ``created`` response has not been read yet."""
        self.canceled: list[WatcherView] = []
        self.compacted_ids: set[int] = set()
        self.progress_requested = False

    def create(self, request: rpc_pb2.WatchCreateRequest) -> None:
        start = request.start_revision or self.member.store.revision + 1
        before = len(self.sink.responses)
        self.stream.create(request)
        created = self.sink.responses[before]
        assert created.created
        assert not created.canceled
        self.pending[created.watch_id] = WatcherView(request, start)

    def read(self) -> None:
        responses = self.sink.take()
        for response in responses:
            self.check(response.header.revision, response)
        if responses:
            self.stream.on_writable()

    def check(self, header: int, response: rpc_pb2.WatchResponse) -> None:
        if response.created:
            watch_id = response.watch_id
            self.watchers[watch_id] = self.pending.pop(watch_id)
            return
        if response.watch_id == -1:
            assert not response.events
            self.progress_requested = False
            for watcher in self.watchers.values():
                self.check_progress(watcher, header)
            return
        if response.canceled and response.watch_id in self.compacted_ids:
            self.compacted_ids.remove(response.watch_id)  # We have canceled it too.
            return
        watcher = self.watchers[response.watch_id]
        if response.canceled:
            watcher.compacted = response.compact_revision
            if watcher.compacted:
                self.compacted_ids.add(response.watch_id)
            assert bool(response.compact_revision) == (header == 0)
            self.canceled.append(self.watchers.pop(response.watch_id))
            return
        if not response.events:
            self.check_progress(watcher, header)
            return
        first = response.events[0].kv.mod_revision
        last = response.events[-1].kv.mod_revision
        assert header == last, "a client that resumes from the header would go wrong"
        assert first == last or not (response.fragment or watcher.in_fragments)
        if watcher.events and not watcher.in_fragments:
            assert first > watcher.events[-1][0], "a revision was split"
        watcher.in_fragments = response.fragment
        assert not response.fragment or watcher.request.fragment
        for event in response.events:
            revision = event.kv.mod_revision
            assert revision > watcher.confirmed, "progress ran ahead"
            watcher.events.append((revision, event.type, event.kv.key))
            previous = event.prev_kv.value if event.HasField("prev_kv") else None
            watcher.previous_values.append(previous)

    def check_progress(self, watcher: WatcherView, revision: int) -> None:
        """Check that all events covered by a progress notification have arrived."""
        watcher.confirmed = max(watcher.confirmed, revision)
        self.member.notify()  # Only then is the store's log complete.
        self.compare(watcher, watcher.confirmed)

    def compare(self, watcher: WatcherView, revision: int) -> None:
        """Check that the watcher received the expected events up to a revision."""
        expected = [
            (event.revision, int(event.deleted), event.key)
            for event in self.member.store.log
            if event.revision <= revision and watcher.wants(event)
        ]
        assert [event for event in watcher.events if event[0] <= revision] == expected

    def compare_previous(self, watcher: WatcherView) -> None:
        """Check that previous pairs are correct, and omitted only if compacted."""
        store = self.member.store
        before: dict[tuple[int, int, bytes], bytes | None] = {}
        newest: dict[bytes, tuple[int, bytes | None]] = {}
        first: dict[bytes, bytes | None] = {}
        for event in store.log:
            known = newest.get(event.key, (0, None))
            pair = KeyValue.FromString(event.kv)
            created = pair.create_revision == event.revision
            # All changes within a revision report the pair from before that revision.
            old = known[1] if known[0] < event.revision else first[event.key]
            first[event.key] = old
            change = event.revision, int(event.deleted), event.key
            before[change] = None if created else old
            newest[event.key] = event.revision, None if event.deleted else pair.value
        for change, value in zip(watcher.events, watcher.previous_values, strict=True):
            revision = change[0]
            expected = before[change] if watcher.request.prev_kv else None
            if value is None and revision - 1 < store.compact_revision:
                continue
            assert value == expected

    def finish(self) -> None:
        """Drain the stream and run the final checks."""
        head = self.member.store.revision
        while self.sink.read_count < len(self.sink.responses) or self.stream.blocked:
            self.read()
            self.member.run()
        starts = [watcher.start for watcher in self.watchers.values()]
        if starts and max(starts) <= head + 1:
            assert not self.progress_requested, "a progress request got no response"
        for watcher in self.watchers.values():
            assert not watcher.in_fragments
            self.compare(watcher, head)
            self.compare_previous(watcher)
        for watcher in self.canceled:
            last_revision = watcher.events[-1][0] if watcher.events else 0
            self.compare(watcher, last_revision)
            self.compare_previous(watcher)
            if watcher.compacted:
                # Valid only if the watcher may have needed compacted events.
                assert watcher.start < watcher.compacted
                assert last_revision < watcher.compacted
                assert watcher.confirmed + 1 < watcher.compacted


class Scenario:
    """One random history."""

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        self.member = Member(
            seed,
            step_events=2 if seed % 2 else 100,
            chunk_revisions=random.choice((1, 5, 40)),
            chunk_watchers=random.choice((1, 3, 100)),
            chunk_bytes=random.choice((1, 400, 1 << 20)),
            chunk_bytes_per_watcher=random.choice((0, 50)),
            merged_bytes_max=random.choice((1, 300, 1 << 20)),
            fragment_bytes=random.choice((60, 400, 1 << 20)),
            notify_interval_s=10.0,
            live_responses_max=(0, 3, 200)[seed % 3],
            singles_max=random.choice((0, 2, 4096)),
            step_responses=random.choice((1, 512)),
            near_revisions=random.choice((0, 3, 1000)),
            queued_events_max=4 if seed % 5 == 4 else 1000,
            at_once_watchers_max=random.choice((0, 3, 1000)),
            step_watchers=random.choice((1, 2, 1000)),
            step_matches=random.choice((0, 4, 1000)),
        )
        if seed % 4 > 1:
            self.member.use_jobs()
        self.clients: list[Client] = []
        self.repeated: set[int] = set()
        """Revisions that may change a key more than once."""

    def write(self) -> None:
        keys = self.random.sample(KEYS, self.random.randint(1, 4))
        chance = self.random.random()
        ops = [
            (key, None if self.random.random() < chance else self.value())
            for key in keys
        ]
        if self.random.random() < 0.2:
            # etcd allows a put and a delete of the same key, in either order.
            ops += [(key, self.value() if old is None else None) for key, old in ops]
            self.repeated.add(self.member.store.revision + 1)
        self.member.store.write(ops)
        if self.random.random() < 0.7:
            self.member.notify()

    def value(self) -> bytes:
        size = self.random.choice((0, 10, 100))
        return b"%d" % self.member.store.revision + b"v" * size

    def open(self) -> None:
        capacity = self.random.choice((None, 1, 2, 5))
        self.clients.append(Client(self.member, capacity))
        self.create()

    def create(self) -> None:
        if not self.clients:
            return
        store, random = self.member.store, self.random
        key, end = random.choice(KEYS), random.choice(ENDS)
        if end not in (b"", b"\0") and end <= key:
            return
        lowest = max(store.compact_revision, 1)
        start = random.choice((0, 0, random.randint(lowest, store.revision + 5)))
        filters = random.choice(([], [], [NOPUT], [NODELETE]))
        flags = ("prev_kv", "fragment", "progress_notify")
        options = {name: random.random() < 0.5 for name in flags}
        request = create(key, end, start, filters=filters, **options)
        random.choice(self.clients).create(request)

    def cancel(self) -> None:
        if self.clients:
            client = self.random.choice(self.clients)
            if client.watchers:
                client.stream.cancel(self.random.choice(list(client.watchers)))

    def close(self) -> None:
        if self.clients and self.random.random() < 0.3:
            client = self.clients.pop(self.random.randrange(len(self.clients)))
            client.stream.close()
            before = len(client.sink.responses)
            self.write()
            self.member.notify()
            self.member.step()
            assert len(client.sink.responses) == before

    def progress(self) -> None:
        if self.clients:
            client = self.random.choice(self.clients)
            client.progress_requested = bool(client.stream.watchers)
            client.stream.progress()

    def compact(self) -> None:
        store = self.member.store
        if self.random.random() < 0.3 and store.revision > store.compact_revision:
            # Compaction is a log entry, so earlier events are published first.
            self.member.notify()
            lowest = max(store.compact_revision + 1, 1)
            revision = self.random.randint(lowest, store.revision)
            # Only a key's last change survives at the compact revision.
            if revision not in self.repeated:
                store.compact(revision)

    def jump(self) -> None:
        """Write without notifying the hub, as a snapshot install does."""
        if self.random.random() < 0.2:
            for _ in range(self.random.randint(0, 5)):
                self.member.store.write([(self.random.choice(KEYS), b"j")])
            self.member.store.drain_events()
            if self.random.random() < 0.5:
                self.member.hub.resync()

    def tick(self) -> None:
        self.member.tick(self.random.choice((1.0, 11.0)))

    def read(self) -> None:
        if self.clients:
            self.random.choice(self.clients).read()

    def run(self, steps: int) -> None:
        actions: list[Callable[[], object]] = [self.write] * 8
        actions += [self.member.step, self.member.run_job, self.read] * 6
        actions += [self.create] * 3 + [self.progress] * 2
        actions += [self.open, self.cancel, self.close]
        actions += [self.compact, self.jump, self.tick]
        for _ in range(steps):
            self.random.choice(actions)()
            for client in self.clients:
                # A request ends with the stream's last watcher.
                client.progress_requested &= bool(client.stream.watchers)
        self.member.put(b"a", b"last")
        self.member.run()
        for client in self.clients:
            client.finish()
            client.stream.close()
        self.member.run()
        assert self.member.hub.watcher_count == 0


@pytest.mark.parametrize("seed", range(60))
def test_watch_contract(seed: int) -> None:
    """Events are ordered, unique, complete and atomic per revision.

    Progress notifications are accurate, and a watcher is canceled only if history it
    needs was compacted.
    """
    Scenario(seed).run(250)
