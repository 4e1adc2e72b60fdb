# Generated from revstore_library/store/aio/expiry.py by tests.tools.make_sync; do not edit.
"""Writes with a TTL. Keys with the same deadline share a lease."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from random import SystemRandom
from typing import SupportsIndex, TypeVar

from revstore import errors
from revstore.errors import LeaseNotFoundError, UsageError
from revstore_library.store import calls, ttl_leases
from revstore_library.store.api_errors import typed_error
from revstore_library.store.arguments import to_number
from revstore_library.store.calls import Call
from revstore_library.store.conversion import BYTES
from revstore_library.store.sync.connection import Connection
from revstore_library.store.txn import Compare, Delete, ExpiringPuts

T = TypeVar("T")

REMEMBERED_LEASES_MAX = 4096


def write_with_ttl(
    connection: Connection,
    ttl_s: float,
    lease: SupportsIndex,
    make_call: Callable[[int], Call[T]],
) -> T:
    """Execute ``make_call(lease_id)`` with a lease that lasts for at least ``ttl_s``.

    Raises UsageError if the application has also passed a ``lease``.
    """
    ttl_leases.check_ttl(ttl_s)
    if to_number(lease, "lease"):
        raise UsageError("pass either ttl_s= or lease=, not both")
    while True:
        now = ttl_leases.unix_time()
        tick = ttl_leases.deadline_tick(now, ttl_s)
        lease_id = connection.ttl_leases.get(tick) or _grant(connection, tick, now)
        try:
            return connection.call(make_call(lease_id))
        except LeaseNotFoundError:
            # It was revoked, or the write took longer than the TTL.
            connection.ttl_leases.pop(tick, None)
            ttl_s = max(ttl_s, 2 * (ttl_leases.unix_time() - now))


def call_with_ttls(connection: Connection, call: Call[T], expiring: ExpiringPuts) -> T:
    """Execute a transaction, after giving a lease to each of its ``expiring`` puts."""
    ttl_min_s = 0.0
    while True:
        now = ttl_leases.unix_time()
        ttls = [max(ttl_s, ttl_min_s) for _, ttl_s in expiring]
        ticks = [ttl_leases.deadline_tick(now, ttl_s) for ttl_s in ttls]
        are_all_new = not any(tick in connection.ttl_leases for tick in ticks)
        for (put, _), tick in zip(expiring, ticks, strict=True):
            put.lease = connection.ttl_leases.get(tick) or _grant(connection, tick, now)
        try:
            return connection.call(call)
        except LeaseNotFoundError:
            elapsed_s = ttl_leases.unix_time() - now
            if are_all_new and elapsed_s < min(ttls):
                raise  # Ours are alive, so another put names a lease that is not.
            for tick in ticks:
                connection.ttl_leases.pop(tick, None)
            ttl_min_s = max(ttl_min_s, 2 * elapsed_s)


def grant_ordinary(
    connection: Connection, ttl_s: int, lease_id: int
) -> tuple[int, int]:
    """Grant a lease that no client mistakes for a deadline; return its ID and TTL."""
    granted = connection.call(calls.grant(ttl_s, lease_id))
    if lease_id or not ttl_leases.is_ttl_lease(granted[0]):
        return granted
    with suppress(LeaseNotFoundError):
        connection.call(calls.revoke(granted[0]))
    lease_id = SystemRandom().randrange(1, ttl_leases.RESERVED_IDS.start)
    return connection.call(calls.grant(ttl_s, lease_id))


def revoke(connection: Connection, lease_id: int) -> None:
    """Revoke a lease, but delete no keys that have only their deadline in common.

    Raises:
        LeaseNotFoundError: it has ended already.
        UsageError: it is the deadline of several keys.
    """
    if lease_id in connection.known_leases or not ttl_leases.is_ttl_lease(lease_id):
        connection.call(calls.revoke(lease_id))
        return
    info = connection.call(calls.time_to_live(lease_id, True))
    if len(info.keys) > 1:
        raise UsageError(
            f"{len(info.keys)} keys that were written with ttl_s share this lease, and "
            "revoking it would delete them all; call delete() for those that you mean"
        )
    if not _is_deadline(connection, lease_id):
        connection.call(calls.revoke(lease_id))
        return
    if not info.granted_ttl_s:
        raise typed_error(errors.LEASE_NOT_FOUND)
    # The lease is left to expire, because a writer may attach a key at any moment.
    for key in info.keys:
        is_attached = Compare.lease(key, "=", lease_id)
        connection.call(calls.txn([is_attached], [Delete(key)], (), BYTES, []))


def check_renewable(connection: Connection, lease_id: int) -> None:
    """Raise UsageError for a deadline: a renewal would move it for no key, or for all."""
    if _is_deadline(connection, lease_id):
        raise UsageError(
            "this lease is the deadline of keys that were written with ttl_s, and "
            "cannot be renewed; write the key again with ttl_s"
        )


def _is_deadline(connection: Connection, lease_id: int) -> bool:
    is_marked = lease_id in ttl_leases.DEADLINE_IDS or lease_id in ttl_leases.MARKED_IDS
    return is_marked and lease_id not in connection.known_leases


def _grant(connection: Connection, tick: int, now: float) -> int:
    ttl_s = max(math.ceil(tick / ttl_leases.TICKS_PER_S - now), 1)
    while True:
        if connection.keeps_deadlines:
            lease_id = ttl_leases.DEADLINE_IDS[tick]
        else:
            # Clients cannot share a lease: their clocks and their permissions differ.
            lease_id = SystemRandom().choice(ttl_leases.MARKED_IDS)
        try:
            connection.call(calls.repeatable_grant(ttl_s, lease_id))
            break
        except errors.ApiError as error:
            if error != errors.LEASE_EXIST:
                raise
            if connection.keeps_deadlines:
                break  # It has the same deadline, whichever process has granted it.
    if len(connection.ttl_leases) >= REMEMBERED_LEASES_MAX:
        connection.ttl_leases.clear()
    connection.ttl_leases[tick] = lease_id
    return lease_id
