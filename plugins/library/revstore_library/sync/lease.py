# Generated from revstore_library/aio/lease.py by tests.tools.make_sync; do not edit.
"""Leases, which delete their attached keys when they are no longer renewed."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Any, Self

from revstore.errors import LeaseNotFoundError, Unavailable, UsageError
from revstore_library import calls
from revstore_library.arguments import deadline_after, time_left
from revstore_library.sync.connection import Connection, Renewal

INHERITED = (
    "the lease was granted before a fork, or was pickled; only the process that "
    "requested it renews and revokes it, so request another"
)


class Lease:
    """A lease returned by ``store.lease``; revoked on leaving a ``with`` block.

    Attach keys with ``store.put(key, value, lease=lease)``.
    """

    def __init__(
        self, connection: Connection, lease_id: int, ttl_s: int, alive_at: float
    ) -> None:
        self._connection = connection
        self._alive_at = alive_at
        self._renewal: Renewal | None = None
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

    def keep_alive(self) -> int:
        """Renew once; return the TTL in seconds, or 0 if the lease no longer exists."""
        self._check_own()
        sent_at = self._connection.clock()
        if ttl_s := self._connection.renew(self.id):
            self._alive_at = sent_at
        return ttl_s

    def keep(self) -> Self:
        """Start renewing the lease in the background. Idempotent."""
        self._check_own()
        if self._renewal is None:
            self._renewal = self._connection.keep(self.id, self.ttl_s, self._alive_at)
        return self

    def release(self) -> None:
        """Stop renewing the lease and let it expire."""
        renewal, self._renewal = self._renewal, None
        if renewal is not None and not self.is_inherited:
            renewal.stop()

    @property
    def loss(self) -> str:
        """Why the lease was lost during background renewal; empty while it is alive."""
        if self.is_inherited:
            return INHERITED  # This process would not learn of a loss.
        return "" if self._renewal is None else self._renewal.loss

    @property
    def lost(self) -> bool:
        """True if background renewal has detected that the lease was lost."""
        return bool(self.loss)

    def wait_lost(self, timeout_s: float | None = None) -> str:
        """Wait until the lease is lost; return the reason, or "" after ``timeout_s``.

        Raises UsageError unless the lease is being renewed in the background.
        """
        self._check_own()
        if self._renewal is None:
            raise UsageError("this lease is not being renewed; call keep() first")
        return self._renewal.wait(time_left(deadline_after(timeout_s)))

    def revoke(self) -> None:
        """Revoke the lease and delete its keys. Raises: LeaseNotFoundError."""
        self._check_own()
        self.release()
        self._connection.call(calls.revoke(self.id))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.is_inherited:
            return
        with suppress(LeaseNotFoundError):
            self.revoke()
