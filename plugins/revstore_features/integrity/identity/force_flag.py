"""Asks the peers before ``--force-new-cluster`` takes effect.

Obeying the flag while the other members still have a quorum would split the cluster, and
the flag is easily left in a configuration after a recovery. So before the member opens
its data, it requests the status of the peers that it had at its last run.
``force_decision`` has the rules; this module does the I/O.

The rules depend on the flag's *age*. It is *new* if the last start did not have it, and
otherwise *left over*. A flag that is left over from before the machine's last reboot is
ignored even if the peers are down: after a power failure, they may take any time to
return. A process that runs on a *copy* of a member's data directory obeys the flag at
any age, to separate from the original.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from revstore.common import logs
from revstore.errors import ConfigError
from revstore_features.integrity.identity.copy_decision import (
    DEFAULT_FLAGS,
    GivenFlags,
    RecordedFlags,
)
from revstore_features.integrity.identity.force_decision import (
    ForceAction,
    ForceFindings,
    PeerState,
    decide_force,
    find_peer_state,
    runs_on_copy,
)
from revstore_member.replica.damage import repair
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import Contacts, read_note
from revstore_member.replica.peers.peer_status import (
    STATUS_REQUEST,
    PeerStatus,
    decode_peer_status,
    status_from_member_list,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.force_record import ForceRecord

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

LOG = logs.get(__name__)

REFUSAL = (
    "--force-new-cluster would split the cluster, because its other members are running "
    "and have a quorum; nothing was changed. Start this member without the flag. To "
    "keep only this member's data, stop the others first. To serve a copy, give it its "
    "own --initial-advertise-peer-urls"
)


class ForceFlag:
    """The check for a start that has the flag."""

    def __init__(
        self, settings: MemberSettings, files: Files, force_record: ForceRecord
    ) -> None:
        """``force_record`` says whether the last start had the flag too."""
        self._settings = settings
        self._files = files
        self._force_record = force_record

    async def takes_effect(self, messenger: Messenger) -> bool:
        """Return whether the member removes its peers at this start.

        Raises: ConfigError if a new flag would split a working cluster.
        """
        files = self._files
        # This file has the member's IDs and its peers' URLs from its last run.
        contacts = read_note(files, layout.CONTACTS, Contacts)
        if files.lacks_member() or contacts is None or not contacts.peer_urls:
            return True  # There is no cluster to split.
        found = await self._wait_for_peers(messenger, contacts)
        action = decide_force(found)
        if action is ForceAction.REFUSE:
            raise ConfigError(REFUSAL)
        if action is ForceAction.IGNORE:
            self._report_ignored(found.peers)
            # The record has the boot ID at which the flag last took effect. With the
            # current ID instead, the next start would miss a reboot, and might obey.
            self._force_record.keep_previous()
        return action is ForceAction.FORCE

    async def _wait_for_peers(
        self, messenger: Messenger, contacts: Contacts
    ) -> ForceFindings:
        """Ask the peers until the findings allow a decision."""
        wait_s = repair.peer_wait_s(self._settings)
        deadline = messenger.clock.now() + wait_s
        found = await self._ask(messenger, contacts)
        if decide_force(found) is ForceAction.WAIT:
            LOG.warn(
                "--force-new-cluster may be left over from an earlier start, so it takes "
                "effect only if the other members stay down",
                wait_s=wait_s,
            )
        while decide_force(found) is ForceAction.WAIT:
            await messenger.sleep(self._settings.election_timeout_s / 2)
            found = await self._ask(messenger, contacts)
            found = found._replace(has_waited=messenger.clock.now() >= deadline)
        return found

    async def _ask(self, messenger: Messenger, contacts: Contacts) -> ForceFindings:
        # The cluster token and the peer URLs, at this start and at the last run.
        given = GivenFlags.of(self._settings)
        recorded = read_note(self._files, layout.DEPLOYMENT, RecordedFlags)
        recorded = recorded or given.applied_to(DEFAULT_FLAGS)
        # If this is a copy, the original may respond at the recorded URLs.
        urls = {*contacts.peer_urls, *recorded.peer_urls}
        statuses = await _ask_cluster(messenger, urls, contacts.cluster_id)
        member_id = contacts.member_id
        age = self._force_record.find_age()
        peers = [status for status in statuses if status.member_id != member_id]
        return ForceFindings(
            age,
            find_peer_state(peers, member_id),
            is_copy=runs_on_copy(given, recorded, age, statuses, member_id),
        )

    def _report_ignored(self, peers: PeerState) -> None:
        if peers is PeerState.LOST:
            # The peers have no quorum, so the flag was ignored because this machine has
            # rebooted since the flag took effect. ``note`` has the old boot ID, so
            # deleting it makes the next start forget the reboot.
            note = self._settings.data_dir / layout.FORCE_FLAG
            LOG.error(
                "ignoring --force-new-cluster, which is left over from before this "
                "machine restarted; remove the flag. If the other members are lost for "
                f"good, delete {note} and start this member again with the flag"
            )
        else:
            LOG.warn(
                "ignoring --force-new-cluster, because the cluster has a quorum; remove "
                "the flag. To force this member, stop the others first"
            )


async def _ask_cluster(
    messenger: Messenger, urls: Collection[str], cluster_id: int
) -> list[PeerStatus]:
    """Return the responses of the cluster's members.

    A process that has yet to rule out that it is a copy (``may_be_copy``) is left out.
    """
    responses = await messenger.ask(sorted(urls), STATUS_REQUEST)
    # A member on etcd's peer protocol responds with its member list instead.
    statuses = (
        decode_peer_status(response) or status_from_member_list(response, url)
        for url, response in responses.items()
    )
    return [
        status
        for status in filter(None, statuses)
        if status.cluster_id == cluster_id and not status.may_be_copy
    ]
