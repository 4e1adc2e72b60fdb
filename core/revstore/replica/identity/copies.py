"""Keeps a member that runs on a copy of another's data from calling its peers.

A copy has the original's IDs, so its connections would displace the original's. A
starting member therefore first asks who responds at the URLs that its peers call it at.

1. If a peer calls it, it is the original, whatever else has changed.
2. If another process with its IDs responds, it is a copy.
3. If it responds itself, it is the original. But a cloned machine may resolve the
   original's name to itself, so with a new token, no peer may be linked to its ID.
4. If nobody responds, it is a copy only if both its token and its URLs have changed
   since it last ran as the original, or if it was a copy before.

A copy keeps asking, and waits. One that is the only member has nobody to disturb, and
takes its own URLs, so that the members that join it do not call the original. So does a
forced member, which need not be able to tell that it is a copy.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf
from typing import TYPE_CHECKING

import msgspec

from revstore.common import logs
from revstore.errors import ConfigError
from revstore.interfaces.listener import DEFAULT_PEER_URL
from revstore.replica.damage import repair
from revstore.replica.damage.peer_status import PeerStatus, ask_for_status, peer_urls
from revstore.replica.replica import Replica
from revstore.requests import MemberChange, MemberChangeKind

if TYPE_CHECKING:
    from revstore.replica.peers.messenger import Messenger

LOG = logs.get(__name__)

ASK_TIMEOUTS = 2
"""Election timeouts between the questions of a member that has no proof yet."""
REMINDER_S = 60.0
ADVICE = (
    "To serve the copy as a new cluster, start one member with --force-new-cluster (or "
    "--force-new-cluster-once), and the others with empty data directories. To move the "
    "member here instead, stop the original and give its peers this member's URLs with "
    "'member update'. If the original cluster is gone, delete deployment.json from each "
    "data directory"
)


class RecordedFlags(msgspec.Struct, frozen=True):
    """The flags that a directory's member last had as the original."""

    token: str
    peer_urls: frozenset[str]
    is_copy: bool = False
    """The original has responded since then."""


class CopyCheck:
    """Sets ``may_be_copy``, so create it before the replica has links."""

    def __init__(
        self, replica: Replica, files: repair.Files, messenger: Messenger, process: int
    ) -> None:
        self._replica = replica
        self._files = files
        self._messenger = messenger
        self._process = process
        settings = replica.settings
        token = settings.own_deployment().token
        self._flags = RecordedFlags(token, frozenset(settings.peer_urls))
        recorded = repair.read_note(files, repair.DEPLOYMENT, RecordedFlags)
        self._recorded = recorded or self._flags
        self._is_settled = False
        self._ask_at = self._remind_at = -inf
        replica.may_be_copy = True

    async def run_once(self, is_called: Callable[[], bool]) -> None:
        """Take the next step. Raises: StorageError."""
        replica = self._replica
        if self._is_settled or replica.forks.is_forcing:
            return
        urls = self._listed_urls()
        if is_called() or (self._is_alone() and urls == self._flags.peer_urls):
            self._settle()
            return
        if replica.clock.now() >= self._ask_at:
            is_own = await self._ask(urls)
            if is_own or is_called():
                self._settle()
        if self._is_settled or replica.stopped or replica.installing:
            return
        evidence = self._find_evidence(urls)
        if not evidence:
            self._adopt()
            self._is_settled = self._is_alone()
        elif not replica.may_be_copy:
            # Its links are open, and only a new start can close them without a trace.
            text = f"this member runs on a copy, because {evidence}. {ADVICE}"
            replica.fail(ConfigError(text))
        elif self._is_alone():
            self._take_own_urls()
        else:
            self._report(evidence)

    def _is_alone(self) -> bool:
        replica = self._replica
        return replica.member_ids == [replica.member_id] or replica.is_standalone()

    def _listed_urls(self) -> frozenset[str]:
        replica = self._replica
        member = replica.cluster.member(replica.member_id)
        if member is None:
            return self._recorded.peer_urls
        return frozenset(member.raft_attributes.peer_urls)

    async def _ask(self, urls: Collection[str]) -> bool:
        """Look for the original; return True if it is this process (rules 2 and 3)."""
        replica = self._replica
        statuses = await ask_for_status(self._messenger, replica, urls)
        is_own = any(map(self._is_own, statuses))
        is_copy = not is_own and any(map(self._is_original, statuses))
        if is_own and self._flags.token != self._recorded.token:
            is_copy = not self._is_alone() and (
                self._recorded.is_copy or await self._is_linked_elsewhere()
            )
        pause_s = ASK_TIMEOUTS * replica.settings.election_timeout_s
        self._ask_at = replica.clock.now() + pause_s
        if is_copy:
            self._record(msgspec.structs.replace(self._recorded, is_copy=True))
        return is_own and not is_copy

    async def _is_linked_elsewhere(self) -> bool:
        replica = self._replica
        statuses = await ask_for_status(self._messenger, replica, peer_urls(replica))
        standings = filter(None, (status.standing for status in statuses))
        return any(replica.member_id in standing.linked for standing in standings)

    def _is_own(self, status: PeerStatus) -> bool:
        return status.standing is not None and status.standing.process == self._process

    def _is_original(self, status: PeerStatus) -> bool:
        # A stale DNS record can lead the original to a waiting copy.
        is_waiting = status.standing is not None and status.standing.may_be_copy
        return status.member_id == self._replica.member_id and not is_waiting

    def _find_evidence(self, listed_urls: frozenset[str]) -> str:
        """Return the reason to take this member for a copy, or ""."""
        recorded, flags = self._recorded, self._flags
        place = ", ".join(sorted(listed_urls))
        if recorded.is_copy:
            return f"another process with its ID has been found at {place}"
        # A member that has data is often started without this flag.
        has_own_urls = flags.peer_urls.isdisjoint({*listed_urls, DEFAULT_PEER_URL})
        if has_own_urls and self._replica.settings.force_new_cluster:
            return f"it was forced at other URLs than {place}"
        has_moved = flags.peer_urls.isdisjoint(recorded.peer_urls | listed_urls)
        if has_moved and flags.token != recorded.token:
            return (
                f"its data was written with the token {recorded.token!r}, by the member "
                f"at {place}"
            )
        return ""

    def _settle(self) -> None:
        self._is_settled = True
        self._adopt()

    def _adopt(self) -> None:
        replica = self._replica
        self._record(self._flags)
        if replica.may_be_copy:
            replica.may_be_copy = False
            replica.update_membership()

    def _record(self, record: RecordedFlags) -> None:
        self._recorded = record
        note = msgspec.json.encode(record, order="deterministic")
        repair.try_note(self._files, repair.DEPLOYMENT, note)

    def _take_own_urls(self) -> None:
        """Propose the change; the next step sees its result."""
        replica = self._replica
        if replica.is_leader:
            urls = tuple(replica.settings.peer_urls)
            LOG.warn(
                "this member is a cluster of its own; updating its URLs", urls=urls
            )
            change = MemberChange(MemberChangeKind.UPDATE, replica.member_id, urls)
            replica.change_members(change, lambda error: None)

    def _report(self, evidence: str) -> None:
        now = self._replica.clock.now()
        if now >= self._remind_at:
            self._remind_at = now + REMINDER_S
            LOG.error(
                f"this member runs on a copy, and leaves its peers alone. {ADVICE}",
                reason=evidence,
            )
