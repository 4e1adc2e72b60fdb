"""Shrinks a cluster with ``--auto-membership``, for ``revstore scale-down``.

The *surplus* is the members that the caller's ``--initial-cluster`` omits. This queries
all peers in rounds (*surveys*), and after each one asks the leader for the removal that
``decision.decide_removal`` finds safe.
"""

from __future__ import annotations

from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.messages import Query
from revstore_features.membership.automatic.poller import PeerPoller
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.settings import MemberSettings

DONE_SURVEYS = 4
"""Consecutive surveys that must find nothing to remove.

One is not enough. If we remove a process that is still joining, it asks to be added
again, and must be removed again.
"""
ALL_EMPTY_SURVEYS = 2 * decision.EMPTY_SURVEYS
"""Without ``awaits_founding``, give up after this many surveys in a row that find only
*empty* members, which have no data.
"""


async def remove_surplus(
    settings: MemberSettings,
    messenger: Messenger,
    timeout_s: float,
    *,
    awaits_founding: bool = True,
) -> str:
    """Remove the members that ``--initial-cluster`` omits, one at a time.

    Return the reason for giving up, or an empty string on success.

    If all members that respond are empty, they may be about to create the cluster. With
    ``awaits_founding``, wait for that until the timeout. Pass False if their flags do
    not let them create one; this then gives up after ``ALL_EMPTY_SURVEYS``.
    """
    poller = PeerPoller(settings, messenger, Query(settings.cluster_token))
    deadline = messenger.clock.now() + timeout_s
    done_count = 0
    empty_count = 0
    while done_count < DONE_SURVEYS:
        survey = await poller.survey()
        step = decision.decide_removal(settings.initial_cluster, survey)
        done_count = done_count + 1 if step is None else 0
        empty_count = empty_count + 1 if decision.are_all_empty(survey) else 0
        await poller.perform(step)
        if empty_count >= ALL_EMPTY_SURVEYS and not awaits_founding:
            return poller.obstacle
        if step is not None and messenger.clock.now() >= deadline:
            return poller.obstacle or "the leader has not made the change"
    return ""
