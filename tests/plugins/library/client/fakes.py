"""Fake cluster members with scripted behavior."""

from __future__ import annotations

import asyncio
import math
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, cast

import pytest
from google.protobuf.message import Message

from revstore import errors
from revstore.client import OutcomeUnknown
from revstore.common.closing import AsyncOpening
from revstore.errors import ApiError, Code
from revstore.interfaces.channel import NO_METADATA, Channel, ChannelStream, NotSent
from revstore.proto import rpc_pb2
from revstore_library.client.aio import AsyncClient, connect
from revstore_library.store.methods import HEALTH, KEEP_ALIVE, WATCH

SERVING = b"\x08\x01"
CONNECTION_LOST = ApiError(Code.UNAVAILABLE, "connection lost")
Reply = bytes | ApiError | None
"""None means that the member never responds."""
Handler = Reply | Callable[[bytes, Mapping[str, str]], Reply]


class FakeStream(ChannelStream):
    """The client's end of a stream to a ``FakeMember``."""

    def __init__(
        self, member: FakeMember, path: str, metadata: Mapping[str, str]
    ) -> None:
        self.member, self.path, self.metadata = member, path, metadata
        self._inbox: asyncio.Queue[Reply] = asyncio.Queue()
        self._error: ApiError | None = None

    async def send(self, message: bytes) -> None:
        if self._error is not None:
            raise self._error.fresh()
        if handler := self.member.stream_handlers.get(self.path):
            handler(self, message)

    async def half_close(self) -> None:
        self.finish(None)

    async def receive(self) -> bytes | None:
        if isinstance(item := await self._inbox.get(), ApiError):
            raise item.fresh()
        return item

    async def cancel(self) -> None:
        self.finish(ApiError(Code.CANCELLED, "context canceled"))

    def push(self, message: Message) -> None:
        self._inbox.put_nowait(message.SerializeToString())

    def finish(self, error: ApiError | None) -> None:
        if self in self.member.streams:
            self.member.streams.remove(self)
            self._error = error
            self._inbox.put_nowait(error)


