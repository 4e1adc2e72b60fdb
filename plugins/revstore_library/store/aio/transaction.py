"""Transactions as functions, which are repeated after a conflict."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine, Sequence
from copy import deepcopy
from random import SystemRandom
from typing import Any, Generic, SupportsIndex, TypeVar, overload

from msgspec.structs import replace

from revstore.errors import ConflictError, UsageError
from revstore_library.store.aio.attempt import AsyncAttempt
from revstore_library.store.aio.connection import AsyncAccess
from revstore_library.store.arguments import (
    deadline_after,
    make_explicit_span,
    prefix_span,
    time_left,
)
from revstore_library.store.background import AsyncFlow
from revstore_library.store.conversion import Converter
from revstore_library.store.ttl_leases import check_ttl
from revstore_library.store.txn import Compare, Guard, Put
from revstore_library.store.values import Key, KeyValue, T, V, W, to_key

OtherV = TypeVar("OtherV")
OtherW = TypeVar("OtherW")

BACKOFF_MIN_S = 0.001
BACKOFF_MAX_S = 0.1


class AsyncTransaction(Generic[V, W]):
    """The argument of the function that ``store.transact`` calls.

    Its reads see one revision and its own writes. The writes are sent together once
    the function has returned, so ``put`` and ``delete`` never wait.
    """

    def __init__(
        self, attempt: AsyncAttempt, prefix: bytes, converter: Converter[V]
    ) -> None:
        self._attempt = attempt
        self._prefix = prefix
        self._converter = converter

    def on(
        self, store: AsyncAccess[OtherV, OtherW]
    ) -> AsyncTransaction[OtherV, OtherW]:
        """Return this transaction with the codec and the namespace of another view."""
        # All views of one opened store share this object, whatever their options.
        leases = self._attempt.connection.known_leases
        is_store = isinstance(store, AsyncAccess)
        if not is_store or store._connection.known_leases is not leases:
            raise UsageError(
                f"{store!r} is not a view of this transaction's store; derive both "
                "from one opened store, with namespace() or with_codec()"
            )
        prefix = store._connection.prefix
        return AsyncTransaction(self._attempt, prefix, store._converter)

    @overload
    async def get(self, key: Key) -> V | None: ...
    @overload
    async def get(self, key: Key, default: T) -> V | T: ...
    async def get(self, key: Key, default: Any = None) -> Any:
        """Return a key's value, or the default if the key does not exist."""
        pair = await self._get_pair(key)
        return default if pair is None else self._load(pair).value

    async def _get_pair(self, key: Key) -> KeyValue | None:
        return await self._attempt.get(self._prefix + to_key(key))

    async def range(
        self,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
    ) -> dict[bytes, V]:
        """Return the selected keys with their values, in key order.

        A key that is added to the range before the commit is a conflict too.
        """
        span = prefix_span(self._prefix, make_explicit_span(None, prefix, start, end))
        pairs = map(self._load, await self._attempt.range(span))
        return {pair.key: pair.value for pair in pairs}

    def _load(self, pair: KeyValue) -> KeyValue[V]:
        return self._converter.load(replace(pair, key=pair.key[len(self._prefix) :]))

    def put(
        self,
        key: Key,
        value: W,
        *,
        lease: SupportsIndex = 0,
        ttl_s: float | None = None,
        keep_lease: bool = False,
    ) -> None:
        """Set a key; the options are those of ``Put``."""
        encoded = self._converter.dump(value)
        self._put_encoded(Put(key, encoded, lease, ttl_s=ttl_s, keep_lease=keep_lease))

    def _put_encoded(self, put: Put[bytes]) -> None:
        key = self._prefix + to_key(put.key)
        self._attempt.put(key, replace(put, key=key))

    def delete(self, key: Key) -> None:
        """Delete a key, if it exists."""
        self._attempt.delete(self._prefix + to_key(key))


async def transact(
    store: AsyncAccess[V, W],
    function: Callable[[AsyncTransaction[V, W]], Coroutine[Any, Any, T]],
    guard: Guard[W],
    timeout_s: float | None,
) -> T:
    """See ``AsyncBaseStore.transact``."""
    _check_function(function)
    deadline = deadline_after(timeout_s)
    conditions = guard if isinstance(guard, Sequence) else [guard]
    guards = [_encode_guard(store, compare) for compare in conditions]
    connection, backoff_s = store._connection, BACKOFF_MIN_S
    while True:
        attempt = AsyncAttempt(connection.root)
        transaction: AsyncTransaction[V, W] = AsyncTransaction(
            attempt, connection.prefix, store._converter
        )
        try:
            result = await AsyncFlow.call(function, transaction)
        except Exception:
            if not attempt.is_stale:
                raise
        finally:
            attempt.end()
        if await attempt.commit(guards):
            return result
        if time_left(deadline) == 0:
            raise ConflictError(
                f"other writers kept changing the transaction's keys for {timeout_s} s, "
                "so nothing was written; read fewer keys, or raise timeout_s"
            )
        # Without a random pause, the same writers would collide again.
        await AsyncFlow.sleep(SystemRandom().uniform(0, backoff_s))
        backoff_s = min(2 * backoff_s, BACKOFF_MAX_S)


def make_update(
    key: Key, function: Callable[[Any], Any], default: object, ttl_s: float | None
) -> Callable[[AsyncTransaction[V, Any]], Coroutine[Any, Any, V]]:
    """Return the transaction's function for ``AsyncBaseStore.update``."""
    _check_function(function)
    if inspect.iscoroutinefunction(function):
        raise UsageError("update needs a plain function; to await in it, use transact")
    if ttl_s is not None:
        check_ttl(ttl_s)

    async def update(transaction: AsyncTransaction[V, Any]) -> V:
        converter = transaction._converter
        pair = await transaction._get_pair(key)
        # The function may change its argument in place, and then run again.
        old = deepcopy(default) if pair is None else transaction._load(pair).value
        new = converter.dump(function(old))
        if pair is None or ttl_s is not None:
            transaction._put_encoded(Put(key, new, ttl_s=ttl_s))
        elif new != pair.value:
            transaction._put_encoded(Put(key, new, keep_lease=bool(pair.lease)))
        return converter.load(KeyValue(to_key(key), new, 0, 0, 0)).value

    return update


def _encode_guard(
    store: AsyncAccess[Any, Any], compare: Compare[Any]
) -> Compare[bytes]:
    """Make a condition independent of the store's codec and namespace."""
    if not isinstance(compare, Compare):
        raise UsageError(f"the guard {compare!r} is not a Compare; pass a lock's holds")
    if compare.field == "value":
        compare = replace(compare, operand=store._converter.dump(compare.operand))
    if compare.namespace is None:
        compare = replace(compare, namespace=store._connection.prefix)
    return compare


def _check_function(function: object) -> None:
    if not callable(function):
        raise UsageError(
            f"pass a function, which can be called again; got {function!r}"
        )
