# Generated from revstore_library/recipes/aio/contender.py by tests.tools.make_sync; do not edit.
"""etcd's lock protocol: each contender has a leased key, and the oldest holds the lock."""

from __future__ import annotations

from contextlib import suppress

from revstore import errors
from revstore.errors import OutcomeUnknown, Unavailable, UsageError
from revstore_library.arguments import deadline_after, time_left
from revstore_library.recipes.lock_lost import log_loss, lost_error
from revstore_library.recipes.sync.access import claim_lease, wait_deleted, write_once
from revstore_library.sync.lease import Lease
from revstore_library.sync.store import Store
from revstore_library.ttl_leases import is_ttl_lease
from revstore_library.txn import Compare, Put
from revstore_library.values import KeyValue


class Contender:
    """One acquisition of a lock. Call ``join``, ``wait``, and in any case ``leave``."""

    def __init__(self, store: Store, prefix: str, ttl_s: int) -> None:
        self._store = store
        self._ttl_s = ttl_s
        self._lease: Lease | None = None
        self._key = ""
        self._has_left = False
        self._checked_revision = 0
        """A revision at which our key existed; 0 if it has to be checked again."""
        self.prefix = prefix
        self.fence = 0

    @property
    def holds(self) -> Compare:
        return Compare.create(self._key, "=", self.fence)

    @property
    def lost(self) -> bool:
        return self._has_left or self._lease is None or self._lease.lost

    def join(self, value: str | bytes) -> None:
        """Create our key."""
        self._lease = claim_lease(self._store, self._ttl_s)
        self._check_present()
        self._lease.keep()
        self._key = f"{self.prefix}{self._lease.id:x}"
        absent = Compare.create(self._key, "=", 0)
        put = Put(self._key, value, self._lease)
        try:
            self.fence = (write_once(self._store, [absent], [put])).revision
            self._checked_revision = self.fence
        except OutcomeUnknown:
            if (pair := self._store.get(self._key)) is None:
                raise
            self.fence = pair.create_revision

    def wait(self, deadline: float | None) -> bool:
        """Wait until our key is the oldest; return False at the deadline."""
        while True:
            revision = self._checked_revision or self._check_key()
            self._checked_revision = 0
            try:
                ahead = self._predecessor(revision)
            except errors.CompactedError:
                continue
            if ahead is None:
                self._check_present()
                return True
            if not is_contender(ahead):
                self._wait_for_unknown(ahead, revision, deadline)
                continue
            if not wait_deleted(self._store, ahead.key, revision, deadline):
                return False

    def _check_present(self) -> None:
        if self._has_left:
            raise Unavailable("the lock was released while this call waited for it")

    def _check_key(self) -> int:
        check = self._store.txn([self.holds])
        if not check.succeeded:
            raise Unavailable("the lease expired while waiting for the lock")
        return check.revision

    def _predecessor(self, revision: int) -> KeyValue | None:
        """Return the one key to wait for, so that a release wakes only one waiter."""
        # Not ``keys_only``, with which a server may omit the leases.
        pairs = self._store.range(prefix=self.prefix, revision=revision)
        older = [
            pair
            for pair in pairs
            if pair.create_revision < self.fence and not _is_data(pair)
        ]
        # Contenders come first, because a holder may yet remove the other keys.
        older.sort(key=lambda pair: (is_contender(pair), pair.create_revision))
        return older[-1] if older else None

    def _wait_for_unknown(
        self, pair: KeyValue, revision: int, deadline: float | None
    ) -> None:
        """Wait a while for a key that may be data, or another library's contender."""
        left_s = time_left(deadline)
        wait_s = self._ttl_s if left_s is None else min(left_s, self._ttl_s)
        until = deadline_after(wait_s)
        if not wait_deleted(self._store, pair.key, revision, until):
            raise UsageError(
                f"the key {pair.key!r} blocks this lock: it has a lease, so it may be "
                f"another client's claim; keep leased data outside {self.prefix!r}"
            )

    def release(self, *, raises: bool, presume_lost: bool = False) -> None:
        """Give up the lock after holding it, and report if it was lost before.

        Raises:
            LockLostError: it was lost; without ``raises``, that is logged instead.
        """
        was_lost = presume_lost
        try:
            was_lost = was_lost or self._was_lost()
        finally:
            try:
                self.leave()
            except errors.RevstoreError:
                # The lease expires by itself. A loss or the block's error matters more.
                if raises and not was_lost:
                    raise
        if was_lost and raises:
            raise lost_error(self.prefix)
        if was_lost:
            log_loss(self.prefix)

    def _was_lost(self) -> bool:
        """Ask the store, since renewals notice a loss late, and a deleted key never."""
        try:
            return not (self._store.txn([self.holds])).succeeded
        except errors.RevstoreError:
            return self.lost

    def leave(self) -> None:
        """Give up the lock, or the wait for it. Idempotent."""
        self._has_left = True
        lease, self._lease = self._lease, None
        if lease is not None:
            with suppress(errors.LeaseNotFoundError):
                lease.revoke()


def is_contender(pair: KeyValue) -> bool:
    """etcd's clients name a key after its lease, most of them in hexadecimal."""
    name = pair.key.rpartition(b"/")[2].lstrip(b"0").lower()
    return name in (b"%x" % pair.lease, b"%d" % pair.lease)


def _is_data(pair: KeyValue) -> bool:
    # A server may assign any ID to a contender's lease, also one that ``ttl_s`` uses.
    return not pair.lease or (is_ttl_lease(pair.lease) and not is_contender(pair))
