"""The synchronous client: ``revstore.connect`` and ``Client``.

Each call runs on a ``LoopThread`` while the caller blocks. Calls are safe from any
thread and from signal handlers. An interrupted call is cancelled.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar, overload

from revstore.common import native
from revstore.common.paths import AnyPath
from revstore.errors import ClosedError, Unavailable
from revstore.interfaces.channel import ChannelTls
from revstore.proto import rpc_pb2
from revstore_library.client.aio import AsyncClient, open_client
from revstore_library.client.caller import CallOptions
from revstore_library.client.connection import AsyncClusterConnection
from revstore_library.client.loopthread import LoopThread
from revstore_library.client.process_thread import ProcessThread
from revstore_library.store.aio.connection import AsyncFeed, AsyncRenewal
from revstore_library.store.calls import Call
from revstore_library.store.codec_interface import Codec, check_codec
from revstore_library.store.known_leases import Claim, KnownLeases
from revstore_library.store.sync.connection import Connection, Feed, Renewal
from revstore_library.store.sync.store import Store, TypedStore
from revstore_library.store.watch_cursor import WatchItem

T = TypeVar("T")


@dataclass
class BlockingProxy:
    """Exposes an object's coroutine methods as blocking methods."""

    _thread: ProcessThread
    _target: Any

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._target, name)

        def call(*args: Any, **kwargs: Any) -> Any:
            if inspect.isasyncgenfunction(method):
                return _iterate(self._thread.get(), method(*args, **kwargs))
            return self._thread.get().run(method, *args, **kwargs)

        return call

    def __dir__(self) -> list[str]:
        return [name for name in dir(self._target) if not name.startswith("_")]


class ClusterConnection(Connection):
    """Blocking wrapper around an asyncio connection."""

    def __init__(self, thread: ProcessThread, options: CallOptions) -> None:
        self.thread = thread
        self.inner = AsyncClusterConnection(thread.owner, options)

    def __reduce__(self) -> tuple[Any, ...]:
        return ClusterConnection, (self.thread, self.inner.options)

    @property
    def revision(self) -> int:
        return self.inner.revision

    @property
    def keeps_deadlines(self) -> bool:
        return self.inner.keeps_deadlines

    @property
    def known_leases(self) -> KnownLeases:
        return self.inner.known_leases

    @property
    def is_closed(self) -> bool:
        return self.inner.is_closed

    def clock(self) -> float:
        return native.monotonic()

    def call(self, call: Call[T]) -> T:
        return self.thread.get().run(self.inner.call, call)

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> Feed:
        async def start() -> AsyncFeed:
            feed = self.inner.watch(request, seen)
            try:
                await feed.started()
            except BaseException:
                feed.close()
                raise
            return feed

        thread = self.thread.get()
        return ThreadFeed(thread, thread.run(start))

    def requiring_leader(self, *, resume_watches: bool = True) -> Connection:
        inner = self.inner.requiring_leader(resume_watches=resume_watches)
        return ClusterConnection(self.thread, inner.options)

    def renew(self, lease_id: int) -> int:
        return self.thread.get().run(self.inner.renew, lease_id)

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> Renewal:
        keep = partial(self.inner.keep, lease_id, ttl_s, alive_at)
        thread = self.thread.get()
        return ThreadRenewal(thread, thread.run(_call, keep))

    def backup(self, path: AnyPath) -> int:
        return self.thread.get().run(self.inner.backup, path)

    def close(self) -> None:
        self.thread.close()

    def __repr__(self) -> str:
        return repr(self.inner)


@dataclass
class ThreadFeed(Feed):
    _thread: LoopThread
    _inner: AsyncFeed

    def started(self) -> None:
        """Do nothing, since ``ClusterConnection.watch`` has already waited."""

    def start_revision(self) -> int:
        return self._inner.start_revision()

    def read(self, taken: int, timeout_s: float | None) -> Sequence[WatchItem] | None:
        return self._thread.run(self._inner.read, taken, timeout_s)

    def request_progress(self) -> None:
        self._thread.call_soon(self._inner.request_progress)

    def close(self) -> None:
        with suppress(Unavailable):
            self._thread.run(_call, self._inner.close)


@dataclass
class ThreadRenewal(Renewal):
    _thread: LoopThread
    _inner: AsyncRenewal

    @property
    def loss(self) -> str:
        return self._inner.loss

    @property
    def alive_at(self) -> float:
        return self._inner.alive_at

    def guard(self, claim: Claim) -> None:
        self._thread.call_soon(partial(self._inner.guard, claim))

    def wait(self, timeout_s: float | None) -> None:
        with suppress(ClosedError):  # ``loss`` reports it.
            self._thread.run(self._inner.wait, timeout_s)

    def stop(self) -> None:
        with suppress(Unavailable):
            self._thread.run(_call, self._inner.stop)


class Client(Store):
    """A cluster client; raises the same errors as ``AsyncClient``."""

    _connection: ClusterConnection

    def __init__(self, connection: ClusterConnection) -> None:
        super().__init__(connection)
        thread = connection.thread
        self._client = client = AsyncClient(connection.inner)
        # Blocking versions of the classes in ``revstore.client.admin``.
        self.cluster: Any = BlockingProxy(thread, client.cluster)
        self.maintenance: Any = BlockingProxy(thread, client.maintenance)
        self.auth: Any = BlockingProxy(thread, client.auth)

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._connection,)

    def with_options(self, **options: Any) -> Client:
        """Return a client with different options; see ``AsyncClient.with_options``."""
        inner = self._client.with_options(**options)._connection
        return Client(ClusterConnection(self._connection.thread, inner.options))

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints in use."""
        return self._client.endpoints

    def sync_endpoints(self) -> tuple[str, ...]:
        """Replace the endpoints with the voting members' client URLs.

        A client that uses TLS leaves out those without it.
        """
        return self._connection.thread.get().run(self._client.sync_endpoints)


@overload
def connect(
    endpoints: str | Sequence[str], *, codec: Codec[T], **options: Any
) -> TypedStore[T]: ...
@overload
def connect(
    endpoints: str | Sequence[str],
    *,
    user: str = "",
    password: str = "",
    tls: ChannelTls | None = None,
    transport: str | None = None,
    timeout_s: float | None = 10.0,
    connect_timeout_s: float = 5.0,
    require_leader: bool = False,
    **options: Any,
) -> Client: ...
def connect(
    endpoints: str | Sequence[str], *, codec: Codec[Any] | None = None, **options: Any
) -> Any:
    """Connect to revstore or etcd; see ``revstore.aio.connect`` for the details."""
    if codec is not None:
        check_codec(codec)
    thread = LoopThread(f"client for {endpoints}")

    async def open_on_loop() -> AsyncClient:
        client = await open_client(endpoints, **options)
        thread.set_cleanup(client.close)
        return client

    try:
        inner = thread.run(open_on_loop)._connection
        connection = ClusterConnection(
            ProcessThread(inner.owner, thread), inner.options
        )
        client = Client(connection)
    except BaseException:
        thread.close()
        raise
    return client if codec is None else client.with_codec(codec)


async def _call(function: Callable[[], T]) -> T:
    return function()


def _iterate(thread: LoopThread, items: AsyncIterator[T]) -> Iterator[T]:
    async def next_item() -> T | None:
        return await anext(items, None)

    while (item := thread.run(next_item)) is not None:
        yield item
