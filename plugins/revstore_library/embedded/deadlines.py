"""Ends the leases of ``put(..., ttl_s=)`` by the wall clock, and abandoned claims.

The lessor counts only the time in which the store works, and starts over at each open.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from functools import partial

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.types import ApplyResult
from revstore_library.embedded.mass_expiry import TIMEOUTS, MassExpiry
from revstore_library.store import ttl_leases
from revstore_member.replica.replica import Replica
from revstore_member.state.requests import Tag

BATCH_LEASES_MAX = 1_000


class Deadlines:
    """Revokes each lease at the time that its ID encodes; runs on the store's thread."""

    def __init__(self, replica: Replica, was_closed: bool) -> None:
        """``was_closed`` says that no earlier user of the store still has it open."""
        self._was_closed = was_closed
        self._overdue: list[int] = []
        """Abandoned claims, and leases whose revocation has timed out."""
        self._replica = replica
        self._lease_ids: list[int] = []
        """A heap. The IDs sort by their deadlines."""
        self._in_flight = 0
        self._is_started = False
        self._is_mass_expiry = False
        self._on_caught_up: Callable[[], None] | None = None
        replica.lessor.reserve(ttl_leases.RESERVED_IDS, self._add)

    def start(self, on_caught_up: Callable[[], None]) -> None:
        """Call back once no expired key is left.

        The log must have been replayed, and no caller may write until then.
        """
        self._is_started = True
        self._on_caught_up = on_caught_up
        replica = self._replica
        now = ttl_leases.unix_time()
        expired = [lease for lease in self._lease_ids if _deadline(lease) <= now]
        # Another member could write one of the keys just before we delete it.
        if expired and replica.is_only_member and not replica.has_external_log:
            self._is_mass_expiry = True
            MassExpiry(replica, expired, self._after_mass_expiry).step()
        else:
            self._after_mass_expiry()

    def _after_mass_expiry(self) -> None:
        self._is_mass_expiry = False
        lessor = self._replica.lessor
        if self._lease_ids and lessor.is_primary:
            # The lessor answers ``time_to_live``, and has restarted every TTL.
            now = ttl_leases.unix_time()
            left = {lease: _deadline(lease) - now for lease in self._lease_ids}
            lessor.shorten({lease: s for lease, s in left.items() if s > 0})
        self.tick()

    def tick(self) -> None:
        """Revoke the next batch of leases that are due."""
        if self._is_mass_expiry:
            self._replica.lessor.clock.hold()  # No lease can be renewed yet.
            return
        if not self._is_started or self._in_flight or self._replica.stopped:
            return
        # Revocations that have timed out may still wait for room in memory.
        if self._on_caught_up is not None and self._replica.applier:
            return
        due = self._pop_due()
        self._in_flight = len(due)
        propose = self._replica.proposer.propose_as_leader
        for lease_id in due:
            request = rpc_pb2.LeaseRevokeRequest(ID=lease_id)
            propose(Tag.LEASE_REVOKE, request, partial(self._on_revoked, lease_id))
        if not due and self._on_caught_up is not None:
            on_caught_up, self._on_caught_up = self._on_caught_up, None
            on_caught_up()

    def _add(self, lease_id: int) -> None:
        if lease_id in ttl_leases.DEADLINE_IDS:
            heapq.heappush(self._lease_ids, lease_id)
        elif self._was_closed and not self._is_started:
            self._overdue.append(lease_id)

    def _pop_due(self) -> list[int]:
        now = ttl_leases.unix_time()
        heap = self._lease_ids
        due: list[int] = []
        while len(due) < BATCH_LEASES_MAX:
            if self._overdue:
                lease_id = self._overdue.pop()
            elif heap and _deadline(heap[0]) <= now:
                lease_id = heapq.heappop(heap)
            else:
                break
            if lease_id in self._replica.lessor:
                due.append(lease_id)
        return due

    def _on_revoked(self, lease_id: int, result: ApplyResult | ApiError) -> None:
        # After a refusal, the lessor ends the lease by its TTL, with retries.
        if isinstance(result, ApiError) and result in TIMEOUTS:
            self._overdue.append(lease_id)
        self._in_flight -= 1
        if not self._in_flight:
            self._replica.shell.schedule(self.tick)


def _deadline(lease_id: int) -> float:
    return ttl_leases.DEADLINE_IDS.index(lease_id) / ttl_leases.TICKS_PER_S
