"""Runs a member's checks of its identity, for the server and the simulator alike."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from revstore.errors import StorageError
from revstore_features.integrity.identity.copies import CopyCheck
from revstore_features.integrity.identity.forced_recovery import RecoveryCheck
from revstore_member.replica.components import Component
from revstore_member.replica.damage import repair
from revstore_member.replica.peers.standing import Standing
from revstore_member.replica.replica import Replica

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

PAUSE_TIMEOUTS = 0.5
"""Election timeouts between the checks."""


class IdentityMonitor(Component):
    """Create it before the links."""

    def __init__(
        self,
        replica: Replica,
        files: repair.Files,
        messenger: Messenger,
        process: int,
        *,
        can_rejoin: bool,
    ) -> None:
        """``process`` is a random number. See ``RecoveryCheck`` for ``can_rejoin``."""
        self._replica = replica
        self._messenger = messenger
        self._process = process
        self._copies = CopyCheck(replica, files, messenger, process)
        self._recovery = RecoveryCheck(replica, messenger, can_rejoin=can_rejoin)

    def may_serve(self) -> bool:
        """Return whether a member that has caught up may accept clients."""
        replica = self._replica
        is_in_doubt = replica.may_be_copy or replica.membership.removal.hearsay
        return self._recovery.has_asked and not is_in_doubt

    async def run(self) -> None:
        """Run until the replica stops."""
        replica = self._replica
        pause_s = PAUSE_TIMEOUTS * replica.settings.election_timeout_s
        try:
            while not replica.stopped:
                if not replica.installing:
                    await self._copies.run_once()
                if not (replica.may_be_copy or replica.installing or replica.stopped):
                    await self._recovery.run_once(self.standing())
                await self._messenger.sleep(pause_s)
        except StorageError as exc:
            replica.fail(exc)

    def standing(self) -> Standing:
        replica = self._replica
        record = replica.store.recoveries
        return Standing(
            process=self._process,
            may_be_copy=replica.may_be_copy,
            linked=frozenset(filter(replica.is_reachable, replica.member_ids)),
            unix_time=replica.wall_now(),
            # A peer takes their age from this member's clock, which is the survivor's.
            forcings=tuple(
                f for f in record.forcings if f.survivor == replica.member_id
            ),
            majority_s=replica.leadership.majority_s(),
            outlived=record.outlived,
            recoveries=replace(record, restores=()),
        )
