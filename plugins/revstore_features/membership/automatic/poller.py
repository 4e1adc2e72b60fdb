"""The client side of ``--auto-membership``: queries the peers, and requests changes.

A *survey* is one query to each known peer URL. The functions in ``decision`` turn its
reports into a *step*, which is either to wait or to send a change to the leader. Callers
alternate between ``survey`` and ``perform``. No step depends on an earlier one's result,
so a process can be killed at any point.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf

from msgspec.structs import replace

from revstore.common import logs
from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.decision import Propose, Survey, Wait
from revstore_features.membership.automatic.messages import (
    Query,
    Report,
    decode,
    encode,
    roster_urls,
)
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.settings import MemberSettings

LOG = logs.get(__name__)

PAUSE_TIMEOUTS = 0.5
"""Election timeouts between surveys."""
REMINDER_S = 30.0
"""Interval at which an unchanged reason to wait is logged again."""


class PeerPoller:
    """Queries the URLs in ``--initial-cluster``, and every other that it learns of."""

    def __init__(
        self, settings: MemberSettings, messenger: Messenger, query: Query
    ) -> None:
        self._messenger = messenger
        self._query = query
        self._pause_s = PAUSE_TIMEOUTS * settings.election_timeout_s
        self._urls = roster_urls(settings.initial_cluster)
        self._remind_at = -inf
        self.obstacle = ""
        """The reason for the latest wait. A caller that gives up can report it."""

    def include(self, urls: Iterable[str]) -> None:
        """Add URLs to all later surveys."""
        self._urls.update(urls)

    async def survey(self) -> Survey:
        """Ask all known URLs, and return the report from each, or None.

        While this runs, we can learn of a new URL from a report, or from a peer's query
        to us (through ``include``). That URL has not been asked, but is in the result
        with None, like a peer that is down. If it were left out, a process without data
        could overlook a peer that has data, and create a second cluster.
        """
        reports = await self.ask(sorted(self._urls))
        for report in reports.values():
            self.include(decision.named_urls(report))
        return {url: reports.get(url) for url in sorted(self._urls)}

    async def ask(
        self, urls: Collection[str], query: Query | None = None
    ) -> dict[str, Report]:
        """Return the valid reports from some URLs."""
        responses = await self._messenger.ask(urls, encode(query or self._query))
        reports = {url: decode(data, Report) for url, data in responses.items()}
        # A stale DNS record can lead to a member of an unrelated cluster.
        return {
            url: report
            for url, report in reports.items()
            if report is not None and report.token == self._query.token
        }

    async def perform(self, step: Wait | Propose | None) -> None:
        """Take a step, and pause until the next survey is due."""
        if isinstance(step, Wait):
            self._log_wait(step.reason)
        elif step is not None:
            query = replace(self._query, proposal=step.proposal)
            for report in (await self.ask(step.leader.urls, query)).values():
                if report.refusal:
                    self._log_wait(f"the leader refuses the change: {report.refusal}")
        await self.pause()

    async def pause(self) -> None:
        """Wait until the next survey is due."""
        await self._messenger.sleep(self._pause_s)

    def _log_wait(self, obstacle: str) -> None:
        now = self._messenger.clock.now()
        if obstacle != self.obstacle or now >= self._remind_at:
            self.obstacle = obstacle
            self._remind_at = now + REMINDER_S
            LOG.warn("waiting for the cluster", reason=obstacle)
