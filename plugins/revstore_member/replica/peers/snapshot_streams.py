"""Transfers snapshots over the peer transport, with one asyncio task per transfer.

Invariants:

1. Disk I/O runs on dedicated threads, so it blocks neither the loop nor flushes.
2. A snapshot is released only when no thread is using it.
3. Only a few chunks are in memory at a time: ``OutgoingStream.write`` waits for the
   receiver, which reads no faster than it can write to disk.
4. A receiver that stalls is given up on, because a transfer keeps the sender from
   purging its log and from reusing space in its backend.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, TypeVar

from revstore.common import gil, logs
from revstore.errors import RevstoreError, TransportError
from revstore.interfaces.consensus import Message
from revstore.interfaces.peers import IncomingStream, OutgoingStream, Peers
from revstore_member.replica.replica import Replica
from revstore_member.replica.storage.snapshots import (
    IncomingSnapshot,
    OutgoingSnapshot,
    SnapshotReceiver,
    SnapshotRejected,
)

LOG = logs.get(__name__)

T = TypeVar("T")

THREADS = 2
STREAM_WRITE_BYTES = 256 * 1024
DISK_WRITE_BYTES = 1 << 20
WRITE_TIMEOUT_S = 30.0
FINISH_TIMEOUT_S = 300.0
"""Before it responds, the receiver syncs the whole snapshot."""
STOPPING = "the member is stopping"


class _SnapshotThread:
    """Runs one transfer's blocking calls off the loop, one at a time."""

    def __init__(self, threads: ThreadPoolExecutor | None) -> None:
        self._threads = threads
        self._running: asyncio.Future[Any] | None = None

    def start(self, work: Callable[..., T], *args: Any) -> asyncio.Future[T]:
        """Start a call. Shield the future, so that ``wait_idle`` can wait for it."""
        loop = asyncio.get_running_loop()
        self._running = loop.run_in_executor(self._threads, work, *args)
        return self._running

    async def run(self, work: Callable[..., T], *args: Any) -> T:
        return await asyncio.shield(self.start(work, *args))

    async def wait_idle(self) -> None:
        """Wait for the current call to finish, ignoring its result."""
        if self._running is not None:
            with suppress(Exception):
                await asyncio.shield(self._running)


class SnapshotStreams:
    """A member's in-flight snapshot transfers."""

    def __init__(self, replica: Replica, peers: Peers) -> None:
        self._snapshots = replica.snapshots
        self._peers = peers
        self._threads = ThreadPoolExecutor(
            THREADS, "revstore-snapshot", gil.use_long_pauses
        )
        self._tasks: set[asyncio.Task[object]] = set()
        self._closed = False

    def send(self, message: Message) -> None:
        """Send the snapshot requested by a SNAP message."""
        self._snapshots.start_sending(message, self._on_ready)

    def receive(self, stream: IncomingStream) -> None:
        """Receive a snapshot on a stream opened by a peer."""
        if self._closed:
            stream.refuse(STOPPING)
        else:
            self._start(receive_snapshot(self._snapshots, stream, self._threads))

    async def close(self) -> None:
        """Cancel all transfers."""
        self._closed = True
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        self._threads.shutdown()

    def _start(self, work: Coroutine[Any, Any, object]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # ----- sending

    def _on_ready(self, outgoing: OutgoingSnapshot) -> None:
        if self._closed:
            self._snapshots.finish_sending(outgoing, STOPPING)
        else:
            self._start(self._send(outgoing))

    async def _send(self, outgoing: OutgoingSnapshot) -> None:
        thread = _SnapshotThread(self._threads)
        stream: OutgoingStream | None = None
        failure = STOPPING
        try:
            stream = await self._peers.open_stream(outgoing.message.to, outgoing.offer)
            next_chunk = thread.start(outgoing.read)
            while (chunk := await asyncio.shield(next_chunk)) is not None:
                if not self._snapshots.is_current(outgoing):
                    raise TransportError("the transfer was canceled")
                next_chunk = thread.start(outgoing.read)  # Read ahead while we send.
                for start in range(0, len(chunk), STREAM_WRITE_BYTES):
                    async with asyncio.timeout(WRITE_TIMEOUT_S):
                        await stream.write(chunk[start : start + STREAM_WRITE_BYTES])
            async with asyncio.timeout(FINISH_TIMEOUT_S):
                await stream.finish()
            failure = ""
        except TimeoutError:
            failure = "the receiver has stalled"
        except RevstoreError as exc:
            failure = f"{exc}"
        except Exception as exc:
            failure = f"{exc}"
            LOG.exception("failed to send snapshot")
        finally:
            if failure and stream is not None:
                stream.abort()
            await thread.wait_idle()
            self._snapshots.finish_sending(outgoing, failure)


async def receive_snapshot(
    receiver: SnapshotReceiver,
    stream: IncomingStream,
    threads: ThreadPoolExecutor | None = None,
) -> str:
    """Pass a stream's snapshot to the receiver; return the reason if that fails."""
    thread = _SnapshotThread(threads)
    incoming: IncomingSnapshot | None = None
    error = STOPPING
    try:
        incoming = receiver.accept_offer(stream.sender, stream.meta)
        buffer = bytearray()
        async for chunk in stream.chunks():
            buffer += chunk
            if len(buffer) >= DISK_WRITE_BYTES:
                await thread.run(incoming.write, bytes(buffer))
                buffer.clear()
            if incoming.is_obsolete:
                raise SnapshotRejected("superseded by a newer snapshot")
        await thread.run(incoming.write, bytes(buffer))
        await thread.run(incoming.finish)
        receiver.finish_receiving(incoming)
        stream.accept()
        error = ""
    except RevstoreError as exc:
        error = f"{exc}"
    except Exception as exc:
        error = f"{exc}"
        LOG.exception("failed to receive snapshot")
    finally:
        if error:
            stream.refuse(error)
            LOG.warn("rejected snapshot", sender=f"{stream.sender:x}", reason=error)
            await thread.wait_idle()
            if incoming is not None:
                receiver.discard(incoming)
    return error
