"""Collects the peers' reports, and carries out the steps that ``decision`` returns."""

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
QUIET_SURVEYS = 4
"""A scale-down outlasts the next attempt of a surplus member that is still joining."""
UNFOUNDED_SURVEYS = 2 * decision.EMPTY_SURVEYS
"""Long enough for a founder whose peers all respond to create the cluster."""


class Surveyor:
    """Queries the roster, and every peer that it learns of."""

    def __init__(
        self, settings: MemberSettings, messenger: Messenger, query: Query
    ) -> None:
        self._messenger = messenger
        self._query = query
        self._pause_s = PAUSE_TIMEOUTS * settings.election_timeout_s
        self._urls = roster_urls(settings.initial_cluster)
        self._remind_at = -inf
        self.obstacle = ""
        """The reason for the latest wait."""

    def include(self, urls: Iterable[str]) -> None:
        self._urls.update(urls)

    async def survey(self) -> Survey:
        """Ask all peers. Those that become known meanwhile count as silent."""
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
            self._report(step.reason)
        elif step is not None:
            query = replace(self._query, proposal=step.proposal)
            for report in (await self.ask(step.leader.urls, query)).values():
                if report.refusal:
                    self._report(f"the leader refuses the change: {report.refusal}")
        await self._messenger.sleep(self._pause_s)

    def _report(self, obstacle: str) -> None:
        now = self._messenger.clock.now()
        if obstacle != self.obstacle or now >= self._remind_at:
            self.obstacle = obstacle
            self._remind_at = now + REMINDER_S
            LOG.warn("waiting for the cluster", reason=obstacle)


async def remove_surplus(
    settings: MemberSettings,
    messenger: Messenger,
    timeout_s: float,
    *,
    awaits_founding: bool = True,
) -> str:
    """Remove the members that the roster omits. Return the obstacle, or "" if done.

    Without ``awaits_founding``, give up early if the members that respond stay empty.
    """
    surveyor = Surveyor(settings, messenger, Query(settings.cluster_token))
    deadline = messenger.clock.now() + timeout_s
    quiet_count = 0
    unfounded_count = 0
    while quiet_count < QUIET_SURVEYS:
        survey = await surveyor.survey()
        step = decision.decide_removal(settings.initial_cluster, survey)
        quiet_count = quiet_count + 1 if step is None else 0
        unfounded_count = unfounded_count + 1 if decision.is_unfounded(survey) else 0
        await surveyor.perform(step)
        if unfounded_count >= UNFOUNDED_SURVEYS and not awaits_founding:
            return surveyor.obstacle
        if step is not None and messenger.clock.now() >= deadline:
            return surveyor.obstacle or "the leader has not made the change"
    return ""
