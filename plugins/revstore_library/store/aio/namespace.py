"""The connection behind ``store.namespace``.

Every key passes through a connection, so what is built on a store needs no knowledge of
namespaces.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from revstore.common.paths import AnyPath
from revstore.proto import rpc_pb2
from revstore_library.store.aio.connection import (
    AsyncConnection,
    AsyncFeed,
    AsyncRenewal,
)
from revstore_library.store.calls import Call
from revstore_library.store.known_leases import Claim, KnownLeases
from revstore_library.store.prefixes import (
    prefix_call,
    prefix_request,
    strip_items,
    strip_pair,
)
from revstore_library.store.rows import Block
from revstore_library.store.values import KeyValue
from revstore_library.store.watch_cursor import WatchItem

T = TypeVar("T")


class AsyncNamespaceConnection(AsyncConnection):
    """Adds a prefix to the keys of requests, and removes it from those of results."""

    def __init__(self, parent: AsyncConnection, prefix: bytes) -> None:
        # A nested namespace skips its parent, so keys are translated only once.
        self._root = parent.root
        self.prefix = parent.prefix + prefix

    @property
    def root(self) -> AsyncConnection:
        return self._root

    def requiring_leader(self, *, resume_watches: bool = True) -> AsyncConnection:
        root = self._root.requiring_leader(resume_watches=resume_watches)
        return AsyncNamespaceConnection(root, self.prefix)

    async def call(self, call: Call[T]) -> T:
        return await self._root.call(prefix_call(self.prefix, call))

    async def get(self, key: bytes) -> KeyValue | None:
        pair = await self._root.get(self.prefix + key)
        return pair and strip_pair(self.prefix, pair)

    async def put_all(self, items: list[tuple[bytes, bytes, int]]) -> int:
        # An empty key stays empty, so that the store rejects it.
        return await self._root.put_all(
            [(key and self.prefix + key, value, lease) for key, value, lease in items]
        )

    async def get_at_once(self, keys: list[bytes]) -> list[KeyValue | None] | None:
        pairs = await self._root.get_at_once([self.prefix + key for key in keys])
        return pairs and [pair and strip_pair(self.prefix, pair) for pair in pairs]

    async def read(
        self, request: rpc_pb2.RangeRequest
    ) -> AsyncIterator[Block[KeyValue]]:
        blocks = self._root.read(prefix_request(self.prefix, request))
        async with aclosing(cast(Any, blocks)):
            async for revision, pairs in blocks:
                yield revision, [strip_pair(self.prefix, pair) for pair in pairs]

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> AsyncFeed:
        feed = self._root.watch(prefix_request(self.prefix, request), seen)
        return AsyncNamespaceFeed(feed, self.prefix)

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> AsyncRenewal:
        renewal = self._root.keep(lease_id, ttl_s, alive_at)
        return AsyncNamespaceRenewal(renewal, self.prefix)

    def __repr__(self) -> str:
        return f"{self._root} namespace={self.prefix!r}"

    # ----- the rest involves no key

    @property
    def forked(self) -> bool:  # type: ignore[override]  # computed on each access
        return self._root.forked

    @property
    def revision(self) -> int:
        return self._root.revision

    @property
    def keeps_deadlines(self) -> bool:
        return self._root.keeps_deadlines

    @property
    def ends_claims(self) -> bool:
        return self._root.ends_claims

    @property
    def has_quota(self) -> bool:
        return self._root.has_quota

    @property
    def ttl_leases(self) -> dict[int, int]:
        return self._root.ttl_leases

    @property
    def known_leases(self) -> KnownLeases:
        return self._root.known_leases

    @property
    def is_closed(self) -> bool:
        return self._root.is_closed

    def clock(self) -> float:
        return self._root.clock()

    async def renew(self, lease_id: int) -> int:
        return await self._root.renew(lease_id)

    async def backup(self, path: AnyPath) -> int:
        return await self._root.backup(path)

    async def sync(self) -> None:
        await self._root.sync()

    async def close(self) -> None:
        await self._root.close()


@dataclass
class AsyncNamespaceFeed(AsyncFeed):
    _inner: AsyncFeed
    _prefix: bytes

    async def read(
        self, taken: int, timeout_s: float | None
    ) -> Sequence[WatchItem] | None:
        items = await self._inner.read(taken, timeout_s)
        return items and strip_items(self._prefix, items)

    async def started(self) -> None:
        await self._inner.started()

    def start_revision(self) -> int:
        return self._inner.start_revision()

    def request_progress(self) -> None:
        self._inner.request_progress()

    def close(self) -> None:
        self._inner.close()


@dataclass
class AsyncNamespaceRenewal(AsyncRenewal):
    _inner: AsyncRenewal
    _prefix: bytes

    def guard(self, claim: Claim) -> None:
        self._inner.guard(claim._replace(key=self._prefix + claim.key))

    @property
    def loss(self) -> str:
        return self._inner.loss

    @property
    def alive_at(self) -> float:
        return self._inner.alive_at

    async def wait(self, timeout_s: float | None) -> None:
        await self._inner.wait(timeout_s)

    def stop(self) -> None:
        self._inner.stop()
