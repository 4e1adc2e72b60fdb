# Generated from revstore_library/store/aio/namespace.py by tests.tools.make_sync; do not edit.
"""The connection behind ``store.namespace``.

Every key passes through a connection, so what is built on a store needs no knowledge of
namespaces.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from revstore.common.paths import AnyPath
from revstore.proto import rpc_pb2
from revstore_library.store.calls import Call
from revstore_library.store.known_leases import Claim, KnownLeases
from revstore_library.store.prefixes import (
    prefix_call,
    prefix_request,
    strip_items,
    strip_pair,
)
from revstore_library.store.rows import Block
from revstore_library.store.sync.connection import (
    Connection,
    Feed,
    Renewal,
)
from revstore_library.store.values import KeyValue
from revstore_library.store.watch_cursor import WatchItem

T = TypeVar("T")


class NamespaceConnection(Connection):
    """Adds a prefix to the keys of requests, and removes it from those of results."""

    def __init__(self, parent: Connection, prefix: bytes) -> None:
        # A nested namespace skips its parent, so keys are translated only once.
        self._root = parent.root
        self.prefix = parent.prefix + prefix

    @property
    def root(self) -> Connection:
        return self._root

    def requiring_leader(self, *, resume_watches: bool = True) -> Connection:
        root = self._root.requiring_leader(resume_watches=resume_watches)
        return NamespaceConnection(root, self.prefix)

    def call(self, call: Call[T]) -> T:
        return self._root.call(prefix_call(self.prefix, call))

    def get(self, key: bytes) -> KeyValue | None:
        pair = self._root.get(self.prefix + key)
        return pair and strip_pair(self.prefix, pair)

    def put_all(self, items: list[tuple[bytes, bytes, int]]) -> int:
        # An empty key stays empty, so that the store rejects it.
        return self._root.put_all(
            [(key and self.prefix + key, value, lease) for key, value, lease in items]
        )

    def get_at_once(self, keys: list[bytes]) -> list[KeyValue | None] | None:
        pairs = self._root.get_at_once([self.prefix + key for key in keys])
        return pairs and [pair and strip_pair(self.prefix, pair) for pair in pairs]

    def read(self, request: rpc_pb2.RangeRequest) -> Iterator[Block[KeyValue]]:
        blocks = self._root.read(prefix_request(self.prefix, request))
        with closing(cast(Any, blocks)):
            for revision, pairs in blocks:
                yield revision, [strip_pair(self.prefix, pair) for pair in pairs]

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> Feed:
        feed = self._root.watch(prefix_request(self.prefix, request), seen)
        return NamespaceFeed(feed, self.prefix)

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> Renewal:
        renewal = self._root.keep(lease_id, ttl_s, alive_at)
        return NamespaceRenewal(renewal, self.prefix)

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

    def renew(self, lease_id: int) -> int:
        return self._root.renew(lease_id)

    def backup(self, path: AnyPath) -> int:
        return self._root.backup(path)

    def sync(self) -> None:
        self._root.sync()

    def close(self) -> None:
        self._root.close()


@dataclass
class NamespaceFeed(Feed):
    _inner: Feed
    _prefix: bytes

    def read(self, taken: int, timeout_s: float | None) -> Sequence[WatchItem] | None:
        items = self._inner.read(taken, timeout_s)
        return items and strip_items(self._prefix, items)

    def started(self) -> None:
        self._inner.started()

    def start_revision(self) -> int:
        return self._inner.start_revision()

    def request_progress(self) -> None:
        self._inner.request_progress()

    def close(self) -> None:
        self._inner.close()


@dataclass
class NamespaceRenewal(Renewal):
    _inner: Renewal
    _prefix: bytes

    def guard(self, claim: Claim) -> None:
        self._inner.guard(claim._replace(key=self._prefix + claim.key))

    @property
    def loss(self) -> str:
        return self._inner.loss

    @property
    def alive_at(self) -> float:
        return self._inner.alive_at

    def wait(self, timeout_s: float | None) -> None:
        self._inner.wait(timeout_s)

    def stop(self) -> None:
        self._inner.stop()
