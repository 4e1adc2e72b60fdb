"""A shared store's asyncio API.

In the owner, it is the embedded store. Elsewhere, calls go through the ``Attachment``.
Watches and renewals that began there stay there if this process becomes the owner.
"""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from revstore.common.closing import caller_location
from revstore.common.fork import same_process
from revstore.common.native import monotonic
from revstore.common.paths import AnyPath, absolute_path
from revstore.errors import ApiError, ClosedError, RevstoreError, UsageError
from revstore.proto import rpc_pb2
from revstore_library.client.lease import LeaseRenewal
from revstore_library.client.process_thread import UNPICKLED_MAX
from revstore_library.client.watch import StreamFeed
from revstore_library.embedded.aio import AsyncEmbeddedStore, AsyncMemberConnection
from revstore_library.embedded.jobs import JobFactory
from revstore_library.embedded.life_cycle import RUNNING
from revstore_library.embedded.loop_promises import LoopPromise
from revstore_library.embedded.sharing.local_copy import UNKNOWN
from revstore_library.embedded.sharing.methods import REVISIONS, SYNC
from revstore_library.embedded.sharing.shell import SharedShell
from revstore_library.embedded.sharing.standby import StandbyShell
from revstore_library.store.aio.connection import (
    AsyncConnection,
    AsyncFeed,
    AsyncRenewal,
)
from revstore_library.store.aio.store import AsyncStore
from revstore_library.store.api_errors import typed_error
from revstore_library.store.calls import Call
from revstore_library.store.known_leases import Claim
from revstore_library.store.methods import COMPACT
from revstore_library.store.rows import Block
from revstore_library.store.values import KeyValue
from revstore_library.store.watch_cursor import WatchItem
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings

T = TypeVar("T")

TURN_S = 0.001
"""Reads from the local copy never wait, so they give other tasks a turn this often."""


class AsyncSharedConnection(AsyncMemberConnection):
    """Routes each call. After a fork or a full disk, the next call gets a new shell."""

    shell: StandbyShell

    def __init__(self, shell: StandbyShell, token: str = "") -> None:
        self._is_copy = bool(token)
        super().__init__(shell)
        self._token = token or secrets.token_hex(8)
        """The same in all copies that pickle has made."""
        self._next_turn_at = 0.0

    @property
    def forked(self) -> bool:  # type: ignore[override]  # computed on each access
        return False

    def is_owner(self) -> bool:
        """Raises the errors of ``open_store``, ClosedError or PoisonedError."""
        if self.shell.owned_head is not None and same_process[0]:
            return True
        while (shell := self.shell).needs_successor:
            self._rejoin(shell)
        self.shell.check_open()
        return False

    def _rejoin(self, old: StandbyShell) -> None:
        shell = old.make_successor()
        shell.set_owner(self)
        # Of several threads, one wins. A lock could deadlock in a signal handler.
        winner = old.successor.setdefault(None, shell)
        if winner is not shell:
            shell.close_soon()
        shell.open(None)
        self._factory = JobFactory()
        self.shell = winner

    def revisions(self) -> tuple[int, int]:
        """Return the current and the compact revision. This blocks, also in asyncio."""
        if self.is_owner():
            shell = self.shell
            assert isinstance(shell, SharedShell)
            shell.check_open()
            return shell.published_revision, self.head.compact_revision
        return REVISIONS.decode(self.shell.call_blocking(REVISIONS))

    @property
    def revision(self) -> int:
        return self.revisions()[0]

    async def call(self, call: Call[T]) -> T:
        # A compaction always takes the socket, where it waits for resuming watches.
        if self.is_owner() and call.method is not COMPACT:
            return await self.run_job(self._factory.job(call))
        shell = self.shell
        try:
            if LoopPromise.blocks_thread:
                response = shell.call_blocking(call)
            else:
                response = await _run(shell, partial(shell.attachment.call, call))
        except ApiError as error:
            typed = typed_error(error, shell.settings)
            raise typed from typed.__cause__
        return call.decode(response)

    async def get(self, key: bytes) -> KeyValue | None:
        shell = self.shell
        if same_process[0] and shell.phase is RUNNING:
            if shell.owned_head is not None:
                return await AsyncMemberConnection.get(self, key)
            if (pair := shell.local_copy.get(key)) is not UNKNOWN:
                if monotonic() >= self._next_turn_at:
                    await LoopPromise.give_turn()
                    self._next_turn_at = monotonic() + TURN_S
                return pair
        question = shell.local_copy.ask(key)
        pair = await AsyncConnection.get(self, key)
        if question is not None:
            shell.local_copy.keep(question, pair)
        return pair

    async def put_all(self, items: list[tuple[bytes, bytes, int]]) -> int:
        if self.is_owner():
            return await super().put_all(items)
        return await AsyncConnection.put_all(self, items)

    async def get_at_once(self, keys: list[bytes]) -> list[KeyValue | None] | None:
        return await super().get_at_once(keys) if self.is_owner() else None

    def read(self, request: rpc_pb2.RangeRequest) -> AsyncIterator[Block[KeyValue]]:
        if self.is_owner():
            return super().read(request)
        return AsyncConnection.read(self, request)

    def watch(self, request: rpc_pb2.WatchCreateRequest, seen: int = 0) -> AsyncFeed:
        if self.is_owner():
            return super().watch(request, seen)
        return AsyncAttachedFeed(self.shell, request, seen)

    async def renew(self, lease_id: int) -> int:
        if self.is_owner():
            return await super().renew(lease_id)
        return await _run(self.shell, partial(self.shell.attachment.renew, lease_id))

    def keep(self, lease_id: int, ttl_s: int, alive_at: float) -> AsyncRenewal:
        if self.is_owner():
            return super().keep(lease_id, ttl_s, alive_at)
        return AsyncAttachedRenewal(self.shell, lease_id, ttl_s, alive_at)

    async def backup(self, path: AnyPath) -> int:
        if self.is_owner():
            return await super().backup(path)
        save = partial(self.shell.attachment.backup, absolute_path(path))
        return await _run(self.shell, save)

    async def sync(self) -> None:
        if self.is_owner():
            await super().sync()
        else:
            await self.call(SYNC)

    async def close(self) -> None:
        if self.shell.forked:
            self.shell.closing = True
        else:
            await super().close()

    def __reduce__(self) -> tuple[Any, ...]:
        shell = self.shell
        if shell.closing:
            raise ClosedError("the store is closed")
        timeout_s = shell.attachment.timeout_s
        return _unpickle, (self._token, shell.settings, timeout_s, type(shell))

    def __repr__(self) -> str:
        shell = self.shell
        role = "attached" if shell.owned_head is None else "owner"
        return f"{shell.directory} {'closed' if shell.closing else role}"

    def __del__(self) -> None:
        if not self._is_copy:  # A task need not close its argument.
            super().__del__()


