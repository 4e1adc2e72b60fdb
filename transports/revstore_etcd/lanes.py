"""The lanes to one member.

In etcd's protocol the receiver opens the connection: a member sends a GET request, and
the other one sends its messages in a response that never ends (rafthttp/stream.go).
While there is no such request, each message is sent by a POST request
(rafthttp/pipeline.go). A member that lags behind depends on this: it does not know its
leader yet, so it cannot send the GET request.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from aiohttp import ClientError, ClientResponse, ClientTimeout
from aiohttp.web import StreamResponse

from revstore.common import logs
from revstore.errors import TransportError
from revstore.interfaces.peers import REMOVED, Lane, LaneLimits, OutgoingStream
from revstore_etcd import identity
from revstore_etcd.framing import FramingError, MessageStream
from revstore_etcd.snapshots import SnapshotUpload
from revstore_net.peers.backoff import Backoff

if TYPE_CHECKING:
    from revstore_etcd.peers import EtcdPeer

_log = logs.get(__name__)

HEARTBEATS = 3
"""Number of heartbeats per read timeout."""
WRITE_BYTES = 256 * 1024
"""Approximate number of bytes written at a time."""
PROBE_PATH = "/raft/probing"
POSTS_MAX = 64
"""Maximum number of messages queued for POST requests."""


class StreamLane:
    """A stream in each direction; see ``AnyLane`` for the methods."""

    def __init__(
        self, peer: EtcdPeer, limits: LaneLimits, stream: type[MessageStream]
    ) -> None:
        options = peer.owner.options
        self._peer = peer
        self._limits = limits
        self._stream = stream
        self._timeout_s = options.probe_timeout_s
        self._backoff = Backoff(
            options.retry_min_s, options.retry_max_s, options.random
        )
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._writer: StreamResponse | None = None
        self._wake: asyncio.Future[None] | None = None
        self._reader: asyncio.Task[None] | None = None
        self._reading = False
        self._pause: asyncio.Future[None] | None = None
        self._failing = False
        """True if the read failure has already been logged."""

    @property
    def is_open(self) -> bool:
        return self._writer is not None or self._reading

    def start(self) -> None:
        if self._reader is None:
            self._reader = self._peer.owner.loop.create_task(self._read())

    def hint(self) -> None:
        if self._pause is not None and not self._pause.done():
            self._backoff.reset()
            self._pause.set_result(None)

    def restart(self) -> None:
        self._stop_reader()
        self.start()

    def close(self, reason: str) -> Sequence[asyncio.Future[None]]:
        self._writer = None
        self._notify()
        return self._stop_reader()

    async def ready(self) -> StreamLane:
        return self

    def open_stream(self, meta: bytes) -> OutgoingStream:
        raise TransportError("a stream of messages carries no other streams")

    def _stop_reader(self) -> Sequence[asyncio.Future[None]]:
        reader, self._reader = self._reader, None
        if reader is None:
            return ()
        reader.cancel()
        return (reader,)

    # ----- sending

    def send(self, payload: bytes) -> bool:
        if self._writer is None:
            return self._peer.posts.send(payload)
        limits, waiting = self._limits, self._waiting
        if waiting and (
            len(waiting) >= limits.messages_max
            or self._waiting_bytes + len(payload) > limits.bytes_max
        ):
            return False
        waiting.append(payload)
        self._waiting_bytes += len(payload)
        self._notify()
        return True

    async def write_to(self, response: StreamResponse) -> None:
        """Send messages in a response until another response replaces it."""
        loop = self._peer.owner.loop
        self._writer = response
        self._notify()  # End an older response.
        pause_s = self._timeout_s / HEARTBEATS
        try:
            while self._writer is response:
                if self._waiting:
                    await response.write(self._next_batch())
                    continue
                self._wake = wake = loop.create_future()
                beat = loop.call_later(pause_s, self._notify)
                await wake
                beat.cancel()
                if not self._waiting and self._writer is response:
                    await response.write(self._stream.heartbeat)
        except ConnectionError:
            pass
        finally:
            if self._writer is response:
                self._writer = None
                self._peer.dropped_messages += len(self._waiting)
                self._waiting.clear()
                self._waiting_bytes = 0
                self._peer.send_failures += 1
                self._peer.owner.unreachable(self._peer.member)

    def _notify(self) -> None:
        if self._wake is not None and not self._wake.done():
            self._wake.set_result(None)

    def _next_batch(self) -> bytes:
        """Return the next messages, encoded for the stream."""
        parts: list[bytes] = []
        size = 0
        while self._waiting and size < WRITE_BYTES:
            payload = self._waiting.popleft()
            size += len(payload)
            parts.append(self._stream.frame(payload))
        self._waiting_bytes -= size
        return b"".join(parts)

    # ----- receiving

    async def _read(self) -> None:
        """Stream the member's messages, reconnecting when the response ends."""
        while True:
            for address in self._peer.addresses:
                error = await self._read_from(address.url)
            self._log_failure(error)
            self._pause = self._peer.owner.loop.create_future()
            await asyncio.wait([self._pause], timeout=self._backoff.next_s())

    async def _read_from(self, url: str) -> Exception:
        owner, member = self._peer.owner, self._peer.member
        options = owner.options
        stream = self._stream(options.member_id, member, options.message_bytes_max)
        lane = Lane.LOG if self is self._peer.lanes[Lane.LOG] else Lane.CONTROL
        try:
            async with owner.session.get(
                f"{url}{stream.path}{options.member_id:x}",
                headers=identity.request_headers(options, member),
                timeout=ClientTimeout(
                    sock_connect=options.connect_timeout_s, sock_read=self._timeout_s
                ),
            ) as response:
                if response.status != 200:
                    return await self._handle_error_response(response)
                self._begin()
                async for data in response.content.iter_any():
                    for payload in stream.feed(data):
                        owner.deliver(member, lane, payload)
                return TransportError("the member closed the connection")
        except FramingError as exc:
            _log.warn("connection ended", peer=url, reason=f"{exc}")
            return exc
        except (OSError, ClientError, TimeoutError) as exc:
            return exc
        finally:
            self._reading = False

    def _begin(self) -> None:
        self._reading = True
        self._backoff.reset()
        if self._failing:
            self._failing = False
            _log.info("reconnected to member", member=f"{self._peer.member:x}")

    async def _handle_error_response(self, response: ClientResponse) -> Exception:
        """Handle an error response."""
        owner, member = self._peer.owner, self._peer.member
        reason = identity.reason_of(
            response.status, await response.text(), response.headers, owner.options
        )
        self._backoff.longest()
        if response.status in (403, 410, 412):
            owner.refused(member, reason)
        return TransportError(f"HTTP status {response.status}: {reason}")

    def _log_failure(self, error: Exception) -> None:
        self._peer.send_failures += 1
        self._peer.owner.unreachable(self._peer.member)
        if not self._failing:
            self._failing = True
            _log.warn(
                "member cannot be reached",
                member=f"{self._peer.member:x}",
                stream=self._stream.path,
                urls=[address.url for address in self._peer.addresses],
                reason=str(error) or type(error).__name__,
            )


