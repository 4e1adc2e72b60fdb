"""A key that exists for as long as its program runs."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Generic, NoReturn, Self

from revstore.common import logs
from revstore.common.closing import AsyncClosing
from revstore.errors import LeaseNotFoundError, RevstoreError, UsageError
from revstore_library.store.aio.lease import AsyncLease
from revstore_library.store.aio.store import AsyncBaseStore
from revstore_library.store.arguments import to_number
from revstore_library.store.background import AsyncBackground, AsyncMutex
from revstore_library.store.recipes.aio.access import (
    RETRY_S,
    claim_lease,
    plain_store,
    wait_until,
)
from revstore_library.store.txn import Compare, Put
from revstore_library.store.values import Key, V, W, to_key

LOG = logs.get(__name__)


class AsyncRegistration(AsyncClosing, Generic[W]):
    """Keeps a key while the program runs; use it in a with block, or call ``start``.

    The key is deleted by ``close``, or ``ttl_s`` after the program has died. If its
    lease expires or it is deleted before that, it is written again in the background.
    If another program takes the key over, this one waits until the key is gone.
    """

    def __init__(
        self, store: AsyncBaseStore[V, W], key: Key, value: W, *, ttl_s: int = 10
    ) -> None:
        self._store = plain_store(self, store)
        self._dump = store._converter.dump
        self._key = to_key(key)
        self._value = self._dump(value)
        self._ttl_s = to_number(ttl_s, "ttl_s", 1)
        self._pid = os.getpid()
        self._mutex = AsyncMutex()
        """Held while the lease is replaced."""
        self._lease: AsyncLease | None = None
        """The lease of our latest write."""
        self._keeper: AsyncBackground | None = None
        self._is_closed = False

    @property
    def is_registered(self) -> bool:
        """False while the key is known to be gone, or to be another program's."""
        lease = self._lease
        return lease is not None and not lease.lost

    async def wait_registered(self, timeout_s: float | None = None) -> bool:
        """Wait until ``is_registered``; return False on timeout or after ``close``."""
        await wait_until(lambda: self.is_registered or self._is_over(), timeout_s)
        return self.is_registered

    async def start(self) -> Self:
        """Write the key, whether or not it exists, and keep it. Idempotent.

        Raises the errors of ``put``, and then keeps nothing.
        """
        self._check_open()
        async with self._mutex:
            self._check_open()
            if self._keeper is None:
                await self._write([])
                self._keeper = AsyncBackground(self._keep)
        return self

    async def put(self, value: W) -> None:
        """Write another value, with which the key also comes back from now on.

        Raises the errors of a store's ``put``, and then keeps the old value.
        """
        encoded = self._dump(value)
        self._check_open()
        async with self._mutex:
            self._check_open()
            if self._keeper is None:
                raise UsageError("enter the registration's with block, or call start()")
            await self._write([], encoded)

    async def close(self) -> None:
        """Delete the key, unless it is another program's by now. Idempotent.

        If the store cannot be reached, the key expires instead.
        """
        if self._pid != os.getpid():
            return
        self._is_closed = True
        try:
            async with self._mutex:
                await _discard(self._lease)
        finally:
            if self._lease is not None:
                self._lease.release()  # The call may have been interrupted.
            if self._keeper is not None:
                await self._keeper.stop()

    async def __aenter__(self) -> Self:
        return await self.start()

    def __reduce__(self) -> NoReturn:
        raise UsageError("a registration stays in its process")

    def _check_open(self) -> None:
        if self._is_closed or self._pid != os.getpid():
            raise UsageError(
                "this registration is closed, or was inherited by a fork; create another"
            )

    def _is_over(self) -> bool:
        is_ours = self._pid == os.getpid()
        return self._is_closed or not is_ours or self._store._connection.is_closed

    async def _keep(self) -> None:
        reported = ""
        while not self._is_over():
            if self.is_registered:
                reported = ""
                await self._wait_lost()
            elif obstacle := await self._come_back():
                if obstacle != reported and not self._is_over():
                    LOG.warn(f"cannot register {self._key!r} again yet: {obstacle}")
                reported = obstacle
                await wait_until(self._is_over, RETRY_S)

    async def _wait_lost(self) -> None:
        assert self._lease is not None
        with suppress(UsageError):  # ``close`` has just stopped the renewals.
            await self._lease.wait_lost()

    async def _come_back(self) -> str:
        """Write the key again; return the reason if that is not possible now."""
        async with self._mutex:
            if self._is_over() or self.is_registered:
                return ""
            assert self._lease is not None
            try:
                pair = await self._store.get(self._key)
                # Two programs that overwrote each other would never stop.
                if pair is not None and pair.lease != self._lease.id:
                    return "it exists with another lease"
                revision = 0 if pair is None else pair.mod_revision
                await self._write([Compare.mod(self._key, "=", revision)])
            except RevstoreError as error:
                return str(error)
        return ""

    async def _write(
        self, conditions: list[Compare], value: bytes | None = None
    ) -> None:
        """Write the key with a new lease.

        With one lease for each write, a restore of an older value also loses the lease.
        """
        value = self._value if value is None else value
        while True:
            # The lease can expire before the write, if the process is paused.
            with suppress(LeaseNotFoundError):
                await self._write_with_new_lease(conditions, value)
                return

    async def _write_with_new_lease(
        self, conditions: list[Compare], value: bytes
    ) -> None:
        lease = await claim_lease(self._store, self._ttl_s)
        unused: AsyncLease | None = lease
        try:
            lease.keep()
            result = await self._store.txn(conditions, [Put(self._key, value, lease)])
            if result.succeeded:
                unused, self._lease = self._lease, lease
                self._value = value
                lease._guard(self._key)
        finally:
            await _discard(unused)


async def _discard(lease: AsyncLease | None) -> None:
    if lease is not None:
        with suppress(RevstoreError):  # It is no longer renewed, so it expires.
            await lease.revoke()
