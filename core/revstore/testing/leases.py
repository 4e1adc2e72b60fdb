"""Lets leases expire without waiting."""

from __future__ import annotations

import inspect
from collections.abc import Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, overload

from revstore.errors import LeaseNotFoundError, UsageError

if TYPE_CHECKING:
    from revstore import Store, TypedStore
    from revstore.aio import AsyncStore, AsyncTypedStore


class ExpireLeases:
    """The type of the fixture ``revstore_expire_leases``."""

    @overload
    def __call__(
        self,
        store: Store | TypedStore[Any],
        key: bytes | str | None = None,
        *,
        within_s: float | None = None,
    ) -> None: ...
    @overload
    def __call__(
        self,
        store: AsyncStore | AsyncTypedStore[Any],
        key: bytes | str | None = None,
        *,
        within_s: float | None = None,
    ) -> Coroutine[Any, Any, None]: ...
    def __call__(
        self,
        store: Any,
        key: bytes | str | None = None,
        *,
        within_s: float | None = None,
    ) -> Coroutine[Any, Any, None] | None:
        """End all leases and deadlines, as if no holder had renewed them in time.

        With ``key``, only that key's lease ends. With ``within_s``, only those end that
        have at most that many seconds left. With an asyncio store, await the result.

        Raises UsageError if the key does not exist, or would never expire.
        """
        steps = _expire(store.plain, key, within_s)
        if inspect.iscoroutinefunction(store.leases):
            return steps
        # With a synchronous store, the coroutine never waits.
        with suppress(StopIteration):
            steps.send(None)
        return None


async def _expire(store: Any, key: bytes | str | None, within_s: float | None) -> None:
    if key is None:
        lease_ids = await _result(store.leases())
    else:
        pair = await _result(store.get(key))
        if pair is None or not pair.lease:
            raise UsageError(f"there is no key {key!r} with a lease or a ttl_s")
        lease_ids = [pair.lease]
    for lease_id in lease_ids:
        info = await _result(store.time_to_live(lease_id, keys=True))
        if within_s is not None and info.ttl_s > within_s:
            continue
        try:
            with suppress(LeaseNotFoundError):
                await _result(store.revoke(lease_id))
        except UsageError:  # It is the deadline of several keys.
            for attached in info.keys:
                await _result(store.delete(attached))


async def _result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value