class Posts:
    """Sends messages as sequential POST requests."""

    def __init__(self, peer: EtcdPeer) -> None:
        options = peer.owner.options
        self._peer = peer
        self._waiting: deque[bytes] = deque()
        self._task: asyncio.Task[None] | None = None
        self._backoff = Backoff(
            options.retry_min_s, options.retry_max_s, options.random
        )
        self._pause_until = 0.0

    def hint(self) -> None:
        """Retry now: the peer has contacted us."""
        self._pause_until = 0.0
        self._backoff.reset()

    def send(self, payload: bytes) -> bool:
        """Queue a message; return False if it is dropped.

        Messages are dropped if the queue is full, or if the last request just failed.
        """
        loop = self._peer.owner.loop
        if len(self._waiting) >= POSTS_MAX or loop.time() < self._pause_until:
            return False
        self._waiting.append(payload)
        if self._task is None:
            self._task = loop.create_task(self._post())
        return True

    def close(self) -> Sequence[asyncio.Future[None]]:
        """Stop; return tasks to wait for."""
        task, self._task = self._task, None
        if task is None:
            return ()
        task.cancel()
        return (task,)

    async def _post(self) -> None:
        owner, member = self._peer.owner, self._peer.member
        while self._waiting:
            try:
                reply = await owner.request(
                    member, "POST", "/raft", self._waiting.popleft()
                )
                if reply.status == 403:
                    owner.refused(member, REMOVED)
                failed = reply.status != 204
            except TransportError:
                failed = True
            if not failed:
                self._backoff.reset()
            else:
                self._pause_until = owner.loop.time() + self._backoff.next_s()
                self._peer.send_failures += 1
                self._peer.dropped_messages += 1 + len(self._waiting)
                self._waiting.clear()
                owner.unreachable(member)
        self._task = None


class SnapshotLane:
    """Sends snapshots, each in its own request; see ``AnyLane`` for the methods."""

    is_open = False

    def __init__(self, peer: EtcdPeer) -> None:
        self._peer = peer
        self._uploads: set[SnapshotUpload] = set()

    def start(self) -> None:
        pass

    def hint(self) -> None:
        self._peer.posts.hint()

    def restart(self) -> None:
        pass

    def send(self, payload: bytes) -> bool:
        return self._peer.posts.send(payload)

    async def ready(self) -> SnapshotLane:
        # A snapshot is expensive, so check first that the member responds.
        await self._peer.owner.request(self._peer.member, "GET", PROBE_PATH)
        return self

    def open_stream(self, meta: bytes) -> OutgoingStream:
        upload = SnapshotUpload(self._peer, meta)
        self._uploads.add(upload)
        upload.task.add_done_callback(lambda _: self._uploads.discard(upload))
        return upload

    def close(self, reason: str) -> Sequence[asyncio.Future[None]]:
        for upload in tuple(self._uploads):
            upload.fail(reason)
        return [upload.task for upload in self._uploads]
