"""The interface that clients and embedded stores implement to back a ``Store``."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from typing import Generic, TypeVar

from revstore.common.paths import AnyPath
from revstore.proto import rpc_pb2
from revstore_library.store import calls
from revstore_library.store.calls import Call
from revstore_library.store.conversion import BYTES, Converter
from revstore_library.store.known_leases import Claim, KnownLeases
from revstore_library.store.rows import Block
from revstore_library.store.values import KeyValue, V, W
from revstore_library.store.watch_cursor import WatchItem

T = TypeVar("T")


class AsyncFeed(ABC):
    """A watch's items, retained until the reader acknowledges them."""

    @abstractmethod
    async def started(self) -> None:
        """Wait until the watch is active. Raises: RevstoreError."""

    @abstractmethod
    def start_revision(self) -> int:
        """Return the store's revision at the watch's start; 0 if it has not started."""

    @abstractmethod
    async def read(
        self, taken: int, timeout_s: float | None
    ) -> Sequence[WatchItem] | None:
        """Acknowledge the first ``taken`` items, then wait for and return the rest.

        Returns None on timeout, and an empty sequence after ``close``. Raises
        RevstoreError if the store is closed or has failed.
        """

    @abstractmethod
    def request_progress(self) -> None:
        """Request a progress notification."""

    @abstractmethod
    def close(self) -> None:
        """Cancel the watch. Idempotent."""


class AsyncRenewal(ABC):
    """Background renewal of one lease."""

    @property
    @abstractmethod
    def loss(self) -> str:
        """The reason the lease was lost; empty while it is alive."""

    @property
    @abstractmethod
    def alive_at(self) -> float:
        """The time at which the last successful renewal was sent."""

    @abstractmethod
    def guard(self, claim: Claim) -> None:
        """From now on, the lease is also lost once the claim's key is gone."""

    @abstractmethod
    async def wait(self, timeout_s: float | None) -> None:
        """Wait until the lease is lost or renewals stop, or until the timeout."""

    @abstractmethod
    def stop(self) -> None:
        """Stop renewing. Idempotent."""


class AsyncConnection(ABC):
    """Executes a store's calls. Any method may raise the same errors as ``call``."""

    forked = False
    """True in a forked child, which must not close its parent's connection."""
    prefix = b""
    """A namespace's prefix in the whole store."""

    @property
    def root(self) -> AsyncConnection:
        """The connection to the whole store, without ``prefix``."""
        return self

    @property
    @abstractmethod
    def revision(self) -> int:
        """The highest revision seen in a response."""

    @property
    def keeps_deadlines(self) -> bool:
        """True if the store is on this machine and ends ``DEADLINE_IDS`` on time."""
        return False

    @property
    def ends_claims(self) -> bool:
        """True if ``CLAIM_IDS`` end with the store, and this connection keeps it open."""
        return False

    @property
    def has_quota(self) -> bool:
        """True if the program has opened the store with ``quota_bytes``."""
        return False

    @property
    def ttl_leases(self) -> dict[int, int]:
        """The IDs of the leases that were recently granted for ``ttl_s``, by deadline."""
        # ``cached_property`` takes a lock, which a forked child may inherit as held.
        leases: dict[int, int] = vars(self).setdefault("_ttl_leases", {})
        return leases

    @property
    @abstractmethod
    def known_leases(self) -> KnownLeases:
        """The leases for which this process has objects."""

    @property
    @abstractmethod
    def is_closed(self) -> bool:
        """True once the program has closed the store."""

    def requiring_leader(self, *, resume_watches: bool = True) -> AsyncConnection:
        """Return a connection whose reads and watches need a member with a leader.

        A member that is cut off would keep a watch quiet. Without ``resume_watches``, a
        watch is canceled if it loses its server, which may be restored meanwhile.
        """
        return self

    @abstractmethod
    def clock(self) -> float:
        """Return the current monotonic time in seconds."""

    @abstractmethod
    async def call(self, call: Call[T]) -> T:
        """Execute a call.

        Raises:
            ApiError: the store rejected it.
            Unavailable: the store is closed or cannot be reached.
            StorageError: the disk failed.
        """

    async def get(self, key: bytes) -> KeyValue | None:
        """Return a key's current pair."""
        return await self.call(calls.get(key, 0, BYTES))

    async def put_all(self, items: list[tuple[bytes, bytes, int]]) -> int:
        """Put (key, value, 0) tuples in one transaction; return its revision."""
        return await self.call(calls.put_all(items, 0))

    async def get_at_once(self, keys: list[bytes]) -> list[KeyValue | None] | None:
        """Return the keys' current pairs, or None if that takes ordinary calls."""
        return None

    async def read(
        self, request: rpc_pb2.RangeRequest
    ) -> AsyncIterator[Block[KeyValue]]:
        """Yield the pairs in a range in one or more blocks, all of the same revision."""
        for page in calls.paginate(request):
            yield await self.call(page)

    @abstractmethod
    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> AsyncFeed:
        """Start a watch, which is canceled if the store is below revision ``seen``."""

    @abstractmethod
    async def renew(self, lease_id: int) -> int:
        """Renew a lease once; return its TTL, or 0 if it no longer exists."""

    @abstractmethod
    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> AsyncRenewal:
        """Start background renewal of a lease last renewed at ``alive_at``."""

    @abstractmethod
    async def backup(self, path: AnyPath) -> int:
        """Save a backup to a file; return its size."""

    async def sync(self) -> None:
        """Flush an embedded store to its backend; does nothing for a server."""
        return

    @abstractmethod
    async def close(self) -> None:
        """Close the connection. Idempotent."""


class AsyncAccess(Generic[V, W]):
    """A store as its parts see it: values are read as ``V``, and written as ``W``."""

    _connection: AsyncConnection
    _converter: Converter[V]
