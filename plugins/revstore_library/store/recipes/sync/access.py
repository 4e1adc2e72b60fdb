# Generated from revstore_library/store/recipes/aio/access.py by tests.tools.make_sync; do not edit.
"""The ways in which all recipes use a store."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import SystemRandom
from typing import Any

from msgspec.structs import replace

from revstore import errors
from revstore.errors import (
    OutcomeUnknown,
    UsageError,
)
from revstore_library.store import calls
from revstore_library.store.arguments import deadline_after, time_left
from revstore_library.store.background import Flow
from revstore_library.store.sync.lease import Lease
from revstore_library.store.sync.repeating import send_until_known
from revstore_library.store.sync.store import BaseStore, Store
from revstore_library.store.ttl_leases import CLAIM_IDS
from revstore_library.store.txn import Compare, Operation
from revstore_library.store.values import T, TxnResult, WatchCanceled

POLL_S = 0.05
RETRY_S = 0.5
"""The pause before a recipe that outlasts outages tries again."""


def plain_store(recipe: object, store: BaseStore[Any, Any]) -> Store:
    """Strip the store's codec; raise UsageError on a sync/async mismatch."""
    if isinstance(store, BaseStore):
        return store.plain
    name = type(recipe).__name__
    other = name[5:] if name.startswith("Async") else f"Async{name}"
    raise UsageError(f"{name} cannot use {store!r}; use revstore.recipes.{other}")


def requiring_leader(store: Store) -> Store:
    """Return a store whose watches leave a member that is cut off from the others."""
    return Store(store._connection.requiring_leader())


def anchored(store: Store, condition: Compare[T]) -> Compare[T]:
    """Tie a condition to this store's namespace, so that it can guard writes in any."""
    return replace(condition, namespace=store._connection.prefix)


def claim_lease(store: Store, ttl_s: int) -> Lease:
    """Grant the lease for a lock or a job.

    An ordinary lease starts over whenever a store is opened, so programs that run for
    less than ``ttl_s`` would never get what a dead process has left claimed.
    """
    connection = store._connection
    if not connection.ends_claims:
        return store.lease(ttl_s)
    while True:
        grant = calls.repeatable_grant(ttl_s, SystemRandom().choice(CLAIM_IDS))
        sent_at = connection.clock()
        try:
            return Lease(connection, *connection.call(grant), sent_at)
        except errors.ApiError as error:
            if error != errors.LEASE_EXIST:
                raise


def write_once(
    store: Store, compare: Sequence[Compare], writes: Sequence[Operation]
) -> TxnResult:
    """Run a transaction whose writes make ``compare`` false, so it is safe to repeat.

    Raises:
        OutcomeUnknown: a response was lost, and repeating did not settle the outcome.
    """
    return send_until_known(lambda: store.txn(compare, writes))


def is_outage(error: BaseException) -> bool:
    """Return whether an error only says that the store did not serve a call just now."""
    if isinstance(error, errors.ApiError):
        codes = (errors.Code.UNAVAILABLE, errors.Code.DEADLINE_EXCEEDED)
        return error.code in codes or isinstance(error, OutcomeUnknown)
    is_closed = isinstance(error, errors.ClosedError)
    return isinstance(error, errors.Unavailable) and not is_closed


def is_temporary(error: BaseException) -> bool:
    """Return whether a recipe that runs indefinitely should pause, and try again."""
    if isinstance(error, WatchCanceled):
        return error.__cause__ is not None and is_temporary(error.__cause__)
    return is_outage(error) or error == errors.TOO_MANY_REQUESTS


def wait_until(condition: Callable[[], bool], timeout_s: float | None) -> bool:
    """Poll a condition that takes no request; return False on timeout."""
    deadline = deadline_after(timeout_s)
    while not condition():
        left_s = time_left(deadline)
        if left_s == 0:
            return False
        Flow.sleep(POLL_S if left_s is None else min(left_s, POLL_S))
    return True


def raise_unless_compacted(canceled: WatchCanceled) -> None:
    """Raise the cause, because the watch is an implementation detail of the recipe."""
    if not canceled.compact_revision:
        raise canceled.__cause__ or canceled
