"""Record a server's watch responses, grouped by watcher.

A server may batch a backlog however it likes as long as it does not split a revision, so
each watcher's events are kept in one flat list, apart from their framing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from revstore.proto import rpc_pb2 as rpc
from revstore_grpcio.client import GrpcioClient, GrpcioClientStream
from tests.support.differential.ops import PROGRESS

PATH = "/etcdserverpb.Watch/Watch"
TIMEOUT_S = 30.0


class WatcherRecord:
    """One watcher's control responses and events."""

    def __init__(self, created: rpc.WatchResponse) -> None:
        self.watch_id = created.watch_id
        self.control = [created]
        self.events: list[Any] = []
        self.frames: list[tuple[int, int]] = []
        """Each complete response's header revision, and the event count after it."""
        self._in_fragment = False
        self.problems: list[str] = []

    @property
    def canceled(self) -> bool:
        return self.control[-1].canceled

    @property
    def compacted(self) -> bool:
        return bool(self.control[-1].compact_revision)

    def keeps_up(self, start_revision: int) -> bool:
        """Return True if the watcher had no backlog when it was created."""
        return not 0 < start_revision <= self.control[0].header.revision

    def add_events(self, response: rpc.WatchResponse) -> None:
        """Append a response's events, and record what revstore must never do."""
        events = list(response.events)
        first, last = events[0].kv.mod_revision, events[-1].kv.mod_revision
        if self.events and first < self.events[-1].kv.mod_revision:
            self.problems.append(f"revision {first} is out of order")
        is_new_response = self.events and not self._in_fragment
        if is_new_response and first == self.events[-1].kv.mod_revision:
            self.problems.append(f"revision {first} was split")
        if response.header.revision != last:
            self.problems.append(f"the header's revision is not {last}")
        self.events += events
        if not response.fragment:
            self.frames.append((response.header.revision, len(self.events)))
        self._in_fragment = response.fragment


class WatchRecorder:
    """An open watch stream and everything received on it."""

    def __init__(self, stream: GrpcioClientStream, name: str) -> None:
        self._stream = stream
        self.name = name
        self.changed = asyncio.Event()
        self._reader = asyncio.create_task(self._read())
        self.records: list[WatcherRecord] = []
        self.progress: list[rpc.WatchResponse] = []
        self.largest = 0
        """Size of the largest response in bytes."""
        self.fragments = 0
        self.failure: BaseException | None = None

    @classmethod
    async def open(cls, client: GrpcioClient, name: str) -> WatchRecorder:
        """Open a stream; ``name`` identifies the server in error messages."""
        return cls(await client.bidi_stream(PATH), name)

    async def send(self, request: rpc.WatchRequest) -> None:
        await self._stream.send(request.SerializeToString())

    async def create(self, request: rpc.WatchRequest) -> WatcherRecord:
        """Create a watcher and wait for its first response."""
        count = len(self.records)
        await self.send(request)
        await until(lambda: len(self.records) > count, f"create {request}", self)
        return self.records[count]

    async def request_progress(self) -> rpc.WatchResponse:
        count = len(self.progress)
        await self.send(PROGRESS)
        await until(lambda: len(self.progress) > count, "progress", self)
        return self.progress[-1]

    async def close(self) -> None:
        self._reader.cancel()
        await asyncio.gather(self._reader, return_exceptions=True)
        await self._stream.cancel()

    async def _read(self) -> None:
        try:
            while True:
                message = await self._stream.receive()
                if message is None:
                    raise ConnectionError("the server closed the watch stream")
                self.largest = max(self.largest, len(message))
                self._record(rpc.WatchResponse.FromString(message))
                self.changed.set()
        except Exception as exc:
            self.failure = exc
            self.changed.set()

    def _record(self, response: rpc.WatchResponse) -> None:
        if response.created:
            self.records.append(WatcherRecord(response))
        elif response.watch_id == -1 and not response.events:
            self.progress.append(response)
        else:
            record = self._find_record(response.watch_id)
            self.fragments += response.fragment
            if response.events:
                record.add_events(response)
            if response.canceled or not response.events:
                record.control.append(response)

    def _find_record(self, watch_id: int) -> WatcherRecord:
        for record in reversed(self.records):
            if record.watch_id == watch_id:
                return record
        raise AssertionError(f"response for unknown watcher {watch_id}")


async def until(
    condition: Callable[[], object], what: str, *streams: WatchRecorder
) -> None:
    """Wait until the responses satisfy ``condition``. Raises: TimeoutError."""
    changed = asyncio.Event()
    for stream in streams:
        stream.changed = changed
    try:
        async with asyncio.timeout(TIMEOUT_S):
            while not condition():
                for stream in streams:
                    if stream.failure is not None:
                        raise stream.failure
                changed.clear()
                await changed.wait()
    except TimeoutError:
        names = " and ".join(stream.name for stream in streams)
        raise TimeoutError(f"{what}: {names} timed out after {TIMEOUT_S} s") from None
