"""A client's connection to its cluster."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import SystemRandom
from typing import Any, TypeVar

from msgspec.structs import replace

from revstore.common.closing import caller_location, warn_unclosed
from revstore.common.paths import AnyPath
from revstore.errors import ApiError, ClosedError, Unavailable
from revstore.proto import rpc_pb2
from revstore_library.client.admin import Maintenance
from revstore_library.client.caller import Caller, CallOptions
from revstore_library.client.dialing import DialSettings
from revstore_library.client.lease import LeaseRenewer
from revstore_library.client.pool import CLOSED, FORKED
from revstore_library.client.shared_files import SHARED_SCHEME
from revstore_library.client.watch import StreamFeed, WatchStream
from revstore_library.store.aio.connection import (
    AsyncConnection,
    AsyncFeed,
    AsyncRenewal,
)
from revstore_library.store.api_errors import typed_error
from revstore_library.store.calls import Call
from revstore_library.store.known_leases import KnownLeases
from revstore_library.store.methods import RANGE

T = TypeVar("T")

INHERITED_LOOP = (
    "this event loop was created before a fork, and shares its sockets with the "
    "parent; use a new one in the child, as asyncio.run does"
)


class ResourceOwner:
    """Holds a client's resources, and closes them when it is garbage-collected.

    Shared by the copies that ``with_options`` returns. Background tasks must not hold a
    reference to it. After a fork or unpickling, it connects at the first call.
    """

    _resources: ClientResources | None = None

    def __init__(
        self,
        settings: DialSettings | None,
        options: CallOptions,
        urls: tuple[str, ...] = (),
        revision: int = 0,
    ) -> None:
        self._settings = settings
        self._options = options
        self._first_urls = urls
        self._first_revision = revision
        self._opened_at = caller_location()
        self._is_copy = False
        """True if another process has opened the client."""
        self.is_closed = False
        self.known_leases = KnownLeases()

    def adopt(self, caller: Caller) -> ClientResources:
        self._resources = ClientResources(caller, self._options)
        return self._resources

    @property
    def resources(self) -> ClientResources:
        """This process's resources. Raises: ClosedError, or as ``connect``."""
        resources = self._resources
        if resources is None or resources.pool.forked:
            return self._reconnect()
        # A pool's worker runs each task on a new loop.
        if self._is_copy and resources.pool.loop.is_closed():
            return self._reconnect()
        return resources

    def _reconnect(self) -> ClientResources:
        if self.is_closed:
            raise ClosedError(CLOSED)
        if self._settings is None:
            raise Unavailable(FORKED)
        old = self._resources
        if old is not None and old.pool.loop is asyncio.get_running_loop():
            raise Unavailable(INHERITED_LOOP)
        caller = self._settings.make_caller(self.urls, SystemRandom())
        caller.revision = self.revision
        self._is_copy = True
        return self.adopt(caller)

    @property
    def urls(self) -> tuple[str, ...]:
        resources = self._resources
        return self._first_urls if resources is None else resources.pool.urls

    @property
    def revision(self) -> int:
        resources = self._resources
        return self._first_revision if resources is None else resources.caller.revision

    async def close(self) -> None:
        self.is_closed = True
        if self._resources is not None:
            await self._resources.close()

    def __reduce__(self) -> tuple[Any, ...]:
        if self.is_closed:
            raise ClosedError(CLOSED)
        return ResourceOwner, (self._settings, self._options, self.urls, self.revision)

    def __del__(self) -> None:
        was_open = self._resources is not None and self._resources.close_soon()
        if was_open and not self._is_copy:
            warn_unclosed(f"client for {', '.join(self.urls)}", self._opened_at, self)


class ClientResources:
    """The channels and streams that a client has to close."""

    def __init__(
        self, caller: Caller, options: CallOptions, *, outages_count: bool = True
    ) -> None:
        self.caller = caller
        self.pool = caller.pool
        self.streams = {
            required: WatchStream(caller, replace(options, require_leader=required))
            for required in (False, True)
        }
        """By ``require_leader``. Each is open only while it has watches."""
        # A member that is cut off would never report that a claim's key was deleted.
        claims = self.streams[True]
        self.renewer = LeaseRenewer(
            caller, options, claims, outages_count=outages_count
        )
        self._closing: asyncio.Task[None] | None = None

    async def close(self) -> None:
        """Close everything, in a task that keeps going if the caller is cancelled."""
        loop = self.pool.loop
        if self.pool.forked or loop.is_closed():
            return
        if asyncio.get_running_loop() is loop:
            await asyncio.shield(self._start_closing())
        elif loop.is_running():
            future = asyncio.run_coroutine_threadsafe(self.close(), loop)
            await asyncio.wrap_future(future)
        else:
            # This runs if the loop is restarted. Otherwise the sockets are closed along
            # with the loop.
            loop.call_soon_threadsafe(self._start_closing)

    def _start_closing(self) -> asyncio.Task[None]:
        if self._closing is None:
            self._closing = self.pool.loop.create_task(self._close())
        return self._closing

    async def _close(self) -> None:
        for stream in (self.renewer, *self.streams.values()):
            await stream.close()
        await self.pool.close()

    def close_soon(self) -> bool:
        """Start closing from any thread; return False if there is nothing to do."""
        if self._closing is not None or self.pool.forked:
            return False
        with suppress(RuntimeError):  # The loop and its sockets are already closed.
            self.pool.loop.call_soon_threadsafe(self._start_closing)
        return True


class AsyncClusterConnection(AsyncConnection):
    """Sends calls to healthy members; bound to one event loop."""

    def __init__(self, owner: ResourceOwner, options: CallOptions) -> None:
        self.owner = owner
        self.options = options

    @property
    def caller(self) -> Caller:
        return self.owner.resources.caller

    @property
    def revision(self) -> int:
        return self.owner.revision

    @property
    def keeps_deadlines(self) -> bool:
        return any(url.startswith(SHARED_SCHEME) for url in self.owner.urls)

    @property
    def known_leases(self) -> KnownLeases:
        return self.owner.known_leases

    @property
    def is_closed(self) -> bool:
        return self.owner.is_closed

    def clock(self) -> float:
        return self.caller.clock()

    async def call(self, call: Call[T]) -> T:
        if self.options.serializable and call.method is RANGE:
            call.request.serializable = True  # type: ignore[attr-defined]  # a RangeRequest
        try:
            response = await self.caller.call(call.method, call.request, self.options)
        except ApiError as error:
            raise typed_error(error) from None
        return call.decode(response)

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> AsyncFeed:
        stream = self.owner.resources.streams[bool(self.options.require_leader)]
        resumes = self.options.resume_watches
        return StreamFeed(
            stream, request, seen, self.options.timeout_s, resumes=resumes
        )

    def requiring_leader(
        self, *, resume_watches: bool = True
    ) -> AsyncClusterConnection:
        timeout_s = self.options.timeout_s
        options = CallOptions(
            timeout_s, require_leader=True, resume_watches=resume_watches
        )
        return AsyncClusterConnection(self.owner, options)

    async def renew(self, lease_id: int) -> int:
        return await self.owner.resources.renewer.renew_once(lease_id, self.options)

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> AsyncRenewal:
        return self.owner.resources.renewer.keep(lease_id, ttl_s, alive_at)

    async def backup(self, path: AnyPath) -> int:
        return await Maintenance(self, self.options).backup(path)

    async def close(self) -> None:
        await self.owner.close()

    def __repr__(self) -> str:
        return ",".join(self.owner.urls)
