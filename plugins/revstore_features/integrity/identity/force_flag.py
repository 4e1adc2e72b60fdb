"""Decides whether ``--force-new-cluster`` takes effect, before the member opens.

The flag often stays in a configuration after a recovery. Forcing the member again would
then split the rebuilt cluster, so the member first asks its peers. ``decide_force`` has
the rules, and docs/design/identity.md their reasons.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from revstore.common import logs
from revstore.errors import ConfigError
from revstore_features.integrity.identity.copy_decision import (
    DEFAULT_FLAGS,
    CopyFindings,
    GivenFlags,
    RecordedFlags,
    Responder,
    decide_copy,
)
from revstore_member.replica.damage import repair
from revstore_member.replica.peers.peer_status import (
    STATUS_REQUEST,
    PeerStatus,
    decode_peer_status,
    status_from_member_list,
)
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.force_record import FlagAge, ForceRecord

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

LOG = logs.get(__name__)

REFUSAL = (
    "--force-new-cluster would split the cluster, because its other members are running "
    "and have a quorum; nothing was changed. Start this member without the flag. To "
    "keep only this member's data, stop the others first. To serve a copy, give it its "
    "own --initial-advertise-peer-urls"
)


class PeerState(StrEnum):
    """The state of the other members, as far as they respond."""

    LOST = "no quorum, even with this member"
    WAITING = "a quorum only with this member"
    WORKING = "a leader, or a quorum without this member"


class ForceAction(StrEnum):
    FORCE = "force"
    WAIT = "ask the peers again"
    IGNORE = "start as without the flag"
    REFUSE = "do not start"


class ForceFindings(NamedTuple):
    """Everything that the decision depends on."""

    age: FlagAge
    peers: PeerState
    is_copy: bool = False
    has_waited: bool = False


def decide_force(found: ForceFindings) -> ForceAction:
    """Return what a member with the flag, and with peers, does next."""
    if found.is_copy:
        return ForceAction.FORCE  # The peers are the original's, and are left alone.
    if found.age is FlagAge.NEW:
        is_working = found.peers is PeerState.WORKING
        return ForceAction.REFUSE if is_working else ForceAction.FORCE
    if found.peers is not PeerState.LOST:
        return ForceAction.IGNORE
    if found.age is FlagAge.REBOOTED:
        # After a power failure, the other machines may take any time to return.
        return ForceAction.IGNORE
    # This is a second recovery, unless the peers are only restarting too.
    return ForceAction.FORCE if found.has_waited else ForceAction.WAIT


def find_peer_state(statuses: Sequence[PeerStatus], member_id: int) -> PeerState:
    """Summarize the responses of the other members."""
    # A member that has lost its log knows no voters, and cannot vote.
    informed = [status for status in statuses if status.voter_sets]
    running = {status.member_id for status in informed}
    if any(status.active or status.is_quorum(running) for status in informed):
        return PeerState.WORKING
    if any(status.is_quorum({*running, member_id}) for status in informed):
        return PeerState.WAITING
    return PeerState.LOST


class ForceFlag:
    """The flag's state in a data directory."""

    def __init__(
        self, settings: MemberSettings, files: repair.Files, boot_id: str
    ) -> None:
        self._settings = settings
        self._files = files
        self.record = ForceRecord(files, settings.force_new_cluster, boot_id)

    async def takes_effect(self, messenger: Messenger) -> bool:
        """Return whether to force the member.

        Raises: ConfigError if a new flag would split a working cluster.
        """
        settings, files = self._settings, self._files
        if not settings.force_new_cluster:
            return False
        contacts = repair.read_note(files, layout.CONTACTS, repair.Contacts)
        if files.is_empty() or contacts is None or not contacts.peer_urls:
            return True
        found = await self._wait_for_peers(messenger, contacts)
        action = decide_force(found)
        if action is ForceAction.REFUSE:
            raise ConfigError(REFUSAL)
        if action is ForceAction.IGNORE:
            self._report_ignored(found.peers)
            self.record.keep_previous()
        return action is ForceAction.FORCE

    async def _wait_for_peers(
        self, messenger: Messenger, contacts: repair.Contacts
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

    async def _ask(
        self, messenger: Messenger, contacts: repair.Contacts
    ) -> ForceFindings:
        flags = GivenFlags.of(self._settings)
        recorded = repair.read_note(self._files, layout.DEPLOYMENT, RecordedFlags)
        recorded = recorded or flags.update(DEFAULT_FLAGS)
        urls = {*contacts.peer_urls, *recorded.peer_urls}
        statuses = await _ask_cluster(messenger, urls, contacts.cluster_id)
        member_id, age = contacts.member_id, self.record.find_age()
        peers = [status for status in statuses if status.member_id != member_id]
        return ForceFindings(
            age,
            find_peer_state(peers, member_id),
            is_copy=_is_copy(flags, recorded, age, statuses, member_id),
        )

    def _report_ignored(self, peers: PeerState) -> None:
        if peers is PeerState.LOST:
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
    """Return the responses of the cluster's members, apart from waiting copies."""
    responses = await messenger.ask(sorted(urls), STATUS_REQUEST)
    statuses = (
        decode_peer_status(response) or status_from_member_list(response, url)
        for url, response in responses.items()
    )
    return [
        status
        for status in filter(None, statuses)
        if status.cluster_id == cluster_id
        and not (status.standing and status.standing.may_be_copy)
    ]


def _is_copy(
    flags: GivenFlags,
    recorded: RecordedFlags,
    age: FlagAge,
    statuses: Sequence[PeerStatus],
    member_id: int,
) -> bool:
    """Apply the rules for copies to a member that does not listen yet."""
    standings = filter(None, (status.standing for status in statuses))
    is_linked = any(member_id in standing.linked for standing in standings)
    # After a crash, a peer may still have its connection to the previous process. That
    # must not turn a leftover flag into a split.
    if is_linked and age is FlagAge.NEW:
        return True
    listed_urls = frozenset(
        url
        for status in statuses
        for member in status.members
        if member.id == member_id
        for url in member.peer_urls
    )
    # The flags of an original can differ from the list for good, after 'member update'.
    is_deliberate = age is FlagAge.NEW or flags.is_away_from(recorded.peer_urls)
    has_original = any(status.member_id == member_id for status in statuses)
    found = CopyFindings(
        flags,
        recorded,
        listed_urls,
        Responder.ORIGINAL if has_original else Responder.NONE,
        is_forced=bool(listed_urls) and is_deliberate,
    )
    return bool(decide_copy(found).reason)
