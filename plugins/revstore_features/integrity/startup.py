"""Gives the checks a server's files and peers. The simulator gives them its own."""

from __future__ import annotations

from random import SystemRandom

from msgspec.structs import replace

from revstore.common.platform import boot_id
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.integrity.identity.force_flag import ForceFlag
from revstore_features.integrity.identity.monitor import IdentityMonitor
from revstore_member.replica.components import Component
from revstore_member.replica.damage.repair_files import RepairFiles
from revstore_member.replica.peers.peering import PeerSettings
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup import layout
from revstore_member.server.hookspecs import Opening, Preparation, Setup
from revstore_member.server.messenger import PeerMessenger


class ForceCheck(Preparation):
    """Lets ``--force-new-cluster`` take effect only where it splits no cluster."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._flag: ForceFlag | None = None

    async def prepare(self, opening: Opening) -> Opening:
        """Raises: ConfigError if a new flag would split a working cluster."""
        self._flag = None
        if opening.is_force_chosen:  # An earlier step has found the quorum lost.
            return opening
        settings, peers = opening.settings, self._setup.peers
        flag = self._flag = ForceFlag(settings, RepairFiles.of(settings), boot_id())
        # An external log decides by itself whether the flag counts.
        if peers is not None and not self._setup.has_external_log:
            messenger = PeerMessenger(peers, settings.election_timeout_s)
            is_forced = await flag.takes_effect(messenger)
            settings = replace(settings, force_new_cluster=is_forced)
        return replace(opening, settings=settings, is_force_chosen=flag.record.is_new)

    def on_opened(self) -> None:
        if self._flag is not None:
            self._flag.record.save()


def make_checks(
    replica: Replica, peers: PeerSettings | None, *, can_rejoin: bool
) -> list[Component]:
    """Return the checks that apply to a member."""
    files = RepairFiles.of(replica.settings)
    digest_check = DigestCheck(replica, files)
    checks: list[Component] = [digest_check]
    # With an external log, the log decides who is a member.
    if peers is not None and not replica.has_external_log:
        messenger = PeerMessenger(peers, replica.settings.election_timeout_s)
        process = SystemRandom().getrandbits(63)
        checks.append(
            IdentityMonitor(replica, files, messenger, process, can_rejoin=can_rejoin)
        )
    if files.read_note(layout.MIGRATED) is not None:
        from revstore_features.integrity.agreement.migration_check import MigrationCheck

        checks.append(MigrationCheck(replica, files, digest_check))
    return checks
