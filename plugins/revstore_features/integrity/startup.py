"""Sets up the integrity checks for a server, with its real files and peers.

``ForceCheck`` runs before the member opens its data directory, and ``make_checks``
returns the checks that run afterwards. The simulator sets up the same checks itself.
"""

from __future__ import annotations

from random import SystemRandom

from msgspec.structs import replace

from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.integrity.identity.monitor import IdentityMonitor
from revstore_member.replica.components import Component
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.force_record import ForceRecord
from revstore_member.server.hookspecs import Opening, Preparation, Setup
from revstore_member.server.messenger import PeerMessenger


class ForceCheck(Preparation):
    """Lets ``--force-new-cluster`` take effect only where it splits no cluster."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._record: ForceRecord | None = None

    async def prepare(self, opening: Opening) -> Opening:
        """Drop ``--force-new-cluster`` from the settings if it must not take effect.

        The flag is *new* if the last start did not have it, and otherwise a leftover.
        Raises: ConfigError if a new flag would split a working cluster.
        """
        self._record = None
        if opening.is_force_chosen:
            return opening  # --force-new-cluster-once has already asked the peers.
        settings = opening.settings
        record = self._record = ForceRecord.of(settings)
        if settings.force_new_cluster and not await self._may_force(settings, record):
            settings = replace(settings, force_new_cluster=False)
        # A member normally refuses to serve if its archive (the continuous backup) has
        # writes that the member lacks. A new flag shows that the operator gives up
        # those writes (``is_force_chosen``); a leftover flag does not.
        return replace(opening, settings=settings, is_force_chosen=record.is_new)

    def on_opened(self) -> None:
        """Remember whether this start had the flag, for the next one."""
        if self._record is not None:
            self._record.save()

    async def _may_force(self, settings: MemberSettings, record: ForceRecord) -> bool:
        peers = self._setup.peers
        # An external log, such as PostgreSQL, decides by itself whether the flag counts.
        if peers is None or self._setup.has_external_log:
            return True
        # Few starts have the flag, so the others do not load this module.
        from revstore_features.integrity.identity.force_flag import ForceFlag

        flag = ForceFlag(settings, RepairFiles.of(settings), record)
        messenger = PeerMessenger(peers, settings.election_timeout_s)
        return await flag.takes_effect(messenger)


def make_checks(
    replica: Replica, peers: PeerSettings | None, *, can_rejoin: bool
) -> list[Component]:
    """Return the checks that apply to a member.

    ``can_rejoin`` is True with ``--auto-membership``, where a member that has been
    removed joins again by itself.
    """
    files = RepairFiles.of(replica.settings)
    digest_check = DigestCheck(replica, files)
    checks: list[Component] = [digest_check]
    # With an external log, such as PostgreSQL, the log decides who is a member.
    if peers is not None and not replica.has_external_log:
        messenger = PeerMessenger(peers, replica.settings.election_timeout_s)
        process = SystemRandom().getrandbits(63)
        checks.append(
            IdentityMonitor(replica, files, messenger, process, can_rejoin=can_rejoin)
        )
    # This file marks data that comes from etcd, and has not been compared yet.
    if files.read_note(layout.MIGRATED) is not None:
        from revstore_features.integrity.agreement.migration_check import MigrationCheck

        checks.append(MigrationCheck(replica, files, digest_check))
    return checks