class FakeMember(Channel):
    """A fake member that also acts as its own channel. Unhandled calls hang."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.up = True
        self.health: Reply = SERVING
        self.handlers: dict[str, Handler] = {}
        self.latency_s: dict[str, float] = {}
        self.calls: dict[str, list[Mapping[str, str]]] = defaultdict(list)
        """The metadata of every call, by method name."""
        self.stream_handlers: dict[str, Callable[[FakeStream, bytes], None]] = {}
        self.stream_error: ApiError | None = None
        self.streams: list[FakeStream] = []
        self.streams_opened = 0

    def go_down(self) -> None:
        self.up = False
        self.break_streams(CONNECTION_LOST)

    def break_streams(self, error: ApiError) -> None:
        for stream in tuple(self.streams):
            stream.finish(error)

    async def connect(self) -> None:
        await asyncio.sleep(0)
        if not self.up:
            raise NotSent(f"cannot connect to {self.url}")

    async def unary(
        self,
        path: str,
        message: bytes,
        metadata: Mapping[str, str] = NO_METADATA,
        timeout_s: float | None = None,
    ) -> bytes:
        await self.connect()
        name = path.rpartition("/")[2]
        self.calls[name].append(metadata)
        if name in self.latency_s:
            await asyncio.sleep(self.latency_s[name])
        handler = self.health if path == HEALTH.path else self.handlers.get(name)
        response = handler(message, metadata) if callable(handler) else handler
        if response is None:
            await asyncio.sleep(math.inf if timeout_s is None else timeout_s)
            raise errors.DEADLINE_EXCEEDED.fresh()
        if isinstance(response, ApiError):
            raise response.fresh()
        return response

    async def server_stream(
        self, path: str, message: bytes, metadata: Mapping[str, str] = NO_METADATA
    ) -> ChannelStream:
        stream = await self.bidi_stream(path, metadata)
        await stream.send(message)
        return stream

    async def bidi_stream(
        self, path: str, metadata: Mapping[str, str] = NO_METADATA
    ) -> ChannelStream:
        await self.connect()
        stream = FakeStream(self, path, metadata)
        self.streams.append(stream)
        self.streams_opened += 1
        if self.stream_error is not None:
            stream.finish(self.stream_error)
        return stream

    async def close(self) -> None:
        self.break_streams(ApiError(Code.UNAVAILABLE, "the channel was closed"))


class FakeCluster(list[FakeMember]):
    """Members that acknowledge reads and writes unless scripted otherwise."""

    def __init__(self, size: int) -> None:
        super().__init__(FakeMember(f"fake://m{n}:1") for n in range(size))
        self.respond("Range", encode(rpc_pb2.RangeResponse(), 7))
        self.respond("Put", encode(rpc_pb2.PutResponse(), 2))

    def respond(self, name: str, handler: Handler) -> None:
        for member in self:
            member.handlers[name] = handler

    def serve(self, path: str, handler: Callable[[FakeStream, bytes], None]) -> None:
        for member in self:
            member.stream_handlers[path] = handler

    def go_down(self) -> None:
        for member in self:
            member.go_down()

    def call_counts(self, name: str) -> list[int]:
        return [len(member.calls[name]) for member in self]

    def streams(self) -> list[FakeStream]:
        return [stream for member in self for stream in member.streams]

    def connect(self, **options: Any) -> AsyncOpening[AsyncClient]:
        members = {member.url: member for member in self}
        options |= {"open_channel": members.__getitem__, "random": Random(5)}
        return cast(AsyncOpening[AsyncClient], connect(list(members), **options))


class WatchServer:
    """Serves watches from a shared history that has one event per revision.

    With ``random``, events are delayed and responses fragmented at random.
    """

    def __init__(self, cluster: FakeCluster, random: Random | None = None) -> None:
        self.cluster, self.random = cluster, random
        self.revision = 1
        self.keys: dict[int, bytes] = {}
        self.starts: list[int] = []
        self.hung: set[FakeMember] = set()
        self._next_revisions: dict[FakeStream, list[int]] = defaultdict(list)
        cluster.serve(WATCH, self.handle)
        cluster.respond(
            "Range", lambda *_: encode(rpc_pb2.RangeResponse(), self.revision)
        )

    def handle(self, stream: FakeStream, body: bytes) -> None:
        request = rpc_pb2.WatchRequest.FromString(body)
        next_revisions = self._next_revisions[stream]
        if request.HasField("cancel_request"):
            next_revisions[request.cancel_request.watch_id] = sys.maxsize
        elif stream.member in self.hung:
            return
        elif request.HasField("progress_request"):
            if all(start > self.revision for start in next_revisions):
                stream.push(watch_response(self.revision, watch_id=-1))
        elif request.create_request.start_revision < 0:
            stream.push(watch_rejection(errors.COMPACTED.message))
        else:
            start = request.create_request.start_revision
            self.starts.append(start)
            watch_id = len(next_revisions)
            next_revisions.append(max(start or self.revision + 1, 2))
            stream.push(watch_response(self.revision, watch_id=watch_id, created=True))
            self.send_events()

    def write(self, count: int = 1, key: bytes = b"k") -> None:
        for _ in range(count):
            self.revision += 1
            self.keys[self.revision] = key
        self.send_events()

    def send_events(self) -> None:
        for stream in self.cluster.streams():
            for watch_id, start in enumerate(self._next_revisions[stream]):
                if stream.member not in self.hung and start <= self.revision:
                    self._send(stream, watch_id, range(start, self.revision + 1))

    def _send(self, stream: FakeStream, watch_id: int, revisions: range) -> None:
        if self.random:
            revisions = revisions[: self.random.randint(0, len(revisions))]
        self._next_revisions[stream][watch_id] += len(revisions)
        for response in event_responses(
            self.revision, watch_id, revisions, self.random
        ):
            for event in response.events:
                event.kv.key = self.keys[event.kv.mod_revision]
            stream.push(response)


class LeaseServer:
    """Grants and renews a single lease, with ID 9."""

    def __init__(self, cluster: FakeCluster, ttl_s: int = 10) -> None:
        self.ttl_s = ttl_s
        self.expires_at = now() + ttl_s
        self.hung: set[FakeMember] = set()
        self.renewals: list[tuple[float, FakeMember]] = []
        grant = rpc_pb2.LeaseGrantResponse(ID=9, TTL=ttl_s)
        cluster.respond("LeaseGrant", encode(grant))
        cluster.serve(KEEP_ALIVE, self._renew)

    def _renew(self, stream: FakeStream, body: bytes) -> None:
        self.renewals.append((now(), stream.member))
        if stream.member not in self.hung:
            request = rpc_pb2.LeaseKeepAliveRequest.FromString(body)
            ttl_s = self.ttl_s if now() < self.expires_at else 0
            self.expires_at = now() + ttl_s
            stream.push(rpc_pb2.LeaseKeepAliveResponse(ID=request.ID, TTL=ttl_s))


class AuthServer:
    """Issues tokens, and accepts puts only with the latest one."""

    def __init__(self, cluster: FakeCluster) -> None:
        self.token = ""
        self.issued = 0
        self.password = "secret"
        cluster.respond("Authenticate", self.authenticate)
        cluster.respond("Put", self.put)

    def authenticate(self, body: bytes, _: Mapping[str, str]) -> Reply:
        request = rpc_pb2.AuthenticateRequest.FromString(body)
        if request.password != self.password:
            return errors.AUTH_FAILED
        self.issued += 1
        self.token = f"token{self.issued}"
        return encode(rpc_pb2.AuthenticateResponse(token=self.token))

    def put(self, _: bytes, metadata: Mapping[str, str]) -> Reply:
        if metadata.get("token", "") != self.token:
            return errors.INVALID_AUTH_TOKEN
        return b""


def now() -> float:
    return asyncio.get_running_loop().time()


async def wait_until(condition: Callable[[], object]) -> None:
    for _ in range(100_000):
        if condition():
            return
        await asyncio.sleep(0.01)
    raise AssertionError("timed out")


@contextmanager
def raises_api_error(expected: ApiError) -> Iterator[None]:
    with pytest.raises(ApiError) as caught:
        yield
    assert caught.value == expected
    assert not isinstance(caught.value, OutcomeUnknown)


def encode(response: Any, revision: int = 0) -> bytes:
    response.header.revision = revision
    return bytes(response.SerializeToString())


def watch_response(
    revision: int, events: Sequence[int] = (), **fields: Any
) -> rpc_pb2.WatchResponse:
    """Build a response with an event at each revision in ``events``."""
    response = rpc_pb2.WatchResponse(header={"revision": revision}, **fields)
    for mod_revision in events:
        response.events.add(kv={"key": b"k", "mod_revision": mod_revision})
    return response


def watch_rejection(reason: str) -> rpc_pb2.WatchResponse:
    return watch_response(
        1, watch_id=-1, created=True, canceled=True, cancel_reason=reason
    )


def event_responses(
    revision: int, watch_id: int, events: Sequence[int], random: Random | None
) -> Iterator[rpc_pb2.WatchResponse]:
    """Yield the events as one response or, at random, as two fragments."""
    if cut := random.randrange(len(events)) if random and events else 0:
        yield watch_response(revision, events[:cut], watch_id=watch_id, fragment=True)
    if events:
        yield watch_response(revision, events[cut:], watch_id=watch_id)
