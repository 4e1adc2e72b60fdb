"""Transfer of snapshots: POST /raft/snapshot with a Raft message and a database.

The body contains the length of the message (8 bytes), the message, and the database
(rafthttp/snapshot_sender.go). The response is sent when the receiver has passed the
message to its consensus.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

from aiohttp import ClientError, StreamReader

from revstore.errors import TransportError, UsageError
from revstore.interfaces.peers import IncomingStream, OutgoingStream
from revstore_etcd.framing import NUMBER

if TYPE_CHECKING:
    from revstore_etcd.peers import EtcdPeer

PATH = "/raft/snapshot"
GONE = "aborted by its sender, or the connection is lost"


class SnapshotUpload(OutgoingStream):
    """The writing end."""

    def __init__(self, peer: EtcdPeer, meta: bytes) -> None:
        self._peer = peer
        self._chunks: asyncio.Queue[bytes | None] = asyncio.Queue(1)
        self._chunks.put_nowait(NUMBER.pack(len(meta)) + meta)
        self._reason = ""
        self.task = peer.owner.loop.create_task(self._run())

    async def write(self, chunk: bytes) -> None:
        putting = asyncio.ensure_future(self._chunks.put(chunk))
        await asyncio.wait([putting, self.task], return_when=asyncio.FIRST_COMPLETED)
        if self.task.done():
            putting.cancel()
            raise self._failure()

    async def finish(self) -> bytes:
        putting = asyncio.ensure_future(self._chunks.put(None))
        await asyncio.wait([self.task])
        putting.cancel()
        if self._reason:
            raise self._failure()
        return b""

    def abort(self) -> None:
        self.fail("aborted by this member")

    def fail(self, reason: str) -> None:
        """Close the connection."""
        self._reason = self._reason or reason
        self.task.cancel()

    def _failure(self) -> TransportError:
        reason = self._reason or "the response came before the end"
        return TransportError(f"stream to member {self._peer.member:x}: {reason}")

    async def _run(self) -> None:
        try:
            reply = await self._peer.owner.request(
                self._peer.member, "POST", PATH, self._body()
            )
            if reply.status != 204:
                text = reply.body.decode(errors="replace").strip()
                self._reason = f"refused with HTTP status {reply.status}: {text}"
        except TransportError as exc:
            self._reason = f"{exc}"

    async def _body(self) -> AsyncIterator[bytes]:
        while (chunk := await self._chunks.get()) is not None:
            if chunk:
                yield chunk


class SnapshotDownload(IncomingStream):
    """The reading end."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sender: int, content: StreamReader
    ) -> None:
        self._sender = sender
        self._content = content
        self._read = False
        self._meta = b""
        self.refusal: asyncio.Future[str] = loop.create_future()
        """The reader's rejection reason, or empty if it accepted the stream."""

    async def read_meta(self, bytes_max: int) -> None:
        """Read the message before the database. Raises: TransportError."""
        try:
            size = NUMBER.unpack(await self._content.readexactly(NUMBER.size))[0]
            if size > bytes_max:
                raise TransportError(f"a message of {size} bytes is over the limit")
            self._meta = await self._content.readexactly(size)
        except asyncio.IncompleteReadError as exc:
            raise TransportError("the request's message is truncated") from exc

    @property
    def sender(self) -> int:
        return self._sender

    @property
    def meta(self) -> bytes:
        return self._meta

    async def chunks(self) -> AsyncIterator[bytes]:
        try:
            async for chunk in self._content.iter_any():
                if self.refusal.done():
                    raise TransportError(f"refused: {self.refusal.result()}")
                yield chunk
        except (OSError, ClientError) as exc:
            raise TransportError(f"stream of member {self._sender:x}: {GONE}") from exc
        self._read = True

    def accept(self, answer: bytes = b"") -> None:
        if not self._read and not self.refusal.done():
            raise UsageError("a stream must be read to the end before it is accepted")
        self._end("")

    def refuse(self, reason: str) -> None:
        self._end(reason or "refused")

    def _end(self, refusal: str) -> None:
        if not self.refusal.done():
            self.refusal.set_result(refusal)
