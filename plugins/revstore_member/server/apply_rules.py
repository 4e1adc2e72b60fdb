"""Switches a store from the legacy rules to etcd's; see ``apply.rules``.

In a new cluster, the first member to start makes the switch before it serves. A member
that has run before must first say what it runs. So in an old cluster the last member to
start makes the switch, or the leader if that member is removed instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore.proto.membership_pb2 import Member
from revstore_member.replica.cluster.announcement import announce
from revstore_member.replica.replica import Replica
from revstore_member.server.old_releases import Program, ReleaseCheck
from revstore_member.state.apply.rules import is_new

INTERVAL_S = 4.0


def choose_rules(programs: Collection[Program]) -> Announcement.Rules:
    """Return the rules for a cluster whose other members run these programs."""
    if Program.ETCD in programs:
        return Announcement.ETCD
    # A silent member may be etcd, whose order of permissions must stay. A refused one
    # may know only the legacy rules, and entries can reach it before it is found out.
    if Program.UNKNOWN in programs or Program.TOO_OLD in programs:
        return Announcement.UNCHANGED
    return Announcement.ETCD_SORTED


class RulesMonitor:
    """A member's part in the switch. One without links has no ``releases``."""

    def __init__(self, replica: Replica, releases: ReleaseCheck | None) -> None:
        self._replica = replica
        self._releases = releases

    async def find_change(self) -> Announcement.Rules:
        """Return the rules to announce. Raises: StorageError."""
        replica = self._replica
        if not replica.auth.is_legacy:
            return Announcement.UNCHANGED
        others = [m for m in replica.cluster.members() if replica.member_id != m.ID]
        return choose_rules(await asyncio.gather(*map(self._ask, others)))

    async def run(self) -> None:
        """Make the switch when it is due and this member leads, until canceled."""
        while True:
            await asyncio.sleep(INTERVAL_S)
            if not self._is_in_charge():
                continue
            rules = await self.find_change()
            if rules != Announcement.UNCHANGED and self._is_in_charge():
                announce(self._replica, lambda: None, rules)

    def _is_in_charge(self) -> bool:
        replica = self._replica
        return replica.is_leader and not replica.stopped and not replica.installing

    async def _ask(self, member: Member) -> Program:
        replica, releases = self._replica, self._releases
        program = Program.UNKNOWN if releases is None else await releases.ask(member.ID)
        if program is not Program.UNKNOWN:
            return program
        # An external log lists a member as soon as it registers, before it can answer.
        if replica.has_external_log and is_new(replica.store, replica.auth):
            return Program.RECENT
        # A member that has never started holds nothing back.
        return program if member.member_attributes.client_urls else Program.RECENT