_unpickled: dict[str, AsyncSharedConnection] = {}
"""The latest stay open, so that a pool's worker does not open one for each task."""


def _unpickle(
    token: str,
    settings: MemberSettings,
    timeout_s: float | None,
    shell_type: type[StandbyShell] = SharedShell,
) -> AsyncSharedConnection:
    connection = _unpickled.pop(token, None)
    if connection is None or connection.shell.closing:
        shell = shell_type(settings, None, caller_location(), 0.0, timeout_s)
        connection = AsyncSharedConnection(shell, token)
        shell.open(None)
    _unpickled[token] = connection
    for old in list(_unpickled)[:-UNPICKLED_MAX]:
        _unpickled.pop(old, None)
    return connection


async def _run(shell: StandbyShell, function: Callable[[], Awaitable[T]]) -> T:
    """Run a coroutine function on the attachment's thread."""
    promise = LoopPromise(shell)
    with shell.running(function, promise):
        result: T = await promise.wait()
    return result


class AsyncAttachedFeed(AsyncFeed):
    """A watch on the attachment's thread, which runs these methods in order."""

    def __init__(
        self, shell: StandbyShell, request: rpc_pb2.WatchCreateRequest, seen: int
    ) -> None:
        self._shell = shell
        self._inner: StreamFeed

        def create() -> None:
            self._inner = shell.attachment.watch(request, seen)

        shell.attachment.call_soon(create)
        if LoopPromise.blocks_thread:
            # The next write may take a blocking link, and must not overtake the watch.
            shell.run_blocking(lambda: self._inner.started())
        else:
            # Nor may a read overtake it, or a change between the two would go unseen.
            shell.local_copy.doubt()

    async def started(self) -> None:
        await _run(self._shell, lambda: self._inner.started())

    def start_revision(self) -> int:
        if not hasattr(self, "_inner") or not self._inner.start_revision():
            # This blocks, also in asyncio, as ``revisions`` does.
            self._shell.run_blocking(lambda: self._inner.started())
        return self._inner.start_revision()

    async def read(
        self, taken: int, timeout_s: float | None
    ) -> Sequence[WatchItem] | None:
        return await _run(self._shell, lambda: self._inner.read(taken, timeout_s))

    def request_progress(self) -> None:
        self._shell.attachment.call_soon(lambda: self._inner.request_progress())

    def close(self) -> None:
        self._shell.attachment.call_soon(lambda: self._inner.close())


class AsyncAttachedRenewal(AsyncRenewal):
    """A lease that the attachment's thread renews."""

    def __init__(
        self, shell: StandbyShell, lease_id: int, ttl_s: int, alive_at: float
    ) -> None:
        self._shell = shell
        self._lease_id = lease_id
        self._first_alive_at = alive_at
        self._inner: LeaseRenewal

        def create() -> None:
            self._inner = shell.attachment.keep(lease_id, ttl_s, alive_at)

        shell.keep_lease(lease_id)
        shell.attachment.call_soon(create)

    @property
    def loss(self) -> str:
        if self._shell.phase is not RUNNING:
            return f"{self._shell.make_error()}"
        return self._inner.loss if hasattr(self, "_inner") else ""

    @property
    def alive_at(self) -> float:
        return self._inner.alive_at if hasattr(self, "_inner") else self._first_alive_at

    def guard(self, claim: Claim) -> None:
        self._shell.attachment.call_soon(lambda: self._inner.guard(claim))

    async def wait(self, timeout_s: float | None) -> None:
        with suppress(RevstoreError):  # ``loss`` reports it.
            await _run(self._shell, lambda: self._inner.wait(timeout_s))

    def stop(self) -> None:
        self._shell.release_lease(self._lease_id)
        self._shell.attachment.call_soon(lambda: self._inner.stop())


class AsyncSharedStore(AsyncEmbeddedStore):
    """A store that several processes have open, from ``open(path, shared=...)``."""

    _connection: AsyncSharedConnection

    def __init__(self, connection: AsyncSharedConnection) -> None:
        AsyncStore.__init__(self, connection)

    @property
    def is_owner(self) -> bool:
        """True if this process runs the store. It does until it closes or fails."""
        return self._connection.is_owner()

    @property
    def compact_revision(self) -> int:
        return self._connection.revisions()[1]

    async def run(self, work: Callable[[Replica], T]) -> T:
        if not self.is_owner:
            raise UsageError("run() works only in the process that owns the store")
        return await super().run(work)
