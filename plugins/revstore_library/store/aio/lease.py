"""Leases, which delete their attached keys when they are no longer renewed."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any, Self

from revstore.errors import LeaseNotFoundError, Unavailable, UsageError
from revstore_library.store import calls
from revstore_library.store.aio.connection import AsyncConnection, AsyncRenewal
from revstore_library.store.arguments import deadline_after, time_left
from revstore_library.store.known_leases import ENDED, NOT_RENEWED, Claim

INHERITED = (
    "the lease was granted before a fork, or was pickled; only the process that "
    "requested it renews and revokes it, so request another"
)


class AsyncLease:
    """A lease returned by ``store.lease``; revoked on leaving a ``with`` block.

    Attach keys with ``store.put(key, value, lease=lease)``.
    """

    def __init__(
        self, connection: AsyncConnection, lease_id: int, ttl_s: int, alive_at: float
    ) -> None:
        self._connection = connection
        self._status = connection.known_leases.add(lease_id, alive_at)
        self._renewal: AsyncRenewal | None = None
        self._pid = os.getpid()
        self.id = lease_id
        self.ttl_s = ttl_s
        """The granted TTL, which may be longer than the one requested."""

    def __index__(self) -> int:
        return self.id

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.id:x} ttl={self.ttl_s}s {self.loss}>"

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_pid": 0, "_renewal": None}

    @property
    def is_inherited(self) -> bool:
        """True in a forked child or a pickled copy, which can only attach keys."""
        return self._pid != os.getpid()

    def _check_own(self) -> None:
        if self.is_inherited:
            raise Unavailable(INHERITED)

    async def keep_alive(self) -> int:
        """Renew once; return the TTL in seconds, or 0 if the lease no longer exists."""
        self._check_own()
        return await renew(self._connection, self.id)

    def keep(self) -> Self:
        """Start renewing the lease in the background. Idempotent."""
        self._check_own()
        if self._renewal is None:
            alive_at = self._status.alive_at
            self._renewal = self._connection.keep(self.id, self.ttl_s, alive_at)
        return self

    def _guard(self, key: bytes, create_revision: int = 0) -> None:
        """For recipes: count a kept lease as lost once this key of it is gone."""
        if (renewal := self._renewal) is not None:
            renewal.guard(Claim(key, self.id, create_revision))

    def release(self) -> None:
        """Stop renewing the lease and let it expire."""
        renewal, status = self._renewal, self._status
        if renewal is not None and not self.is_inherited:
            status.alive_at = max(status.alive_at, renewal.alive_at)
            status.loss = status.loss or renewal.loss
            self._renewal = None
            renewal.stop()

    @property
    def loss(self) -> str:
        """Why the lease is lost; empty while it is alive."""
        if self.is_inherited:
            return INHERITED  # This process would not learn of a loss.
        if self._status.loss:
            return self._status.loss
        if (renewal := self._renewal) is not None:
            return renewal.loss
        if self._connection.is_closed:
            return "the store is closed"
        is_overdue = self._connection.clock() >= self._status.alive_at + self.ttl_s
        return NOT_RENEWED if is_overdue else ""

    @property
    def lost(self) -> bool:
        """True if the lease has ended, or has gone without a renewal for its TTL.

        It is also True once the store is closed.
        """
        return bool(self.loss)

    async def wait_lost(self, timeout_s: float | None = None) -> str:
        """Wait until the lease is lost; return the reason, or "" after ``timeout_s``.

        Raises UsageError if the lease is alive, and not renewed in the background.
        """
        self._check_own()
        deadline = deadline_after(timeout_s)
        renewal = self._renewal
        if not self.lost:
            if renewal is None:
                raise UsageError("this lease is not being renewed; call keep() first")
            await renewal.wait(time_left(deadline))
        return self.loss

    async def revoke(self) -> None:
        """Revoke the lease and delete its keys. Raises: LeaseNotFoundError."""
        self._check_own()
        # Before the call, which may take effect even if it fails.
        self._status.loss = self._status.loss or ENDED
        self.release()
        await self._connection.call(calls.revoke(self.id))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        if self.is_inherited:
            return
        with suppress(LeaseNotFoundError):
            await self.revoke()


async def renew(connection: AsyncConnection, lease_id: int) -> int:
    """Renew a lease once, and update its object, if there is one."""
    sent_at = connection.clock()
    ttl_s = await connection.renew(lease_id)
    connection.known_leases.note_renewal(lease_id, ttl_s, sent_at)
    return ttl_s
