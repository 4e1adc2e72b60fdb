"""The identity of a request's user, and the interface to the store.

Invariants:

1. It only defines types.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import msgspec


class Identity(Protocol):
    """A user name and the auth revision at which it was established."""

    @property
    def username(self) -> str:
        """Name of the user; empty without one."""
        ...

    @property
    def revision(self) -> int:
        """Auth revision at which the token was created."""
        ...


class AuthInfo(msgspec.Struct, frozen=True, gc=False):
    """The identity that is sent with a proposal."""

    username: str
    revision: int


class SystemRows(Protocol):
    """The methods of a store that auth uses."""

    @property
    def applied_index(self) -> int:
        """Index of the newest applied entry."""
        ...

    def system_get(self, keyspace: str, key: bytes) -> bytes | None:
        """Return a row of a system keyspace. Raises: StorageError."""
        ...

    def system_scan(
        self, keyspace: str, lo: bytes, hi: bytes
    ) -> Sequence[tuple[bytes, bytes]]:
        """Return the rows in ``[lo, hi)``, ascending. Raises: StorageError."""
        ...

    def system_put(self, keyspace: str, key: bytes, value: bytes) -> None:
        """Write a row, atomic with the entry being applied. Raises: StorageError."""
        ...

    def system_delete(self, keyspace: str, key: bytes) -> None:
        """Delete a row, atomic with the entry being applied. Raises: StorageError."""
        ...

    def lease_keys(self, lease_id: int) -> Sequence[bytes]:
        """Return a lease's keys, ascending; empty if unknown. Raises: StorageError."""
        ...
