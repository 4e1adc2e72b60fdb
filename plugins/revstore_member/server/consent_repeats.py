"""Publishes ``--when-full=compact`` again, for members that may have missed it.

etcd and 0.7.0 drop the attribute when they apply it, and so do their snapshots. Once
such a member is upgraded or removed, the member lists would still lack it for ever.
"""

from __future__ import annotations

import asyncio

from revstore_member.replica.cluster.announcement import publish
from revstore_member.replica.replica import Replica


async def repeat_consent(replica: Replica) -> None:
    """Run until canceled, in a member that has the setting. Raises: StorageError."""
    # A peer may have been upgraded while this member was down.
    is_due = not replica.is_only_member
    lacking: set[int] = set()
    while True:
        await asyncio.sleep(replica.settings.heartbeat_s)
        if replica.stopped or replica.installing:
            continue
        before, lacking = lacking, _find_lacking(replica)
        if before - lacking or replica.member_id in lacking:
            is_due = True
        if is_due and replica.leader:
            is_due = not await _publish(replica)


def _find_lacking(replica: Replica) -> set[int]:
    """Return the members that are listed without the setting."""
    members = replica.cluster.members()
    return {
        each.ID for each in members if not each.member_attributes.compacts_when_full
    }


async def _publish(replica: Replica) -> bool:
    outcomes = asyncio.Queue[bool]()
    publish(replica, outcomes.put_nowait)
    return await outcomes.get()
