"""The embedded store's asyncio API.

It runs the same member as a server, with the same guarantees and data directory layout.
The store is not tied to an event loop, so cancelling a call or closing a loop does not
affect it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from revstore.common import native
from revstore.common.closing import warn_unclosed
from revstore.common.fork import same_process
from revstore.common.paths import AnyPath
from revstore.errors import ApiError, RevstoreError, StorageError
from revstore.proto import rpc_pb2
from revstore_library.embedded import jobs
from revstore_library.embedded.feeds import RenewalFeed, WatchFeed, decode_responses
from revstore_library.embedded.jobs import Job, JobFactory
from revstore_library.embedded.life_cycle import RUNNING
from revstore_library.embedded.lock_free_reads import FALLBACK, HeadReader
from revstore_library.embedded.loop_promises import LoopPromise
from revstore_library.embedded.promises import ThreadPromise
from revstore_library.embedded.range_feed import RangeFeed
from revstore_library.embedded.rows import decode_found, decode_pair, decode_pairs
from revstore_library.embedded.store_thread import EmbeddedShell
from revstore_library.store import calls
from revstore_library.store.aio.connection import (
    AsyncConnection,
    AsyncFeed,
    AsyncRenewal,
)
from revstore_library.store.aio.store import AsyncStore
from revstore_library.store.api_errors import typed_error
from revstore_library.store.calls import Call
from revstore_library.store.known_leases import Claim, KnownLeases
from revstore_library.store.rows import Block
from revstore_library.store.values import KeyValue, StoreSize
from revstore_library.store.watch_cursor import WatchItem
from revstore_member.replica.replica import Replica
from revstore_member.state.mvcc.reads.query import RangeQuery

T = TypeVar("T")

DECODE_BATCH_ROWS = 128
"""Kept small so that the first pair is available quickly."""
KEYS_AT_ONCE_MAX = 256
"""More keys are read in batches, so that they hold up no event loop and no write."""


class AsyncMemberConnection(AsyncConnection):
    """The connection to the thread that runs the member.

    That thread holds no reference to this object. When the program drops the store
    without closing it, the store closes itself, and a ResourceWarning points to the
    line that opened it.
    """

    def __init__(self, shell: EmbeddedShell) -> None:
        self.shell = shell
        self._factory = JobFactory()
        self._known_leases = KnownLeases()
        shell.set_owner(self)

    async def open(self) -> None:
        """Start the member. Raises the same errors as ``open_store``."""
        try:
            promise = LoopPromise(self.shell)
            self.shell.open(promise)
            await promise.wait()
        except BaseException:
            self.shell.close_soon()
            raise

    @property
    def head(self) -> HeadReader:
        assert self.shell.head is not None
        return self.shell.head

    @property
    def forked(self) -> bool:  # type: ignore[override]  # computed on each access
        return self.shell.forked

    @property
    def revision(self) -> int:
        self.shell.check_open()
        return self.head.revision

    @property
    def keeps_deadlines(self) -> bool:
        return True

    @property
    def ends_claims(self) -> bool:
        # With another consensus, the store may live on in other members.
        return self.shell.settings.consensus.name == "solo"

    @property
    def has_quota(self) -> bool:
        return self.shell.settings.quota_bytes > 0

    @property
    def known_leases(self) -> KnownLeases:
        return self._known_leases

    @property
    def is_closed(self) -> bool:
        return self.shell.closing

    def clock(self) -> float:
        return native.monotonic()

    async def run_job(self, job: Job[T]) -> T:
        """Run a job on the store's thread and wait for its result."""
        promise = LoopPromise(self.shell)
        self.shell.post(job.begin, promise)
        try:
            return job.decode(await promise.wait())
        except ApiError as error:
            typed = typed_error(error, self.shell.settings)
            raise typed from typed.__cause__

    async def call(self, call: Call[T]) -> T:
        return await self.run_job(self._factory.job(call))

    async def get(self, key: bytes) -> KeyValue | None:
        shell, head = self.shell, self.shell.head
        assert head is not None
        is_usable = same_process[0] and shell.phase is RUNNING
        row = head.get(key) if is_usable else FALLBACK
        if row is FALLBACK:
            row = await self.run_job(head.fetch(key))
        return None if row is None else decode_pair(row)

    async def put_all(self, items: list[tuple[bytes, bytes, int]]) -> int:
        return await self.run_job(self._factory.put_all(items))

    async def get_at_once(self, keys: list[bytes]) -> list[KeyValue | None] | None:
        if not 0 < len(keys) <= KEYS_AT_ONCE_MAX:
            return None
        is_usable = same_process[0] and self.shell.phase is RUNNING
        rows = self.head.get_many(keys) if is_usable else None
        if rows is None:
            rows = await self.run_job(self.head.fetch_many(keys))
        return decode_found(rows)

    async def read(
        self, request: rpc_pb2.RangeRequest
    ) -> AsyncIterator[Block[KeyValue]]:
        query = RangeQuery(
            key=request.key,
            end=request.range_end,
            limit=request.limit,
            revision=request.revision,
            order=request.sort_order,
            keys_only=request.keys_only,
        )
        head = self.head
        if same_process[0] and self.shell.phase is RUNNING:
            revision = head.revision
            small_range = head.rows(query)
            if small_range is not None and head.revision == revision:
                yield revision, decode_pairs(small_range)
                return
        feed = RangeFeed(self.shell, query)
        rows, more = await self.run_job(head.with_fresh_view(feed.read))
        revision = feed.revision
        while True:
            # An empty range still has a block, for its revision.
            for start in range(0, len(rows) or 1, DECODE_BATCH_ROWS):
                yield revision, decode_pairs(rows[start : start + DECODE_BATCH_ROWS])
            if not (rows and more):
                return
            rows, more = await self.run_job(Job(feed.read, jobs.identity))

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> AsyncFeed:
        return AsyncMemberFeed(self.shell, request, seen)

    async def renew(self, lease_id: int) -> int:
        return await self.run_job(jobs.renew(lease_id))

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> AsyncRenewal:
        return AsyncMemberRenewal(self.shell, lease_id, alive_at)

    async def backup(self, path: AnyPath) -> int:
        return await self.run_job(jobs.backup(path))

    async def sync(self) -> None:
        await self.run_job(jobs.sync())

    async def close(self) -> None:
        """Close the store and unlock its directory, from any event loop or thread.

        If the call is interrupted, the store keeps closing in the background, and the
        next call waits for it to finish.
        """
        self.shell.close_soon()
        promise, errors = LoopPromise(self.shell), self.shell.close_errors
        self.shell.when_closed(promise)
        await promise.wait()
        if errors:
            self.shell.close_errors = []  # Calls that are already waiting raise it too.
            raise errors[0]

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("only a store that was opened with shared=True can be pickled")

    def __repr__(self) -> str:
        if self.shell.phase is not RUNNING:
            return f"{self.shell.directory} closed"
        return f"{self.shell.directory} revision={self.head.revision}"

    def __del__(self) -> None:
        # This only emits the warning; ``Inbox.set_owner`` handles closing.
        shell: EmbeddedShell | None = self.__dict__.get("shell")
        if shell is not None and shell.is_unclosed:
            warn_unclosed(f"store {shell.directory}", shell.opened_at, self)


