"""Lanes over etcd's peer protocol.

In this protocol the receiver connects: it sends a GET request, and the sender streams
messages in a never-ending response (rafthttp/stream.go). Until that request arrives,
each message is sent as a POST instead (rafthttp/pipeline.go). A lagging member relies
on this, since it cannot connect to a leader it does not know about yet.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from aiohttp import ClientError, ClientResponse, ClientSession, ClientTimeout
from aiohttp.web import StreamResponse

from revstore.errors import TransportError
from revstore.interfaces.etcd_peers import HttpReply
from revstore.interfaces.peers import REMOVED, Lane, OutgoingStream
from revstore_etcd import identity
from revstore_etcd.client import PeerClient
from revstore_etcd.framing import AppendStream, MessageStream
from revstore_etcd.snapshots import SnapshotUpload
from revstore_net.errors import ProtocolError
from revstore_net.link import log_violation, wake
from revstore_net.peers.lanes import BaseLane, Peer

HEARTBEATS_PER_TIMEOUT = 3
WRITE_BYTES_TARGET = 256 * 1024
PROBE_PATH = "/raft/probing"
PIPELINE_MESSAGES_MAX = 64


class StreamLane(BaseLane):
    """The control or log lane, with one HTTP stream in each direction."""

    def __init__(
        self,
        peer: Peer,
        kind: Lane,
        session: ClientSession,
        deliver: Callable[[int, Lane, bytes], None],
    ) -> None:
        super().__init__(peer, kind)
        self._session = session
        self._deliver = deliver
        self._codec = AppendStream if kind is Lane.LOG else MessageStream
        self._writer: StreamResponse | None = None
        self._writer_waiter: asyncio.Future[None] | None = None
        self._retry_waiter: asyncio.Future[None] | None = None
        self._reading = False

    @property
    def is_open(self) -> bool:
        return self._writer is not None or self._reading

    def start(self) -> None:
        if self._task is None:
            self._task = self.peer.context.track(self._read_forever())

    def restart(self) -> None:
        self._cancel_task()
        self.start()

    def retry_now(self) -> None:
        if self._retry_waiter is not None and not self._retry_waiter.done():
            self._backoff.reset()
            wake(self._retry_waiter)

    def close(self, reason: str) -> None:
        self._writer = None
        wake(self._writer_waiter)
        self._cancel_task()

    def send(self, payload: bytes) -> bool:
        if self._writer is None:
            return self.peer.lanes[Lane.BULK].send(payload)
        wake(self._writer_waiter)
        return self._queue.add(payload, self._limits)

    async def write_to(self, response: StreamResponse) -> None:
        """Stream messages into ``response`` until a newer response replaces it."""
        self._writer = response
        wake(self._writer_waiter)  # Let the previous writer exit.
        interval_s = self.options.probe_timeout_s / HEARTBEATS_PER_TIMEOUT
        try:
            while self._writer is response:
                if not self._queue.messages:
                    waiter = self._writer_waiter = self._loop.create_future()
                    timer = self._loop.call_later(interval_s, wake, waiter)
                    await waiter
                    timer.cancel()
                if self._writer is response:
                    await response.write(self._next_batch() or self._codec.heartbeat)
        except ConnectionError:
            pass
        finally:
            if self._writer is response:
                self._writer = None
                self.peer.dropped_messages += self._queue.clear()
                self.peer.record_failure()

    def _next_batch(self) -> bytes:
        frames: list[bytes] = []
        size = 0
        while self._queue.messages and size < WRITE_BYTES_TARGET:
            payload = self._queue.messages.popleft()
            size += len(payload)
            frames.append(self._codec.frame(payload))
        self._queue.queued_bytes -= size
        return b"".join(frames)

    async def _read_forever(self) -> None:
        while True:
            for address in self.peer.addresses:
                error = await self._read_from(address.url)
            self._report_failure(error)
            self._retry_waiter = self._loop.create_future()
            await asyncio.wait(
                [self._retry_waiter], timeout=self._backoff.next_delay_s()
            )

    async def _read_from(self, url: str) -> Exception:
        """Deliver the peer's messages until the stream fails, and return the error."""
        options, member = self.options, self.peer.member
        codec = self._codec(options.member_id, member, options.message_bytes_max)
        timeout = ClientTimeout(
            sock_connect=options.connect_timeout_s, sock_read=options.probe_timeout_s
        )
        try:
            async with self._session.get(
                f"{url}{codec.path}{options.member_id:x}",
                headers=identity.request_headers(options, member),
                timeout=timeout,
            ) as response:
                if response.status != 200:
                    return await self._on_error_response(response)
                self._reading = True
                self._report_connected()
                async for data in response.content.iter_any():
                    for payload in codec.feed(data):
                        self._deliver(member, self.kind, payload)
                return TransportError("the member closed the connection")
        except ProtocolError as exc:
            log_violation(url, str(exc))
            return exc
        except (OSError, ClientError) as exc:
            return exc
        finally:
            self._reading = False

    async def _on_error_response(self, response: ClientResponse) -> Exception:
        status, text = response.status, await response.text()
        reason = identity.rejection_reason(status, text, response.headers, self.options)
        self._backoff.jump_to_max()
        if status in (403, 410, 412):
            self.peer.context.report_rejected(self.peer.member, reason)
        return TransportError(f"HTTP status {status}: {reason}")


class PipelineLane(BaseLane):
    """The bulk lane, which sends each message or snapshot as a separate POST."""

    def __init__(self, peer: Peer, client: PeerClient) -> None:
        super().__init__(peer, Lane.BULK)
        self._client = client
        self._pending: deque[bytes] = deque()
        self._uploads: set[SnapshotUpload] = set()
        self._paused_until = 0.0

    def retry_now(self) -> None:
        self._paused_until = 0.0
        self._backoff.reset()

    def send(self, payload: bytes) -> bool:
        full = len(self._pending) >= PIPELINE_MESSAGES_MAX
        if full or self._loop.time() < self._paused_until:
            return False
        self._pending.append(payload)
        if self._task is None:
            self._task = self.peer.context.track(self._post_pending())
        return True

    async def open_stream(self, meta: bytes) -> OutgoingStream:
        # Snapshots are expensive, so first check that the peer is up.
        await self._request("GET", PROBE_PATH)
        upload = SnapshotUpload(self._client, self.peer, meta)
        self._uploads.add(upload)
        upload.task.add_done_callback(lambda _: self._uploads.discard(upload))
        return upload

    def close(self, reason: str) -> None:
        self._cancel_task()
        for upload in self._uploads:
            upload.fail(reason)

    async def _post_pending(self) -> None:
        while self._pending:
            if await self._post(self._pending.popleft()):
                self._backoff.reset()
            else:
                self._paused_until = self._loop.time() + self._backoff.next_delay_s()
                self.peer.dropped_messages += 1 + len(self._pending)
                self._pending.clear()
                self.peer.record_failure()
        self._task = None

    async def _post(self, body: bytes) -> bool:
        try:
            reply = await self._request("POST", "/raft", body)
        except TransportError:
            return False
        if reply.status == 403:
            self.peer.context.report_rejected(self.peer.member, REMOVED)
        return reply.status == 204

    async def _request(self, method: str, path: str, body: bytes = b"") -> HttpReply:
        """Send a request that a working member answers at once."""
        member, timeout_s = self.peer.member, self.options.probe_timeout_s
        return await self._client.request(
            member, method, path, body, response_timeout_s=timeout_s
        )
