"""A long-lived stream that fails over to another endpoint when it breaks.

A stream that made progress is replaced immediately; otherwise we back off first.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from revstore.errors import (
    ApiError,
    ClosedError,
    Code,
    InvariantViolation,
    RevstoreError,
)
from revstore.interfaces.channel import UNAVAILABLE, ChannelStream
from revstore_library.client.caller import Caller, CallOptions, OpenStream
from revstore_library.client.pool import CLOSED, cancel_all

StreamTask = Coroutine[Any, Any, None]
"""A coroutine that uses a stream, and raises ApiError when the stream breaks."""


class ReconnectingStream(ABC):
    """Keeps a streaming RPC open; subclasses send and handle the messages."""

    def __init__(self, path: str, caller: Caller, options: CallOptions) -> None:
        self._path = path
        self._caller = caller
        self._options = msgspec.structs.replace(options, timeout_s=None)
        self._current: OpenStream | None = None
        self._disconnected: asyncio.Future[ApiError | None] | None = None
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._made_progress = self._closed = False
        caller.pool.on_down.append(self._endpoint_down)

    @abstractmethod
    def _is_needed(self) -> bool:
        """Return True while the stream should be kept open."""

    @abstractmethod
    def _on_connect(self, stream: ChannelStream) -> Sequence[StreamTask]:
        """Set up a new stream; return the coroutines to run alongside the reader."""

    @abstractmethod
    def _on_message(self, message: bytes) -> bool:
        """Handle a message; return True if it counts as progress."""

    @abstractmethod
    def _on_disconnect(self) -> None:
        """Discard any state tied to the stream that just closed."""

    @abstractmethod
    def _on_failure(self, error: RevstoreError) -> None:
        """Report an error that reconnecting cannot fix."""

    async def close(self) -> None:
        self._closed = True
        self._on_failure(ClosedError(CLOSED))
        await cancel_all(self._tasks.values())

    def _ensure_running(self, *loops: Callable[[], Awaitable[None]]) -> None:
        """Start any of these loops that are not running. Raises: ClosedError."""
        if self._closed:
            raise ClosedError(CLOSED)
        for loop in loops:
            task = self._tasks.get(loop.__name__)
            if task is None or task.done():
                self._tasks[loop.__name__] = asyncio.create_task(self._guard(loop))

    async def _guard(self, loop: Callable[[], Awaitable[None]]) -> None:
        try:
            await loop()
        except RevstoreError as error:
            self._on_failure(error)
        except Exception as error:
            # This is a bug. Report it, or callers would wait forever.
            self._on_failure(InvariantViolation(f"{self._path} failed: {error!r}"))
            raise

    async def _open(self) -> OpenStream:
        return await self._caller.open_stream(self._path, self._options)

    async def _connect_loop(self) -> None:
        attempts = 0
        while self._is_needed():
            self._made_progress = False
            url, token = "", self._caller.token
            try:
                url, stream, token = self._current = await self._open()
                await self._run_stream(stream)
            except ApiError as error:
                await self._caller.recover_stream(url, error, token)
                attempts = 0 if self._made_progress else attempts + 1
                if attempts:
                    await self._caller.back_off(attempts)

    async def _run_stream(self, stream: ChannelStream) -> None:
        """Use a stream until it is no longer needed; raise ApiError if it breaks."""
        self._disconnected = asyncio.get_running_loop().create_future()
        work = [self._read(stream), *self._on_connect(stream)]
        tasks = [asyncio.create_task(coroutine) for coroutine in work]
        futures: list[asyncio.Future[Any]] = [self._disconnected, *tasks]
        try:
            if self._is_needed():
                await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
                if error := next(f for f in futures if f.done()).result():
                    raise error
        finally:
            self._disconnected = self._current = None
            await cancel_all(tasks)
            await stream.cancel()
            self._on_disconnect()

    async def _read(self, stream: ChannelStream) -> None:
        try:
            while (message := await stream.receive()) is not None:
                self._made_progress |= self._on_message(message)
        except DecodeError as error:
            raise ApiError(Code.INTERNAL, f"the server sent invalid data: {error}")
        raise ApiError(UNAVAILABLE, "the server closed the stream")

    def _disconnect(self, error: ApiError | None) -> None:
        """Close the current stream; pass None if it is simply no longer needed."""
        if self._disconnected is not None and not self._disconnected.done():
            self._disconnected.set_result(error)

    def _endpoint_down(self, url: str) -> None:
        if self._current is not None and self._current.url == url:
            self._disconnect(ApiError(UNAVAILABLE, f"{url} is down"))
