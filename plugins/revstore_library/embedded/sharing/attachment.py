"""Reaches a shared store's owner, whichever process that is.

The ordinary client does that on its own thread: it retries calls, resumes watches and
renews leases. A thread that would block anyway uses a ``BlockingLink`` if one is free,
which saves two thread switches.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import inf
from random import SystemRandom
from typing import Any, TypeVar

from revstore import errors
from revstore.common import native
from revstore.common.clock import MonotonicClock
from revstore.common.paths import AnyPath
from revstore.errors import ApiError, Code, Unavailable, UsageError
from revstore.interfaces.channel import BlockingLink
from revstore.interfaces.transport import Transport
from revstore.proto import rpc_pb2
from revstore_library.client.admin import Maintenance
from revstore_library.client.caller import Caller, CallOptions
from revstore_library.client.connection import ClientResources
from revstore_library.client.lease import LeaseRenewal
from revstore_library.client.loopthread import LoopThread
from revstore_library.client.owner_channel import RECONNECT_S, OwnerChannel, was_refused
from revstore_library.client.pool import Pool, cancel_all
from revstore_library.client.retry import (
    OutcomeUnknown,
    RetryAction,
    decide_retry,
    final_error,
)
from revstore_library.client.shared_files import SharedFiles
from revstore_library.client.watch import StreamFeed
from revstore_library.embedded.promises import Promise
from revstore_library.embedded.sharing.methods import LONG_PATHS, REVISIONS
from revstore_library.store.calls import Call

T = TypeVar("T")

LINKS_MAX = 8
"""More concurrent calls than this share the client's connection."""
NO_TIMEOUT = CallOptions(timeout_s=None)


