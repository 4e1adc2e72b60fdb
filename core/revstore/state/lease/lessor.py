"""The leases of one member, and on the primary their deadlines.

Leases expire only on the primary, which is the leader's lessor. A lease may live longer
than its TTL, but never shorter.

Invariants:

1. Replicated state (id, TTL, remaining time at the last checkpoint) is in the store's
   rows. It changes only through ``granted``, ``revoked`` and ``checkpointed``, which
   ``revstore.state.lease.apply`` calls. Deadlines are local to this member.
2. A renewal can only extend a lease. After its deadline this primary never renews it.
3. A renewal only writes the new deadline to the lease. The queue keeps the old one, and
   requeues the lease when that has passed.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Iterable, Sequence
from random import Random
from typing import Protocol

from revstore.interfaces.ports import Clock
from revstore.proto.lease_pb2 import Lease as LeaseRow
from revstore.proto.rpc_pb2 import LeaseCheckpoint
from revstore.state.mvcc.tables import LEASE

TTL_MAX_S = 9_000_000_000
"""Maximum TTL of a request (etcd's limit)."""

ROUND_S = 0.5
"""Length of a round; ``ROUND_LEASES_MAX`` applies to each."""
ROUND_LEASES_MAX = 500
"""Maximum number of leases to revoke per round."""
PENDING_MAX = 16
"""Maximum number of revocations at a time."""
RETRY_S = 3.0
"""Time after which a failed revocation is retried."""
EXAMINED_MAX = 5_000
"""Maximum number of queue entries that one call examines."""

SPREAD_COUNT = 2 * ROUND_LEASES_MAX
"""Number of leases from which ``promote`` spreads deadlines that are close together."""
SPREAD_PER_S = 750
"""Deadlines per second after spreading: 3/4 of the maximum revocation rate."""

CHECKPOINT_INTERVAL_S = 300.0
CHECKPOINTS_MAX = 1_000
"""Maximum number of leases in one checkpoint request."""

NEVER = math.inf

_ROWS_END = b"\xff" * 9


class LeaseRows(Protocol):
    """The method of a store that the lessor uses."""

    def system_scan(
        self, keyspace: str, lo: bytes, hi: bytes
    ) -> Sequence[tuple[bytes, bytes]]:
        """Return the rows in [lo, hi). Raises: StorageError."""
        ...


class Lease:
    """One lease.

    Invariant: while the member is primary, a lease that is not ``revoking`` is in the
    queue exactly once, at a time no later than ``deadline``.
    """

    __slots__ = (
        "alive",
        "checkpointing",
        "deadline",
        "lease_id",
        "remaining",
        "revoking",
        "ttl",
    )

    def __init__(self, lease_id: int, ttl: int, remaining: int = 0) -> None:
        self.lease_id = lease_id
        self.ttl = ttl
        self.remaining = remaining
        """Seconds left at the last checkpoint; 0 if none, or renewed since."""
        self.deadline = NEVER
        self.revoking = False
        """True if ``expired`` has returned the lease."""
        self.checkpointing = False
        """True while a checkpoint from ``checkpoints`` is not applied yet."""
        self.alive = True

    def rearm_s(self) -> int:
        """Return the time that a new primary gives the lease, in seconds."""
        return self.remaining or self.ttl


class _Queue:
    """Leases by time, earliest first. Revoked leases are removed lazily."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Lease]] = []
        self._number = 0

    def __len__(self) -> int:
        return len(self._heap)

    def push(self, time: float, lease: Lease) -> None:
        self._number += 1
        heapq.heappush(self._heap, (time, self._number, lease))

    def pop_due(self, now: float) -> Lease | None:
        """Remove and return the first lease if it is due; it may have been revoked."""
        if self._heap and self._heap[0][0] <= now:
            return heapq.heappop(self._heap)[2]
        return None

    def first(self) -> float:
        return self._heap[0][0] if self._heap else NEVER

    def shrink(self, alive: int) -> None:
        """Remove the revoked leases if they are the majority."""
        if len(self._heap) > 2 * alive + 64:
            self._heap = [entry for entry in self._heap if entry[2].alive]
            heapq.heapify(self._heap)

    def clear(self) -> None:
        self._heap.clear()


class Lessor:
    """All leases of one member. Not thread-safe."""

    def __init__(
        self,
        store: LeaseRows,
        clock: Clock,
        *,
        min_ttl_s: int = 2,
        random: Random,
        checkpoints: bool = False,
    ) -> None:
        """Load the leases; the lessor is not primary yet. Raises: StorageError.

        ``min_ttl_s`` is 1.5 times the election timeout, rounded up. With
        ``checkpoints``, long leases keep their remaining time when the leader changes.
        """
        self._store = store
        self._clock = clock
        self._random = random
        self._checkpoints = checkpoints
        self.min_ttl_s = min_ttl_s
        self.is_primary = False
        self._leases: dict[int, Lease] = {}
        self._queue = _Queue()
        self._checkpoint_queue = _Queue()
        self._revoking = 0
        self._round_end = -NEVER
        self._round_count = 0
        self.reload()

    def __len__(self) -> int:
        return len(self._leases)

    def reload(self) -> None:
        """Load all leases again, after the store was replaced; the lessor is not
        primary then.

        Raises: StorageError.
        """
        self.demote()
        self._leases = {}
        for _, row in self._store.system_scan(LEASE, b"", _ROWS_END):
            lease = LeaseRow.FromString(row)
            self._leases[lease.ID] = Lease(lease.ID, lease.TTL, lease.RemainingTTL)

    # ----- primary

    def promote(self, extend_s: float) -> None:
        """Become primary, and give every lease a deadline.

        A lease gets its full TTL, or the remaining time of its checkpoint, plus
        ``extend_s`` (an election timeout). Deadlines that are close together are
        spread, so that revocations do not use up the member's capacity.
        """
        self.demote()
        self.is_primary = True
        now = self._clock.now()
        leases = sorted(self._leases.values(), key=Lease.rearm_s)
        spread = len(leases) >= SPREAD_COUNT
        earliest = -NEVER
        for lease in leases:
            lease.deadline = now + extend_s + lease.rearm_s()
            if spread:
                lease.deadline = max(lease.deadline, earliest)
                earliest = lease.deadline + 1 / SPREAD_PER_S
            self._arm(lease, now)

    def demote(self) -> None:
        """Stop being primary; leases do not expire here any more."""
        self.is_primary = False
        self._queue.clear()
        self._checkpoint_queue.clear()
        self._revoking = 0
        self._round_end = -NEVER
        for lease in self._leases.values():
            lease.deadline = NEVER
            lease.revoking = False
            lease.checkpointing = False

    def _arm(self, lease: Lease, now: float) -> None:
        self._queue.push(lease.deadline, lease)
        if self._checkpoints and lease.ttl > CHECKPOINT_INTERVAL_S:
            self._checkpoint_queue.push(now + CHECKPOINT_INTERVAL_S, lease)

    def make_id(self) -> int:
        """Return an unused positive id."""
        while True:
            lease_id = self._random.getrandbits(63)
            if lease_id and lease_id not in self._leases:
                return lease_id

    def renew(self, lease_id: int) -> int:
        """Renew a lease and return its TTL.

        The result is 0 if the lease is unknown, has expired or is being revoked, or if
        this member is not primary. Call ``must_checkpoint`` first.
        """
        lease = self._leases.get(lease_id)
        if lease is None or not self.is_primary:
            return 0
        now = self._clock.now()
        if lease.deadline <= now:
            return 0
        # After ``promote`` the deadline may be later than a full TTL from now.
        lease.deadline = max(lease.deadline, now + lease.ttl)
        return lease.ttl

    def must_checkpoint(self, lease_id: int) -> bool:
        """Return whether a checkpoint of 0 must be applied before a renewal is
        reported.

        Otherwise a new primary would use the remaining time of an old checkpoint, which
        may even be applied after the renewal.
        """
        lease = self._leases.get(lease_id)
        return lease is not None and (lease.remaining > 0 or lease.checkpointing)

    def time_to_live(self, lease_id: int) -> tuple[int, int] | None:
        """Return the remaining whole seconds and the granted TTL; None for an unknown
        lease.

        A member that is not primary does not know the remaining time. It returns the
        time that a new primary would give the lease.
        """
        lease = self._leases.get(lease_id)
        if lease is None:
            return None
        if not self.is_primary:
            return lease.rearm_s(), lease.ttl
        left = lease.deadline - self._clock.now()
        return max(0, math.floor(left)), lease.ttl

    def leases(self) -> list[int]:
        """Return all ids, ordered by deadline."""
        ordered = sorted(
            self._leases.values(), key=lambda one: (one.deadline, one.lease_id)
        )
        return [lease.lease_id for lease in ordered]

    def exists(self, lease_id: int) -> bool:
        """Return whether the lease exists."""
        return lease_id in self._leases

    def expired(self, limit: int = PENDING_MAX) -> list[int]:
        """Return up to ``limit`` leases to revoke, each only once.

        Before the call, the caller must confirm that this member is still the leader.
        It must propose the revocations on this member only, because a former leader
        must not forward them to the new one. It reports failures to ``revoke_failed``.
        At most PENDING_MAX leases are being revoked at a time, and at most
        ROUND_LEASES_MAX per round.
        """
        now = self._clock.now()
        if not self.is_primary:
            return []
        if now >= self._round_end:
            self._round_end = now + ROUND_S
            self._round_count = 0
        room = min(
            limit,
            PENDING_MAX - self._revoking,
            ROUND_LEASES_MAX - self._round_count,
        )
        expired_ids: list[int] = []
        for _ in range(EXAMINED_MAX):
            if len(expired_ids) >= room:
                break
            lease = self._queue.pop_due(now)
            if lease is None:
                break
            if not lease.alive:
                continue
            # Renewed since it was queued (invariant 3).
            if lease.deadline > now:
                self._queue.push(lease.deadline, lease)
                continue
            lease.revoking = True
            expired_ids.append(lease.lease_id)
        self._revoking += len(expired_ids)
        self._round_count += len(expired_ids)
        return expired_ids

    def revoke_failed(self, lease_id: int) -> None:
        """Schedule another attempt for a revocation that failed."""
        lease = self._leases.get(lease_id)
        if lease is not None and lease.revoking:
            lease.revoking = False
            self._revoking -= 1
            self._queue.push(self._clock.now() + RETRY_S, lease)

    def checkpoints(self, limit: int = CHECKPOINTS_MAX) -> list[LeaseCheckpoint]:
        """Return the content of the next checkpoint request; may be empty."""
        now = self._clock.now()
        checkpoints: list[LeaseCheckpoint] = []
        while len(checkpoints) < limit:
            lease = self._checkpoint_queue.pop_due(now)
            if lease is None:
                break
            if not lease.alive or lease.deadline <= now:
                continue
            self._checkpoint_queue.push(now + CHECKPOINT_INTERVAL_S, lease)
            remaining = math.ceil(lease.deadline - now)
            if remaining < lease.ttl:
                lease.checkpointing = True
                checkpoints.append(
                    LeaseCheckpoint(ID=lease.lease_id, remaining_TTL=remaining)
                )
        return checkpoints

    def next_deadline(self) -> float | None:
        """Return when ``expired`` or ``checkpoints`` may have results again.

        None means that something else must happen first, such as a grant or a
        revocation.
        """
        if not self.is_primary:
            return None
        deadline = NEVER
        if self._revoking < PENDING_MAX:
            deadline = self._queue.first()
            if self._round_count >= ROUND_LEASES_MAX:
                deadline = max(deadline, self._round_end)
        deadline = min(deadline, self._checkpoint_queue.first())
        return None if deadline == NEVER else deadline

    # ----- applied changes

    def granted(self, lease_id: int, ttl: int) -> None:
        """Add a lease that was granted."""
        lease = Lease(lease_id, ttl)
        self._leases[lease_id] = lease
        if self.is_primary:
            now = self._clock.now()
            lease.deadline = now + ttl
            self._arm(lease, now)

    def revoked(self, lease_id: int) -> None:
        """Remove a lease that was revoked."""
        lease = self._leases.pop(lease_id, None)
        if lease is None:
            return
        lease.alive = False
        if lease.revoking:
            self._revoking -= 1
        self._queue.shrink(len(self._leases))
        self._checkpoint_queue.shrink(len(self._leases))

    def checkpointed(self, checkpoints: Iterable[tuple[int, int]]) -> None:
        """Update the remaining times from applied checkpoints; 0 means the full TTL."""
        for lease_id, remaining in checkpoints:
            lease = self._leases.get(lease_id)
            if lease is not None:
                lease.remaining = remaining
                lease.checkpointing = False
