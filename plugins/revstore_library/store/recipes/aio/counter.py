"""Counters."""

from __future__ import annotations

from typing import Any, SupportsIndex

from revstore.errors import UsageError
from revstore_library.store.aio.store import AsyncBaseStore
from revstore_library.store.recipes.aio.access import plain_store, write_once
from revstore_library.store.ttl_leases import check_ttl
from revstore_library.store.txn import Compare, Put
from revstore_library.store.values import Key, to_key


class AsyncCounter:
    """A counter that multiple processes can safely update."""

    def __init__(self, store: AsyncBaseStore[Any, Any], key: Key) -> None:
        self._store = plain_store(self, store)
        self._key = to_key(key)

    async def get(self) -> int:
        """Return the current value; 0 before the first ``add``."""
        pair = await self._store.get(self._key)
        return int(pair.value) if pair else 0

    async def add(self, amount: int = 1, *, ttl_s: float | None = None) -> int:
        """Add to the counter and return the new value. Raises: OutcomeUnknown.

        An existing counter keeps its deadline or lease. If this call creates the
        counter, it is deleted after ``ttl_s``, and the next call starts from 0.
        """
        if not isinstance(amount, SupportsIndex):
            raise UsageError(f"amount must be an integer, got {amount!r}")
        if ttl_s is not None:
            check_ttl(ttl_s)
        while True:
            pair = await self._store.get(self._key)
            revision = pair.mod_revision if pair else 0
            number = (int(pair.value) if pair else 0) + amount
            unchanged = Compare.mod(self._key, "=", revision)
            if pair is None:
                put = Put(self._key, str(number), ttl_s=ttl_s)
            else:
                put = Put(self._key, str(number), keep_lease=bool(pair.lease))
            if (await write_once(self._store, [unchanged], [put])).succeeded:
                return number