class Attachment:
    """Its coroutine methods run on its own thread; pass them to ``start``."""

    def __init__(
        self, files: SharedFiles, transport: Transport, timeout_s: float | None
    ) -> None:
        self.timeout_s = timeout_s
        self.obstacle = ""
        """Why this process has failed to become the owner, if it has."""
        self.has_streams = False
        """True once a watch or a lease's renewal has depended on this object."""
        self._files = files
        self._transport = transport
        self._options = CallOptions(timeout_s=timeout_s)
        self._now = MonotonicClock().now
        self._links: list[BlockingLink | None] = [None] * LINKS_MAX
        """The idle links, and None for each that may yet be dialed."""
        self._waiting: set[Promise] = set()
        self._tasks: dict[Promise, asyncio.Task[None]] = {}
        self._starting_watches: set[asyncio.Task[None]] = set()
        self._resources: ClientResources | None = None
        self._thread = LoopThread(f"shared store {files.directory}")

    def describe_silence(self) -> str:
        return "; ".join(filter(None, (self._files.describe_silence(), self.obstacle)))

    # ----- called by application threads

    def maybe_call_here(self, call: Call[Any]) -> Any:
        """Return the response, or None if ``call`` must make it.

        Raises: the errors of ``call``.
        """
        method = call.method
        if method.path in LONG_PATHS or method.already_done:
            return None
        if native.is_green():
            return None  # A link would block all greenlets, or belong to one thread.
        message = call.request.SerializeToString()
        deadline = self._now() + (self.timeout_s or inf)
        while True:
            try:
                body = self._use_link(method.path, message)
                return None if body is None else method.response.FromString(body)
            except ApiError as error:
                action = decide_retry(method.policy, error, False, 1)
                if action is not RetryAction.RETRY and not was_refused(error):
                    raise self._explain(final_error(method.policy, error)) from None
            if self._now() >= deadline:
                raise Unavailable(self.describe_silence())
            native.sleep(RECONNECT_S)

    def _use_link(self, path: str, message: bytes) -> bytes | None:
        # ``close`` replaces the list. Refilling the new one would hide that it was called.
        links = self._links
        try:
            link = links.pop()
        except IndexError:
            return None
        try:
            if link is None:
                url = self._files.socket_url
                link = self._transport.dial_blocking(url, self.timeout_s)
            body = link.unary(path, message)
        except BaseException:
            links.insert(0, None)
            if link is not None:
                link.close()
            raise
        links.append(link)
        return body

    def start(self, function: Callable[[], Awaitable[Any]], promise: Promise) -> None:
        """Finish ``promise`` with a function's outcome. Raises: Unavailable."""
        if self._thread.is_current:  # The garbage collector may run a destructor there.
            raise UsageError("calling the store from its own thread would deadlock")
        self._waiting.add(promise)
        self._thread.call_soon(partial(self._start_task, function, promise))

    def abandon(self, promise: Promise) -> None:
        """Cancel the function, because its caller was interrupted."""

        def cancel() -> None:
            self._waiting.discard(promise)
            if (task := self._tasks.pop(promise, None)) is not None:
                task.cancel()

        self.call_soon(cancel)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Run a function on the client's thread, in order, unless that has ended."""
        with suppress(Unavailable):
            self._thread.call_soon(function)

    def close(self, make_error: Callable[[], BaseException]) -> None:
        """Stop the thread, and fail the waiting calls."""
        self._thread.close()
        self._links = []
        for promise in tuple(self._waiting):
            promise.finish(make_error())

    # ----- the client's thread

    def _start_task(
        self, function: Callable[[], Awaitable[Any]], promise: Promise
    ) -> None:
        async def run() -> None:
            try:
                outcome = await function()
            except Exception as error:
                outcome = self._explain(error)
            self._tasks.pop(promise, None)
            self._waiting.discard(promise)
            promise.finish(outcome)

        self._tasks[promise] = asyncio.create_task(run())

    def _explain(self, error: Exception) -> Exception:
        """Name the owner in a timeout."""
        is_late = isinstance(error, ApiError) and error.code == Code.DEADLINE_EXCEEDED
        if is_late and isinstance(error, OutcomeUnknown):
            return OutcomeUnknown(error.code, self.describe_silence())
        if is_late or type(error) is Unavailable:
            return Unavailable(self.describe_silence())
        return error

    def _client(self) -> ClientResources:
        if self._resources is None:
            random = SystemRandom()
            channel = OwnerChannel(self._files, self._transport)
            pool = Pool([self._files.endpoint], lambda _: channel, random)
            caller = Caller(pool, random, "", "")
            # No lease ages while the owner is away, so only the store can end one.
            self._resources = ClientResources(
                caller, self._options, outages_count=False
            )
            self._thread.set_cleanup(partial(self._close_client, self._resources))
        return self._resources

    async def _close_client(self, resources: ClientResources) -> None:
        await cancel_all(list(self._tasks.values()))
        await resources.close()

    async def call(self, call: Call[Any]) -> Any:
        """Return the response. Raises: ApiError, OutcomeUnknown, Unavailable."""
        if self._starting_watches:  # As in the owner, a watch sees all later writes.
            await asyncio.wait(self._starting_watches)
        send = partial(self._client().caller.call, call.method, call.request)
        if call.method.path in LONG_PATHS:
            return await self._while_owner_responds(send(NO_TIMEOUT))
        return await send(self._options)

    async def _while_owner_responds(self, work: Awaitable[T]) -> T:
        task = asyncio.ensure_future(work)
        try:
            while not task.done():
                await self.call(REVISIONS)
                await asyncio.wait([task], timeout=self.timeout_s)
            return task.result()
        finally:
            await cancel_all([task])

    async def backup(self, path: AnyPath) -> int:
        maintenance = Maintenance(self._client(), self._options)
        while True:
            try:
                return await self._while_owner_responds(maintenance.backup(path))
            except ApiError as error:
                # The owner has left, and the next one can start over.
                if error.code != errors.STOPPED.code:
                    raise

    async def renew(self, lease_id: int) -> int:
        return await self._client().renewer.renew_once(lease_id, self._options)

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> LeaseRenewal:
        self.has_streams = True
        return self._client().renewer.keep(lease_id, ttl_s, alive_at)

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int) -> StreamFeed:
        async def wait_until_started() -> None:
            with suppress(errors.RevstoreError):  # The reader gets it too.
                await feed.started()

        self.has_streams = True
        feed = StreamFeed(self._client().streams[False], request, seen, self.timeout_s)
        task = asyncio.create_task(wait_until_started())
        self._starting_watches.add(task)
        task.add_done_callback(self._starting_watches.discard)
        return feed
