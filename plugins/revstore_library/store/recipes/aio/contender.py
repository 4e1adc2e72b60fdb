"""etcd's lock protocol: each contender has a leased key, and the oldest holds the lock."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Never

from revstore import errors
from revstore.errors import OutcomeUnknown, Unavailable, UsageError
from revstore_library.store.aio.lease import AsyncLease
from revstore_library.store.aio.store import AsyncStore
from revstore_library.store.arguments import deadline_after, time_left
from revstore_library.store.recipes.aio.access import (
    anchored,
    claim_lease,
    is_outage,
    raise_unless_compacted,
    requiring_leader,
    write_once,
)
from revstore_library.store.recipes.cancellation import Cancellation
from revstore_library.store.recipes.lock_lost import log_loss, lost_error
from revstore_library.store.ttl_leases import is_ttl_lease
from revstore_library.store.txn import Compare, Put
from revstore_library.store.values import KeyValue, WatchCanceled

LOSS_CHECK_S = 0.5
"""A waiter looks at its own ``lost`` this often, which takes no request."""


class AsyncContender:
    """One acquisition of a lock. Call ``join``, ``wait``, and in any case ``leave``."""

    def __init__(
        self,
        store: AsyncStore,
        prefix: bytes,
        ttl_s: int,
        value: str | bytes,
        cancellation: Cancellation,
    ) -> None:
        self._store = store
        self._cancellation = cancellation
        self._ttl_s = ttl_s
        self._value = value
        self._lease: AsyncLease | None = None
        self._key = b""
        self._pid = os.getpid()
        self._has_left = False
        self._checked_revision = 0
        """A revision at which our key existed; 0 if it has to be checked again."""
        self.prefix = prefix
        self.has_joined = False
        """True once the store has accepted a key of ours."""
        self.fence = 0
        """0 while we have no key."""

    @property
    def holds(self) -> Compare[Never]:
        return anchored(self._store, Compare.create(self._key, "=", self.fence))

    @property
    def lost(self) -> bool:
        lease = self._lease
        return self._has_left or not self.fence or lease is None or lease.lost

    async def join(self) -> None:
        """Create our key, behind all others."""
        self._check_present()
        lease = self._lease = await claim_lease(self._store, self._ttl_s)
        self._check_present()
        lease.keep()
        self._key = b"%s%x" % (self.prefix, lease.id)
        absent = Compare.create(self._key, "=", 0)
        put = Put(self._key, self._value, lease)
        try:
            self.fence = (await write_once(self._store, [absent], [put])).revision
            self._checked_revision = self.fence
        except errors.LeaseNotFoundError:
            return  # We were paused after the grant, so ``wait`` joins again.
        except OutcomeUnknown:
            if (pair := await self._store.get(self._key)) is None:
                raise
            self.fence = pair.create_revision
        self.has_joined = True
        lease._guard(self._key, self.fence)

    async def contend(self, deadline: float | None) -> bool:
        """Join, and wait for the lock; unless that succeeds, leave."""
        try:
            await self.join()
            if await self.wait(deadline):
                return True
        except BaseException:
            await self.abandon()
            raise
        await self.leave()
        return False

    async def wait(self, deadline: float | None) -> bool:
        """Wait until our key is the oldest; return False at the deadline."""
        while True:
            try:
                return await self._wait(deadline)
            except (errors.ApiError, Unavailable) as error:
                # An outage that has cost us the lease must not also end the candidacy.
                if time_left(deadline) == 0 or not self._is_transient(error):
                    raise

    def _is_transient(self, error: errors.RevstoreError) -> bool:
        is_ours = not self._has_left and self._pid == os.getpid()
        return is_ours and is_outage(error)

    async def _wait(self, deadline: float | None) -> bool:
        while True:
            self._check_present()
            revision, self._checked_revision = self._checked_revision, 0
            if self.lost or not (revision := revision or await self._check_key()):
                if time_left(deadline) == 0:
                    return False
                await self._withdraw()
                await self.join()
                continue
            try:
                ahead = await self._predecessor(revision)
            except (errors.CompactedError, errors.FutureRevisionError):
                continue  # The second follows a restore.
            if ahead is None:
                if not (self.lost or self._cancellation.is_set):
                    return True
            elif not is_contender(ahead):
                await self._wait_for_unknown(ahead, revision, deadline)
            elif not await self._wait_deleted(ahead.key, revision, deadline):
                return False

    def _check_present(self) -> None:
        self._cancellation.check()
        if self._has_left:
            raise Unavailable("the lock was released while this call waited for it")

    async def _check_key(self) -> int:
        """Return a revision at which our key exists, or 0 if it is gone."""
        # Without its lease, the others would take the key for data.
        is_leased = Compare.lease(self._key, "!=", 0)
        check = await self._store.txn([self.holds, is_leased])
        return check.revision if check.succeeded else 0

    async def _predecessor(self, revision: int) -> KeyValue | None:
        """Return the one key to wait for, so that a release wakes only one waiter."""
        older = [
            pair
            for pair in await read_keys(self._store, self.prefix, revision)
            if pair.create_revision < self.fence and not _is_data(pair)
        ]
        # Contenders come first, because a holder may yet remove the other keys.
        older.sort(key=lambda pair: (is_contender(pair), pair.create_revision))
        return older[-1] if older else None

    async def _wait_deleted(
        self, key: bytes, revision: int, deadline: float | None
    ) -> bool:
        """Return True once a key that existed at ``revision``, or ours, may be gone."""
        store = requiring_leader(self._store)
        watcher = store.watch(key, start_revision=revision + 1, puts=False)
        try:
            async with watcher:
                while not (self.lost or self._cancellation.is_set):
                    left_s = time_left(deadline)
                    is_last = left_s is not None and left_s <= LOSS_CHECK_S
                    if await watcher.next_event(left_s if is_last else LOSS_CHECK_S):
                        break
                    if is_last:
                        return False
        except WatchCanceled as canceled:
            raise_unless_compacted(canceled)
        return True

    async def _wait_for_unknown(
        self, pair: KeyValue, revision: int, deadline: float | None
    ) -> None:
        """Wait a while for a key that may be data, or another library's contender."""
        left_s = time_left(deadline)
        wait_s = self._ttl_s if left_s is None else min(left_s, self._ttl_s)
        if not await self._wait_deleted(pair.key, revision, deadline_after(wait_s)):
            raise UsageError(
                f"the key {pair.key!r} blocks this lock: it has a lease, so it may be "
                f"another client's claim; keep leased data outside {self.prefix!r}"
            )

    async def _withdraw(self) -> None:
        """Revoke a lease that may have outlived an outage, and would keep us waiting."""
        self.fence = 0
        if (lease := self._lease) is not None:
            with suppress(errors.LeaseNotFoundError):
                await lease.revoke()
            self._lease = None

    async def publish(self, value: str | bytes) -> None:
        """Change our key's value. Raises: LockLostError, OutcomeUnknown."""
        put = Put(self._key, value, keep_lease=True)
        if self.lost or not await self._store.txn([self.holds], [put]):
            raise lost_error(self.prefix)

    async def release(self, *, raises: bool, presume_lost: bool = False) -> None:
        """Give up the lock after holding it, and report if it was lost before.

        Raises:
            LockLostError: it was lost; without ``raises``, that is logged instead.
        """
        was_lost = presume_lost
        try:
            was_lost = was_lost or await self.was_lost()
        finally:
            try:
                await self.leave()
            except errors.RevstoreError:
                # The lease expires by itself. A loss or the block's error matters more.
                if raises and not was_lost:
                    raise
        if was_lost and raises:
            raise lost_error(self.prefix)
        if was_lost:
            log_loss(self.prefix)

    async def was_lost(self) -> bool:
        """Ask the store, since ``lost`` notices a loss a moment late."""
        try:
            return not await self._check_key()
        except errors.RevstoreError:
            return self.lost

    async def abandon(self) -> None:
        """Leave after an exception, such as Ctrl-C, which an outage must not replace."""
        with suppress(errors.RevstoreError):  # The lease expires by itself.
            await self.leave()

    async def leave(self) -> None:
        """Give up the lock, or the wait for it. Idempotent."""
        self._has_left = True
        lease, self._lease = self._lease, None
        if lease is not None:
            with suppress(errors.LeaseNotFoundError):
                await lease.revoke()


async def read_keys(
    store: AsyncStore, prefix: bytes, revision: int = 0
) -> list[KeyValue]:
    """Return the pairs directly under a lock's name. Deeper ones are other names'."""
    # Not ``keys_only``, with which a server may omit the leases.
    pairs = store.range(prefix=prefix, revision=revision)
    return [pair async for pair in pairs if is_directly_under(prefix, pair.key)]


def is_directly_under(prefix: bytes, key: bytes) -> bool:
    return b"/" not in key[len(prefix) :]


def is_contender(pair: KeyValue) -> bool:
    """etcd's clients name a key after its lease, most of them in hexadecimal."""
    name = pair.key.rpartition(b"/")[2].lstrip(b"0").lower()
    return name in (b"%x" % pair.lease, b"%d" % pair.lease)


def _is_data(pair: KeyValue) -> bool:
    # A server may assign any ID to a contender's lease, also one that ``ttl_s`` uses.
    return not pair.lease or (is_ttl_lease(pair.lease) and not is_contender(pair))
