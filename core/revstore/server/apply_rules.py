"""Chooses the rules for applying entries that fit the members; see ``apply.rules``.

A starting member asks the others what they run, so the last member of a rolling upgrade
makes the switch before it serves. The leader keeps asking, in case one was unreachable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from enum import Enum

from revstore.common import logs
from revstore.errors import ApiError, Code
from revstore.proto.membership_pb2 import ClusterMemberAttrSetRequest as Announcement
from revstore.proto.membership_pb2 import Member
from revstore.replica.replica import Replica
from revstore.replica.startup.bootstrap import announce
from revstore.state.apply.rules import is_new

LOG = logs.get(__name__)

PROGRAM = "Program"
"""The peer call. The request is empty, and the response is a ``Program``'s value."""
INTERVAL_S = 4.0


class Program(Enum):
    """The software that a member runs."""

    ETCD = b"etcd"
    LEGACY = b"legacy"
    """revstore 0.4 or earlier, which knows only the legacy rules."""
    CURRENT = b"current"
    """A release that follows the rules in force."""
    UNKNOWN = b"unknown"


def choose_rules(programs: Collection[Program]) -> Announcement.Rules:
    """Return the rules for a cluster whose other members run these programs."""
    # No choice suits both etcd and a legacy release, and etcd's answers are the truth.
    if Program.ETCD in programs:
        return Announcement.ETCD
    if Program.UNKNOWN in programs:
        return Announcement.UNCHANGED
    if Program.LEGACY in programs:
        return Announcement.LEGACY
    return Announcement.ETCD_SORTED


def has_started(member: Member) -> bool:
    """Return whether a member has ever announced itself."""
    return bool(member.member_attributes.client_urls)


class RulesMonitor:
    """A member's part in choosing the rules. Create it before peers can call."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.has_fence = False
        """True if a ``LegacyFence`` keeps out the members that go back."""
        self._legacy_members: list[str] = []
        replica.calls.serve(
            PROGRAM, lambda sender, body, respond: respond(Program.CURRENT.value)
        )

    async def find_change(self) -> Announcement.Rules:
        """Ask the other members; return the rules to announce. Raises: StorageError."""
        replica = self._replica
        others = [m for m in replica.cluster.members() if replica.member_id != m.ID]
        programs = await asyncio.gather(*map(self._ask, others))
        answers = zip(others, programs, strict=True)
        self._report([f"{m.ID:x}" for m, runs in answers if runs is Program.LEGACY])
        rules = choose_rules(programs)
        is_in_force = (rules == Announcement.LEGACY) == replica.auth.is_legacy
        return Announcement.UNCHANGED if is_in_force else rules

    async def run(self) -> None:
        """Announce each change while this member leads, until canceled."""
        replica = self._replica
        while True:
            await asyncio.sleep(INTERVAL_S)
            if not self._is_in_charge():
                continue
            rules = await self.find_change()
            if rules != Announcement.UNCHANGED and self._is_in_charge():
                announce(replica, lambda: None, rules)

    def _is_in_charge(self) -> bool:
        replica = self._replica
        return replica.is_leader and not replica.stopped and not replica.installing

    async def _ask(self, member: Member) -> Program:
        replica = self._replica
        responses: asyncio.Queue[bytes | ApiError] = asyncio.Queue()
        timeout_s = replica.settings.election_timeout_s
        replica.calls.call(member.ID, PROGRAM, b"", timeout_s, responses.put_nowait)
        response = await responses.get()
        if isinstance(response, bytes):
            return next((p for p in Program if p.value == response), Program.UNKNOWN)
        if response.code == Code.UNIMPLEMENTED:
            # It has missed entries that the legacy rules would apply differently.
            is_switched = not replica.auth.is_legacy
            is_fenced = self.has_fence and is_switched and has_started(member)
            return Program.UNKNOWN if is_fenced else Program.LEGACY
        # An external log lists a member as soon as it registers, before it can answer.
        if replica.has_external_log and is_new(replica.store, replica.auth):
            return Program.CURRENT
        # A member that has never started holds nothing back. If it turns out to run a
        # legacy release, its own announcement restores the legacy rules.
        return Program.UNKNOWN if has_started(member) else Program.CURRENT

    def _report(self, legacy_members: list[str]) -> None:
        if legacy_members and legacy_members != self._legacy_members:
            LOG.warn(
                "some members run revstore 0.4 or earlier, which applies a few entries "
                "differently from etcd; upgrade them",
                members=legacy_members,
            )
        self._legacy_members = legacy_members
