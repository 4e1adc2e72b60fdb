"""Clients and watchers that generate load during faults and record a history.

Invariants:

1. Requests are never retried. After a failure, a client sends its next request to
   another member. The outcome of a request without a response stays unknown.
2. A watcher resumes on any member after the last revision it saw. Its events must add
   up to the complete history since its start.
3. Any error that a fault cannot legitimately cause fails the test.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from random import Random

import msgspec

from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.channel import Channel, ChannelOptions, NotSent
from revstore.plugin.manager import PluginManager
from revstore.proto import kv_pb2, rpc_pb2
from revstore_sim.clients import KV, REJECTED
from revstore_sim.linearizability import Operation
from revstore_sim.requests import Requests

WATCH = "/etcdserverpb.Watch/Watch"
PREFIX, PREFIX_END = b"k/", b"k0"
TIMEOUT_S = 3.0
PAUSE_S = 0.02
BACKOFF_S = 0.05
GROUPS, GROUP_KEYS = 4, 4
EXPECTED_CODES = frozenset({errors.Code.UNAVAILABLE, errors.Code.DEADLINE_EXCEEDED})


class Change(msgspec.Struct, frozen=True, gc=False):
    """One event, as a watcher saw it."""

    revision: int
    key: bytes
    value: bytes | None
    """None for a deletion."""


def to_change(event: kv_pb2.Event) -> Change:
    deleted = event.type == kv_pb2.Event.DELETE
    value = None if deleted else event.kv.value
    return Change(event.kv.mod_revision, event.kv.key, value)


def watch_request(revision: int) -> bytes:
    create = rpc_pb2.WatchCreateRequest(
        key=PREFIX, range_end=PREFIX_END, start_revision=revision, progress_notify=True
    )
    return rpc_pb2.WatchRequest(create_request=create).SerializeToString()


class Load:
    """The clients and watchers in one run."""

    def __init__(self, urls: Sequence[str], seed: int) -> None:
        self.urls = list(urls)
        """Member URLs; may be changed while the load is running."""
        self.seed = seed
        self.plugins = PluginManager()
        self.operations: list[Operation] = []
        self.counts: Counter[str] = Counter()
        self.failures: Counter[str] = Counter()
        self.unexpected: list[str] = []
        self.rejections = set(REJECTED)
        """The messages of the errors with which a request has had no effect."""
        self.watchers = [Watcher(self, number) for number in range(3)]
        self.stopping = False
        self._clients = [Client(self, number) for number in range(8)]
        self._tasks: list[asyncio.Task[None]] = []

    def random(self, name: str) -> Random:
        """Return a seeded random number generator for one component."""
        return Random(f"{self.seed}/{name}")

    def open(self, url: str) -> Channel:
        name = "tcp" if url.startswith("tcp:") else "grpcio"
        transport = self.plugins.make_transport(name, {})
        return transport.open_channel(url, ChannelOptions(connect_timeout_s=1.0))

    def start(self) -> None:
        """Start the clients and watchers."""
        runs = [client.run() for client in self._clients]
        runs += [watcher.run() for watcher in self.watchers]
        self._tasks = [asyncio.ensure_future(run) for run in runs]

    async def wait_for_successes(self, count: int, timeout_s: float = 120.0) -> None:
        """Wait for ``count`` more successful requests. Raises: TimeoutError."""
        goal = self.counts["succeeded"] + count
        async with asyncio.timeout(timeout_s):
            while self.counts["succeeded"] < goal:
                await self.poll()

    async def wait_for_attempts(self, count: int) -> None:
        """Wait for ``count`` more requests to succeed or fail."""
        goal = self.counts["attempted"] + count
        while self.counts["attempted"] < goal:
            await self.poll()

    async def poll(self) -> None:
        """Re-raise any task failure, then sleep briefly."""
        for task in self._tasks:
            if task.done():
                task.result()
        await asyncio.sleep(0.01)

    async def stop(self) -> None:
        """Stop the clients, leaving the watchers running so they can catch up."""
        self.stopping = True
        clients = self._tasks[: len(self._clients)]
        await asyncio.gather(*clients)

    async def close(self) -> None:
        """Cancel all remaining tasks."""
        self.stopping = True
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def record_failure(self, error: ApiError, method: str) -> None:
        """Record a failure, noting whether it was expected (invariant 3)."""
        text = f"{method}: {error.code} {error.message}"
        self.failures[text[:100]] += 1
        if error.code not in EXPECTED_CODES and error.message not in self.rejections:
            self.unexpected.append(text)


class Client:
    """A key-value client."""

    def __init__(self, load: Load, number: int) -> None:
        self._load = load
        self._random = load.random(f"client {number}")
        self._requests = Requests(
            f"c{number}", self._random, GROUPS, GROUP_KEYS, time.monotonic
        )

    async def run(self) -> None:
        """Send requests until the load stops."""
        load = self._load
        while not load.stopping:
            url = self._random.choice(load.urls)
            async with load.open(url) as channel:
                while not load.stopping and await self._send(channel, url):
                    think_s = self._random.expovariate(1 / PAUSE_S)
                    await asyncio.sleep(think_s)
            await asyncio.sleep(BACKOFF_S)

    async def _send(self, channel: Channel, url: str) -> bool:
        load, requests = self._load, self._requests
        method, request, operation = requests.choose()
        try:
            response = await channel.unary(KV + method, request, timeout_s=TIMEOUT_S)
        except ApiError as error:
            load.record_failure(error, method)
            if not isinstance(error, NotSent) and error.message not in load.rejections:
                load.counts["unknown"] += 1
                if operation.writes():
                    load.operations.append(operation)
            return False
        finally:
            load.counts["attempted"] += 1
        load.counts["succeeded"] += 1
        load.operations.append(requests.finish(operation, method, response, url))
        return True


class Watcher:
    """Watches all keys, periodically switching to another member."""

    def __init__(self, load: Load, number: int) -> None:
        self._load = load
        self._random = load.random(f"watcher {number}")
        self.changes: list[Change] = []
        self.last_revision = 0
        """Every change up to this revision is in ``changes``."""

    async def run(self) -> None:
        """Watch until canceled."""
        while True:
            url = self._random.choice(self._load.urls)
            try:
                async with self._load.open(url) as channel:
                    await self._watch(channel)
            except ApiError as error:
                self._load.record_failure(error, "Watch")
            await asyncio.sleep(BACKOFF_S)

    async def _watch(self, channel: Channel) -> None:
        stream = await channel.bidi_stream(WATCH, {"hasleader": "true"})
        await stream.send(watch_request(self.last_revision + 1))
        for _ in range(self._random.randrange(20, 400)):
            message = await asyncio.wait_for(stream.receive(), 30.0)
            if message is None:
                return
            response = rpc_pb2.WatchResponse.FromString(message)
            assert not response.compact_revision, "nothing was compacted"
            if response.canceled:
                raise ApiError(errors.Code.UNAVAILABLE, response.cancel_reason)
            for event in response.events:
                change = to_change(event)
                assert change.revision > self.last_revision, f"{change} was repeated"
                self.changes.append(change)
            if response.events:
                self.last_revision = self.changes[-1].revision
        await stream.cancel()
