"""Ends the leases of ``put(..., ttl_s=)`` by the wall clock, and abandoned claims.

The lessor counts only the time in which the store works, and starts over at each open.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable

from revstore.library import ttl_leases
from revstore.proto import rpc_pb2
from revstore.replica.replica import Replica
from revstore.requests import Tag

BATCH_LEASES_MAX = 1_000


class Deadlines:
    """Revokes each lease at the time that its ID encodes; runs on the store's thread."""

    def __init__(self, replica: Replica, was_closed: bool) -> None:
        """``was_closed`` says that no earlier user of the store still has it open."""
        self._was_closed = was_closed
        self._abandoned: list[int] = []
        self._replica = replica
        self._lease_ids: list[int] = []
        """A heap. The IDs sort by their deadlines."""
        self._in_flight = 0
        self._is_started = False
        self._on_caught_up: Callable[[], None] | None = None
        replica.lessor.reserve(ttl_leases.RESERVED_IDS, self._add)

    def start(self, on_caught_up: Callable[[], None]) -> None:
        """Call back once no expired key is left. The log must have been replayed."""
        self._is_started = True
        self._on_caught_up = on_caught_up
        lessor = self._replica.lessor
        if self._lease_ids and lessor.is_primary:
            # The lessor answers ``time_to_live``, and has restarted every TTL.
            now = ttl_leases.unix_time()
            left = {lease: _deadline(lease) - now for lease in self._lease_ids}
            lessor.shorten({lease: s for lease, s in left.items() if s > 0})
        self.tick()

    def tick(self) -> None:
        """Revoke the next batch of leases that are due."""
        if not self._is_started or self._in_flight or self._replica.stopped:
            return
        due = self._pop_due()
        self._in_flight = len(due)
        propose = self._replica.proposer.propose_as_leader
        for lease_id in due:
            request = rpc_pb2.LeaseRevokeRequest(ID=lease_id)
            propose(Tag.LEASE_REVOKE, request, self._on_revoked)
        if not due and self._on_caught_up is not None:
            on_caught_up, self._on_caught_up = self._on_caught_up, None
            on_caught_up()

    def _add(self, lease_id: int) -> None:
        if lease_id in ttl_leases.DEADLINE_IDS:
            heapq.heappush(self._lease_ids, lease_id)
        elif self._was_closed and not self._is_started:
            self._abandoned.append(lease_id)

    def _pop_due(self) -> list[int]:
        now = ttl_leases.unix_time()
        heap = self._lease_ids
        due: list[int] = []
        while len(due) < BATCH_LEASES_MAX:
            if self._abandoned:
                lease_id = self._abandoned.pop()
            elif heap and _deadline(heap[0]) <= now:
                lease_id = heapq.heappop(heap)
            else:
                break
            if lease_id in self._replica.lessor:
                due.append(lease_id)
        return due

    def _on_revoked(self, _: object) -> None:
        # After a failure, the lessor ends the lease by its TTL, with retries.
        self._in_flight -= 1
        if not self._in_flight:
            self._replica.shell.schedule(self.tick)


def _deadline(lease_id: int) -> float:
    return ttl_leases.DEADLINE_IDS.index(lease_id) / ttl_leases.TICKS_PER_S
