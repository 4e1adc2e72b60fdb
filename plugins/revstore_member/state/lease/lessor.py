"""Tracks a member's leases and, on the primary, their deadlines.

Only the primary (the leader's lessor) expires leases. A lease may outlive its TTL, but
never expires early.

Invariants:

1. The ID, TTL and checkpointed remaining TTL are replicated, and change only through
   ``granted``, ``revoked`` and ``checkpointed``. Deadlines are local.
2. A renewal never shortens a lease, and a primary never renews an expired one.
3. A renewal does not touch the queue. When the old deadline comes up, the lease is
   requeued at its new one.
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import inf
from operator import attrgetter
from random import Random
from struct import Struct
from zlib import crc32

import msgspec

from revstore.common.steps import Steps
from revstore.interfaces.ports import Clock
from revstore.proto.lease_pb2 import Lease as LeaseRow
from revstore.proto.rpc_pb2 import LeaseCheckpoint
from revstore_member.state.lease.clock import LeaseClock
from revstore_member.state.mvcc.store import Store
from revstore_member.state.mvcc.tables import LEASE

TTL_MAX_S = 9_000_000_000
"""The same limit as in etcd."""

SORT_STEP_LEASES = 2048

ROUND_S = 0.5
ROUND_LEASES_MAX = 500
"""Maximum number of leases to revoke per round."""
PENDING_MAX = 16
"""Maximum number of revocations in flight."""
RETRY_S = 3.0
"""Delay before retrying a failed revocation."""
EXAMINED_MAX = 5_000
"""Maximum number of queue entries examined per call."""

STAGGER_THRESHOLD = 2 * ROUND_LEASES_MAX
"""``promote`` staggers deadlines once there are this many leases."""
STAGGERED_PER_S = 750
"""Staggering limits expirations to this rate, 3/4 of the revocation limit."""

CHECKPOINT_INTERVAL_S = 300.0
CHECKPOINTS_MAX = 1_000
"""Maximum number of leases in one checkpoint request."""

NEVER = math.inf

MIN_TTL_MAX_S = 75
"""The minimum TTL of a member with the longest election timeout."""
_pack_lease = Struct(">qq").pack


def _checksum(lease_id: int, ttl: int) -> int:
    # Each member raises a TTL to its own minimum, so short ones may differ.
    return crc32(_pack_lease(lease_id, ttl if ttl > MIN_TTL_MAX_S else 0))


class Lease(msgspec.Struct, eq=False):
    """A lease's in-memory state.

    On the primary, a lease that is not ``revoking`` has a queue entry, which is due
    no later than its ``deadline``.
    """

    lease_id: int
    ttl: int
    remaining: int = 0
    """Seconds left at the last checkpoint, or 0 if the full TTL applies."""
    deadline: float = NEVER
    revoking: bool = False
    checkpointing: bool = False
    """True while a checkpoint has been proposed but not applied."""
    alive: bool = True

    def effective_ttl(self) -> int:
        """Return the lifetime that a new primary gives this lease."""
        return self.remaining or self.ttl


class LeaseCounts(msgspec.Struct):
    """Events since the member started. Only the primary sees renewals and expiry."""

    granted: int = 0
    renewed: int = 0
    revoked: int = 0
    expired: int = 0


class _Queue:
    """A priority queue of leases. Revoked leases are removed lazily."""

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Lease]] = []
        self._sequence = 0

    def push(self, time: float, lease: Lease) -> None:
        self._sequence += 1
        heapq.heappush(self._heap, (time, self._sequence, lease))

    def pop_due(self, now: float) -> Lease | None:
        """Remove and return the first lease if it is due; it may have been revoked."""
        if self._heap and self._heap[0][0] <= now:
            return heapq.heappop(self._heap)[2]
        return None

    def first(self) -> float:
        return self._heap[0][0] if self._heap else NEVER

    def shrink(self, alive: int) -> None:
        """Purge revoked leases once they make up most of the heap."""
        if len(self._heap) > 2 * alive + 64:
            self._heap = [entry for entry in self._heap if entry[2].alive]
            heapq.heapify(self._heap)

    def clear(self) -> None:
        self._heap.clear()


class Lessor:
    """All of a member's leases. Not thread-safe."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        *,
        min_ttl_s: int = 2,
        random: Random,
        checkpoints: bool = False,
        gap_max_s: float = inf,
    ) -> None:
        """Load the leases, starting out as a non-primary.

        ``min_ttl_s`` is 1.5 times the election timeout, rounded up. With
        ``checkpoints``, long leases keep their remaining time when the leader changes.
        See ``LeaseClock`` for ``gap_max_s``.
        """
        self._store = store
        self.clock = LeaseClock(clock, gap_max_s)
        """All deadlines are on this clock."""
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
        self.counts = LeaseCounts()
        self._reserved_ids = range(0)
        self._on_reserved: Callable[[int], None] = lambda _: None
        self.reload()

    def __len__(self) -> int:
        return len(self._leases)

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._leases

    def reload(self) -> None:
        """Step down and reload all leases, as needed after a snapshot install."""
        self.demote()
        self._leases = {}
        self.checksum = 0
        """Covers the IDs and TTLs, but not checkpoints, which etcd may not store."""
        for _, row in self._store.system.scan(LEASE):
            lease = LeaseRow.FromString(row)
            self._leases[lease.ID] = Lease(lease.ID, lease.TTL, lease.RemainingTTL)
            self.checksum += _checksum(lease.ID, lease.TTL)

    def promote(self, extend_s: float) -> None:
        """Become primary, and give every lease a deadline.

        Each lease gets its full or checkpointed TTL plus ``extend_s`` (an election
        timeout). Deadlines are staggered so that a mass expiry cannot swamp the member.
        """
        self.demote()
        self.is_primary = True
        self.clock.restart()
        now = self.clock.now()
        leases = sorted(self._leases.values(), key=Lease.effective_ttl)
        stagger = len(leases) >= STAGGER_THRESHOLD
        earliest = -NEVER
        for lease in leases:
            lease.deadline = now + extend_s + lease.effective_ttl()
            if stagger:
                lease.deadline = max(lease.deadline, earliest)
                earliest = lease.deadline + 1 / STAGGERED_PER_S
            self._arm(lease, now)

    def remaining_times(self) -> dict[int, float]:
        """Return the seconds until each lease expires, if this member is primary."""
        now = self.clock.now()
        leases = self._leases.values() if self.is_primary else ()
        return {lease.lease_id: lease.deadline - now for lease in leases}

    def shorten(self, remaining: Mapping[int, float]) -> None:
        """Let leases expire within these seconds, by ID. Only the primary may call it."""
        now = self.clock.now()
        self._queue.clear()
        for lease in self._leases.values():
            deadline = now + remaining.get(lease.lease_id, NEVER)
            lease.deadline = min(lease.deadline, deadline)
            if not lease.revoking:
                self._queue.push(lease.deadline, lease)

    def demote(self) -> None:
        """Step down as primary and stop expiring leases."""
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

    def reserve(self, ids: range, on_lease: Callable[[int], None]) -> None:
        """Never assign these IDs, and report each present or later lease with one."""
        self._reserved_ids = ids
        self._on_reserved = on_lease
        for lease_id in self._leases:
            if lease_id in ids:
                on_lease(lease_id)

    def make_id(self) -> int:
        """Return an unused positive ID."""
        while True:
            lease_id = self._random.getrandbits(63)
            is_taken = lease_id in self._leases or lease_id in self._reserved_ids
            if lease_id and not is_taken:
                return lease_id

    def renew(self, lease_id: int, now: float | None = None) -> int:
        """Renew a lease and return its TTL.

        The result is 0 if the lease is unknown, has expired or is being revoked, or if
        this member is not primary. Call ``must_checkpoint`` first. ``now`` is a reading
        of ``clock`` that was taken after the request arrived.
        """
        if ttl := self.extend(lease_id, now):
            self.counts.renewed += 1
        return ttl

    def renew_all(self, lease_ids: Sequence[int], now: float) -> list[int]:
        """Like ``renew``, up to the first lease that needs a checkpoint or has expired.

        Only the primary may call it. Returns the TTLs, with 0 for an unknown lease.
        """
        ttls = []
        for lease_id in lease_ids:
            if self.must_checkpoint(lease_id):
                break
            ttl = self.renew(lease_id, now)
            if not ttl and lease_id in self._leases:
                break
            ttls.append(ttl)
        return ttls

    def extend(self, lease_id: int, now: float | None = None) -> int:
        """Like ``renew``, without counting it as a client's renewal."""
        lease = self._leases.get(lease_id)
        if lease is None or not self.is_primary:
            return 0
        now = self.clock.now() if now is None else now
        if lease.deadline <= now or lease.revoking:
            return 0
        # After ``promote`` the deadline may be later than a full TTL from now.
        lease.deadline = max(lease.deadline, now + lease.ttl)
        return lease.ttl

    def must_checkpoint(self, lease_id: int) -> bool:
        """Return whether a renewal must first reset the lease's checkpoint to 0.

        Otherwise, the next primary would use the remaining TTL from an earlier
        checkpoint, which might even be applied after the renewal.
        """
        lease = self._leases.get(lease_id)
        return lease is not None and (lease.remaining > 0 or lease.checkpointing)

    def time_to_live(self, lease_id: int) -> tuple[int, int] | None:
        """Return the remaining and granted TTL, or None for an unknown lease.

        A non-primary has no deadlines, so it reports what a new primary would grant.
        """
        lease = self._leases.get(lease_id)
        if lease is None:
            return None
        if not self.is_primary:
            return lease.effective_ttl(), lease.ttl
        return max(0, math.floor(lease.deadline - self.clock.now())), lease.ttl

    def sort_leases(self) -> Steps[Iterator[int]]:
        """Return all lease IDs by deadline; sorted in steps, merged while consumed."""
        leases = list(self._leases.values())
        runs = []
        for first in range(0, len(leases), SORT_STEP_LEASES):
            if first:
                yield
            run = leases[first : first + SORT_STEP_LEASES]
            run.sort(key=attrgetter("deadline", "lease_id"))
            # Copy the deadlines, because renewals change them between steps.
            deadlines = [lease.deadline for lease in run]
            runs.append(zip(deadlines, [lease.lease_id for lease in run], strict=True))
        return (lease_id for _, lease_id in heapq.merge(*runs))

    def expired(self, limit: int = PENDING_MAX) -> list[int]:
        """Return up to ``limit`` newly expired leases, subject to the rate limits.

        The caller must first confirm that this member is still the leader, must never
        forward the revocations to a new leader, and must report any failures through
        ``revoke_failed``.
        """
        now = self.clock.now()
        if not self.is_primary:
            return []
        if now >= self._round_end:
            self._round_end = now + ROUND_S
            self._round_count = 0
        limit = min(limit, PENDING_MAX - self._revoking)
        limit = min(limit, ROUND_LEASES_MAX - self._round_count)
        expired_ids: list[int] = []
        for _ in range(EXAMINED_MAX):
            if len(expired_ids) >= limit or (lease := self._queue.pop_due(now)) is None:
                break
            if not lease.alive or lease.revoking:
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

    def maybe_begin_revoking(self, lease_id: int) -> bool:
        """Like ``expired``, for one expired lease and without the rate limits.

        Return False if its revocation is already in flight.
        """
        lease = self._leases[lease_id]
        if lease.revoking:
            return False
        lease.revoking = True
        self._revoking += 1
        return True

    def revoke_failed(self, lease_id: int) -> None:
        """Schedule a retry for a failed revocation."""
        lease = self._leases.get(lease_id)
        if lease is not None and lease.revoking:
            lease.revoking = False
            self._revoking -= 1
            self._queue.push(self.clock.now() + RETRY_S, lease)

    def checkpoints(self, limit: int = CHECKPOINTS_MAX) -> list[LeaseCheckpoint]:
        """Return the checkpoints that are due."""
        now = self.clock.now()
        due: list[LeaseCheckpoint] = []
        while len(due) < limit and (lease := self._checkpoint_queue.pop_due(now)):
            if not lease.alive or lease.deadline <= now:
                continue
            self._checkpoint_queue.push(now + CHECKPOINT_INTERVAL_S, lease)
            remaining = math.ceil(lease.deadline - now)
            if remaining < lease.ttl:
                lease.checkpointing = True
                due.append(LeaseCheckpoint(ID=lease.lease_id, remaining_TTL=remaining))
        return due

    def next_deadline(self) -> float | None:
        """Return when to call ``expired`` and ``checkpoints`` next, or None if idle."""
        if not self.is_primary:
            return None
        deadline = NEVER
        if self._revoking < PENDING_MAX:
            deadline = self._queue.first()
            if self._round_count >= ROUND_LEASES_MAX:
                deadline = max(deadline, self._round_end)
        deadline = min(deadline, self._checkpoint_queue.first())
        return None if deadline == NEVER else deadline

    def granted(self, lease_id: int, ttl: int) -> None:
        self.counts.granted += 1
        self.checksum += _checksum(lease_id, ttl)
        if not self._leases:
            self.clock.restart()
        lease = self._leases[lease_id] = Lease(lease_id, ttl)
        if self.is_primary:
            now = self.clock.now()
            lease.deadline = now + ttl
            self._arm(lease, now)
        if lease_id in self._reserved_ids:
            self._on_reserved(lease_id)

    def revoked(self, lease_id: int) -> None:
        lease = self._leases.pop(lease_id, None)
        if lease is None:
            return
        lease.alive = False
        self.counts.revoked += 1
        self.checksum -= _checksum(lease_id, lease.ttl)
        if lease.revoking:
            self.counts.expired += 1
            self._revoking -= 1
        self._queue.shrink(len(self._leases))
        self._checkpoint_queue.shrink(len(self._leases))

    def checkpointed(self, checkpoints: Iterable[tuple[int, int]]) -> None:
        """Record applied (ID, remaining TTL) checkpoints; 0 means the full TTL."""
        for lease_id, remaining in checkpoints:
            lease = self._leases.get(lease_id)
            if lease is not None:
                lease.remaining = remaining
                lease.checkpointing = False
