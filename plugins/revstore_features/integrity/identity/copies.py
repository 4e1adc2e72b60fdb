"""Keeps a process on a copy of a member's data directory away from that member's peers.

A server that starts on a clone of member B's volume (a *copy*) has B's IDs. The peers
would accept its connections in place of those of the real B (the *original*). A starting
member therefore listens on its peer port, but connects to no peer yet. It first requests
the status at its own URLs in the member list, to see which process responds there.

``copy_decision`` has the rules; this module gathers the findings and acts.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING

import msgspec

from revstore.common import logs
from revstore.errors import ConfigError
from revstore_features.integrity.identity.copy_decision import (
    DEFAULT_FLAGS,
    CopyAction,
    CopyFindings,
    CopyVerdict,
    GivenFlags,
    RecordedFlags,
    Responder,
    decide_copy,
)
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import read_note, try_note
from revstore_member.replica.peers.peer_status import (
    PeerStatus,
    ask_for_status,
    peer_urls,
)
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup import layout
from revstore_member.state.requests import MemberChange, MemberChangeKind

if TYPE_CHECKING:
    from revstore_member.replica.peers.messenger import Messenger

LOG = logs.get(__name__)

ASK_TIMEOUTS = 2
"""Election timeouts between status requests, until the member is known to be the
original."""
REMINDER_S = 60.0
"""Interval at which a waiting copy logs its error again."""
ADVICE = (
    "To serve the copy as a new cluster, start one member with --force-new-cluster (or "
    "--force-new-cluster-once), and the others with empty data directories. To move the "
    "member here instead, stop the original and give its peers this member's URLs with "
    "'member update'. If the original cluster is gone, delete deployment.json from each "
    "data directory"
)


class CopyCheck:
    """Delays a member's outgoing peer connections until it seems to be the original."""

    def __init__(
        self, replica: Replica, files: Files, messenger: Messenger, process: int
    ) -> None:
        """Call this before the member connects to its peers.

        ``process`` is a random number that this process puts into its status. It shows
        whether a response is our own.
        """
        self._replica = replica
        self._files = files
        self._messenger = messenger
        self._process = process
        self._flags = GivenFlags.of(replica.settings)
        recorded = read_note(files, layout.DEPLOYMENT, RecordedFlags)
        # If no earlier run has recorded its flags, treat ours as unchanged.
        self._recorded = recorded or self._flags.applied_to(DEFAULT_FLAGS)
        self._is_settled = False
        """True once this process is known to be the original."""
        self._ask_at = -inf
        self._remind_at = -inf
        self._was_dialed = False
        """True once a peer has connected to this process."""
        replica.events.peer_connected.add(self._on_dialed)
        # Connect to no peer. ``replica.may_be_copy`` is True until ``release_links``.
        replica.hold_links()

    def _on_dialed(self, member: int) -> None:
        self._was_dialed = True

    async def run_once(self) -> None:
        """Ask if that is due, then decide and act. Raises: StorageError."""
        replica = self._replica
        # --force-new-cluster removes all peers, and the rules differ for a member that
        # is alone. So wait until the member list shows the removals.
        if self._is_settled or replica.forks.is_forcing:
            return
        found = self._local_findings()
        if not found.is_surely_original and replica.clock.now() >= self._ask_at:
            responder, is_connected = await self._ask(found.listed_urls)
            if replica.stopped or replica.installing:
                return
            found = self._local_findings()._replace(
                responder=responder, is_connected_elsewhere=is_connected
            )
        self._act(decide_copy(found))

    def _local_findings(self) -> CopyFindings:
        replica = self._replica
        # At a first start, the member list may still be empty. ``is_standalone`` then
        # goes by --initial-cluster.
        is_alone = replica.member_ids == [replica.member_id] or replica.is_standalone()
        return CopyFindings(
            self._flags,
            self._recorded,
            self._listed_urls(),
            was_dialed=self._was_dialed,
            is_alone=is_alone,
            is_forced=replica.settings.force_new_cluster,
            has_dialed_peers=not replica.may_be_copy,
        )

    def _listed_urls(self) -> frozenset[str]:
        """Return the URLs at which the peers expect this member."""
        replica = self._replica
        member = replica.cluster.member(replica.member_id)
        if member is None:  # For example, a new log has yet to receive the list.
            return self._recorded.peer_urls
        return frozenset(member.raft_attributes.peer_urls)

    async def _ask(self, urls: frozenset[str]) -> tuple[Responder, bool]:
        """Return ``CopyFindings.responder`` and ``is_connected_elsewhere``."""
        replica = self._replica
        statuses = await ask_for_status(self._messenger, replica, urls)
        responder = Responder.NONE
        is_connected = False
        if any(map(self._is_own, statuses)):
            responder = Responder.ITSELF
            # A clone of B's whole machine may resolve B's host name to itself, and so
            # get its own response too. The peers can expose it, because they are already
            # connected to the real B. Asking a peer that is down would delay the start,
            # so ask only if a new --initial-cluster-token suggests a copy.
            if self._flags.has_new_token(self._recorded):
                is_connected = await self._is_connected_elsewhere()
        elif any(map(self._is_original, statuses)):
            responder = Responder.ORIGINAL
        pause_s = ASK_TIMEOUTS * replica.settings.election_timeout_s
        self._ask_at = replica.clock.now() + pause_s
        return responder, is_connected

    async def _is_connected_elsewhere(self) -> bool:
        """Return whether a peer is connected to another process with our member ID."""
        replica = self._replica
        statuses = await ask_for_status(self._messenger, replica, peer_urls(replica))
        return any(status.is_connected_to(replica.member_id) for status in statuses)

    def _is_own(self, status: PeerStatus) -> bool:
        return status.identity is not None and status.identity.process == self._process

    def _is_original(self, status: PeerStatus) -> bool:
        # Suppose that the real B restarts, and a stale DNS record leads its request to
        # the copy. B must not conclude that it is the copy itself. So a response does
        # not count while its sender is still held back by this same check.
        return status.member_id == self._replica.member_id and not status.may_be_copy

    def _act(self, verdict: CopyVerdict) -> None:
        self._save(verdict.record)
        match verdict.action:
            case CopyAction.ACCEPT:
                self._is_settled = True
                self._replica.release_links()
            case CopyAction.PRESUME:
                self._replica.release_links()
            case CopyAction.WAIT:
                self._report(verdict.reason)
            case CopyAction.TAKE_OWN_URLS:
                self._take_own_urls()
            case CopyAction.EXIT:
                text = f"this member runs on a copy, because {verdict.reason}. {ADVICE}"
                self._replica.fail(ConfigError(text))

    def _save(self, record: RecordedFlags) -> None:
        self._recorded = record
        note = msgspec.json.encode(record, order="deterministic")
        try_note(self._files, layout.DEPLOYMENT, note)

    def _take_own_urls(self) -> None:
        """Replace the original's URLs in the member list with ours ('member update').

        This copy has no peers, so it soon elects itself, and can then propose the
        change. A later ``run_once`` sees the result.
        """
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
