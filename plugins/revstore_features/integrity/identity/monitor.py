"""The background task that checks whether a running member may act as that member.

A copy of a member, or a member that a peer has removed by force, could accept writes
that the real cluster never sees. So clients have to wait until two checks have passed:

1. ``CopyCheck``: does this process run on a copy of another member's data directory?
2. ``RecoveryCheck``: has a peer removed this member with ``--force-new-cluster``?

It also reports the facts that the peers need for their own checks. All network access
goes through a ``Messenger``, so the simulator runs this code too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from revstore.errors import StorageError
from revstore_features.integrity.identity.copies import CopyCheck
from revstore_features.integrity.identity.forced_recovery import RecoveryCheck
from revstore_member.replica.components import Component
from revstore_member.replica.damage.files import Files
from revstore_member.replica.peers.identity_status import IdentityStatus
from revstore_member.replica.replica import Replica

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

PAUSE_TIMEOUTS = 0.5
"""Election timeouts between the checks."""


class IdentityMonitor(Component):
    """Runs the checks. Create it before the member connects to its peers."""

    def __init__(
        self,
        replica: Replica,
        files: Files,
        messenger: Messenger,
        process: int,
        *,
        can_rejoin: bool,
    ) -> None:
        """``process`` is a random number that identifies this process.

        A member that ``can_rejoin`` joins again by itself after a removal.
        """
        self._replica = replica
        self._messenger = messenger
        self._process = process
        self._copies = CopyCheck(replica, files, messenger, process)
        self._recovery = RecoveryCheck(replica, messenger, can_rejoin=can_rejoin)

    def may_serve(self) -> bool:
        """Return whether a member that has caught up may accept clients."""
        replica = self._replica
        # ``hearsay`` has the peers that say that this member has been removed, although
        # its own log does not. Clients wait until the member has either stopped, or
        # found that it may ignore those peers (``rejections``).
        is_rejected = bool(replica.membership.removal.hearsay)
        return self._recovery.has_asked and not replica.may_be_copy and not is_rejected

    async def run(self) -> None:
        """Run until the replica stops."""
        replica = self._replica
        pause_s = PAUSE_TIMEOUTS * replica.settings.election_timeout_s
        try:
            while not replica.stopped:
                # The store cannot be read while a snapshot is being installed.
                if not replica.installing:
                    await self._copies.run_once()
                # A copy must not act as the member, so rule that out first.
                if not (replica.may_be_copy or replica.installing or replica.stopped):
                    await self._recovery.run_once(self.identity_status())
                await self._messenger.sleep(pause_s)
        except StorageError as exc:
            replica.fail(exc)

    def identity_status(self) -> IdentityStatus:
        """Return the facts that this member reports for its peers' checks."""
        replica = self._replica
        record = replica.store.recoveries
        # A peer computes a forced recovery's age by subtracting its time from the
        # ``unix_time`` below. Both must come from the same clock, so this lists only
        # the recoveries in which this member was the one that was forced.
        own = tuple(
            each for each in record.forced if each.survivor == replica.member_id
        )
        return IdentityStatus(
            process=self._process,
            may_be_copy=replica.may_be_copy,
            connected=frozenset(filter(replica.is_reachable, replica.member_ids)),
            unix_time=replica.wall_now(),
            own_recoveries=own,
            majority_s=replica.leadership.majority_s(),
            splits=record.splits,
            # For ``record_sync``. The record also lists the store's restores from
            # backups. Those are the same on all members, so they are left out.
            recoveries=replace(record, restores=()),
        )