class AsyncMemberFeed(AsyncFeed):
    """A watch's events, fetched from the store's thread."""

    def __init__(
        self, shell: EmbeddedShell, request: rpc_pb2.WatchCreateRequest, seen: int
    ) -> None:
        self._shell = shell
        self._from_now = not request.start_revision
        self._feed = WatchFeed(request, seen)
        self._feed.owner = shell.when_dropped(self, self._feed.close)
        # No need to wait: jobs run in order, so the watch sees all later writes.
        shell.post(self._feed.open, LoopPromise(shell))

    async def started(self) -> None:
        self._shell.check_open()

    def start_revision(self) -> int:
        if not self._feed.start_revision:
            # This blocks, also in asyncio, until the jobs before it have begun.
            promise = ThreadPromise(self._shell)
            self._shell.post(lambda _, done: done.resolve(None), promise)
            promise.wait()
        return self._feed.start_revision

    async def read(
        self, taken: int, timeout_s: float | None
    ) -> Sequence[WatchItem] | None:
        promise = LoopPromise(self._shell)
        self._shell.post(partial(self._feed.read, taken, timeout_s != 0), promise)
        if not await promise.wait_done(timeout_s or None):
            return None
        responses = promise.value()
        return responses and decode_responses(responses, self._from_now)

    def request_progress(self) -> None:
        self._shell.post_call(self._feed.request_progress)

    def close(self) -> None:
        self._shell.post_call(self._feed.close)


class AsyncMemberRenewal(AsyncRenewal):
    """A lease that the store's thread renews."""

    def __init__(self, shell: EmbeddedShell, lease_id: int, alive_at: float) -> None:
        self._shell = shell
        self._feed = RenewalFeed(lease_id, alive_at)
        shell.post(self._feed.open, LoopPromise(shell))

    @property
    def loss(self) -> str:
        if self._shell.phase is not RUNNING:
            return f"{self._shell.make_error()}"
        return self._feed.loss

    @property
    def alive_at(self) -> float:
        return self._feed.alive_at

    def guard(self, claim: Claim) -> None:
        self._shell.post(partial(self._feed.guard, claim), LoopPromise(self._shell))

    async def wait(self, timeout_s: float | None) -> None:
        promise = LoopPromise(self._shell)
        with suppress(RevstoreError):  # ``loss`` reports it.
            self._shell.post(self._feed.wait, promise)
            await promise.wait_done(timeout_s)

    def stop(self) -> None:
        self._shell.post_call(self._feed.close)


class AsyncEmbeddedStore(AsyncStore):
    """An in-process store, as returned by ``open``."""

    _connection: AsyncMemberConnection

    def __init__(self, member: AsyncMemberConnection) -> None:
        super().__init__(member)
        self._shell, self._head = member.shell, member.head

    @property
    def compact_revision(self) -> int:
        """The latest compacted revision, or -1 before the first compaction."""
        self._shell.check_open()
        return self._head.compact_revision

    async def size(self) -> StoreSize:
        """Return the size of the backend's files, with all writes so far."""
        await self.sync()
        return await self._connection.call(calls.size())

    async def shrink(self) -> StoreSize:
        """Return the files' free space to the disk now, and return the new size.

        Reads and writes go on meanwhile. No history is discarded, so call ``compact``
        first. A store that stays open also shrinks by itself.

        Raises:
            StorageError: the disk has no room for a copy of the data, or the copy has
                failed. The data is unchanged.
        """
        try:
            await self._connection.call(calls.defragment())
        except ApiError as error:
            raise StorageError(error.message.removeprefix("revstore: ")) from error
        return await self.size()

    async def run(self, work: Callable[[Replica], T]) -> T:
        """Call ``work(replica)`` on the store's thread. Intended for tools.

        This blocks all other requests. ``work`` must not call back into the store.
        """
        return await self._connection.run_job(jobs.inline(work))
