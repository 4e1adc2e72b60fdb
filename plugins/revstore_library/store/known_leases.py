"""A process's knowledge of its leases, from which their ``lost`` is derived."""

from __future__ import annotations

from typing import NamedTuple
from weakref import WeakValueDictionary

import msgspec

from revstore_library.store.values import KeyValue

ENDED = "it expired or was revoked"
KEY_DELETED = "its key was deleted"
NOT_RENEWED = "it was not renewed in time"


class Claim(NamedTuple):
    """The key of a lock's contender or of a running job."""

    key: bytes
    lease_id: int
    create_revision: int = 0
    """0 stands for any."""

    def matches(self, pair: KeyValue | None) -> bool:
        """Return whether the key's current pair still is this claim."""
        if pair is None or pair.lease != self.lease_id:
            return False
        return self.create_revision in (0, pair.create_revision)


class LeaseStatus(msgspec.Struct, weakref=True):
    """The result of the calls that this process has made for a lease."""

    alive_at: float
    """The time at which its grant or its last successful renewal was sent."""
    loss: str = ""


class KnownLeases:
    """Holds a status for as long as its lease object exists."""

    def __init__(self) -> None:
        self._statuses: WeakValueDictionary[int, LeaseStatus] = WeakValueDictionary()

    def __contains__(self, lease_id: int) -> bool:
        return lease_id in self._statuses

    def add(self, lease_id: int, alive_at: float) -> LeaseStatus:
        self.note_ended(lease_id)  # An ID can be granted again only after its end.
        status = self._statuses[lease_id] = LeaseStatus(alive_at)
        return status

    def note_renewal(self, lease_id: int, ttl_s: int, sent_at: float) -> None:
        if not ttl_s:
            self.note_ended(lease_id)
        elif (status := self._statuses.get(lease_id)) is not None:
            status.alive_at = max(status.alive_at, sent_at)

    def note_ended(self, lease_id: int) -> None:
        if (status := self._statuses.get(lease_id)) is not None:
            status.loss = status.loss or ENDED
