"""Snapshot transfer via POST /raft/snapshot (rafthttp/snapshot_sender.go).

The body is a length-prefixed Raft message followed by the database. The receiver
responds once it has passed the message to Raft.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from aiohttp import ClientError, StreamReader

from revstore.errors import TransportError, UsageError
from revstore.interfaces.peers import IncomingStream, OutgoingStream
from revstore_etcd.client import PeerClient
from revstore_etcd.framing import UINT64
from revstore_net.errors import size_error
from revstore_net.peers.lanes import Peer
from revstore_net.peers.streams import SENDER_GONE

PATH = "/raft/snapshot"


class SnapshotUpload(OutgoingStream):
    """The sending end of a snapshot transfer."""

    def __init__(self, client: PeerClient, peer: Peer, meta: bytes) -> None:
        self._client = client
        self._member = peer.member
        self._chunks: asyncio.Queue[bytes | None] = asyncio.Queue(1)
        self._chunks.put_nowait(UINT64.pack(len(meta)) + meta)
        self._reason = ""
        self.task = peer.context.track(self._run())

    async def write(self, chunk: bytes) -> None:
        put = asyncio.ensure_future(self._chunks.put(chunk))
        await asyncio.wait([put, self.task], return_when=asyncio.FIRST_COMPLETED)
        if self.task.done():
            put.cancel()
            raise self._failure()

    async def finish(self) -> bytes:
        put = asyncio.ensure_future(self._chunks.put(None))
        await asyncio.wait([self.task])
        put.cancel()
        if self._reason:
            raise self._failure()
        return b""

    def abort(self) -> None:
        self.fail("aborted by this member")

    def fail(self, reason: str) -> None:
        """Abort the request."""
        self._reason = self._reason or reason
        self.task.cancel()

    def _failure(self) -> TransportError:
        reason = self._reason or "accepted prematurely"
        return TransportError(f"stream to member {self._member:x}: {reason}")

    async def _run(self) -> None:
        try:
            reply = await self._client.request(self._member, "POST", PATH, self._body())
            if reply.status != 204:
                text = reply.body.decode(errors="replace").strip()
                self._reason = f"rejected with HTTP status {reply.status}: {text}"
        except TransportError as exc:
            self._reason = f"{exc}"

    async def _body(self) -> AsyncIterator[bytes]:
        while (chunk := await self._chunks.get()) is not None:
            if chunk:
                yield chunk


class SnapshotDownload(IncomingStream):
    """The receiving end of a snapshot transfer."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sender: int, content: StreamReader
    ) -> None:
        self._sender = sender
        self._content = content
        self._eof = False
        self._meta = b""
        self.rejection: asyncio.Future[str] = loop.create_future()
        """The reader's rejection reason, or empty if it accepted the stream."""

    async def read_meta(self, bytes_max: int) -> None:
        """Read the Raft message that precedes the database. Raises: TransportError."""
        try:
            size = UINT64.unpack(await self._content.readexactly(UINT64.size))[0]
            if size > bytes_max:
                raise size_error("message", size, bytes_max)
            self._meta = await self._content.readexactly(size)
        except asyncio.IncompleteReadError as exc:
            raise TransportError("the snapshot's Raft message is truncated") from exc

    @property
    def sender(self) -> int:
        return self._sender

    @property
    def meta(self) -> bytes:
        return self._meta

    async def chunks(self) -> AsyncIterator[bytes]:
        try:
            async for chunk in self._content.iter_any():
                if self.rejection.done():
                    raise TransportError(f"rejected: {self.rejection.result()}")
                yield chunk
        except (OSError, ClientError) as exc:
            self._complete(SENDER_GONE)
            raise TransportError(
                f"stream from member {self._sender:x}: {SENDER_GONE}"
            ) from exc
        self._eof = True

    def accept(self, answer: bytes = b"") -> None:
        if not self._eof and not self.rejection.done():
            raise UsageError("a stream must be read to the end before it is accepted")
        self._complete("")

    def refuse(self, reason: str) -> None:
        self._complete(reason or "rejected")

    def _complete(self, rejection: str) -> None:
        if not self.rejection.done():
            self.rejection.set_result(rejection)
