"""Delays the first start after ``revstore migrate`` until the data has been compared.

Each member of an etcd cluster is migrated by itself, and keeps etcd's cluster ID. Raft
compares only logs, so it would not notice if one was migrated from other data. A member
therefore serves only once a majority of the voters is known to have the same data, by
the checksums that ``DigestCheck`` compares.

Until then, a leader sends no snapshot. Suppose that A was migrated from the wrong data,
and is elected. If it sent its snapshot to a lagging B, the two would match, and the wrong
data would have a majority against C.

Members are compared at the same log index, so B cannot be compared while it waits for
that snapshot. A majority still can: every applied entry is in the logs of a majority, and
those members need no snapshot to reach it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial

from revstore.common import logs
from revstore.errors import DivergedError, Unavailable
from revstore_features.integrity.agreement.check import DigestCheck
from revstore_features.integrity.agreement.differences import Matches
from revstore_features.integrity.agreement.digests import Aspect
from revstore_member.replica.components import Component
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import try_note
from revstore_member.replica.replica import Replica
from revstore_member.replica.startup import layout

LOG = logs.get(__name__)

POLL_S = 0.25
ASPECTS = (
    Aspect.REVISION,
    Aspect.KEYS,
    Aspect.LEASES,
    Aspect.AUTH_ENABLED,
    Aspect.USERS,
    Aspect.ROLES,
)
"""The aspects of the data that must be equal. Each has its own checksum.

The other aspects can differ between healthy etcd members. For example, ``PASSWORDS``
does, because each member of etcd 3.4 salts a password by itself.
"""


class MigrationCheck(Component):
    """Runs the check, if the data directory has the file ``migrated`` at startup."""

    def __init__(
        self, replica: Replica, files: Files, digest_check: DigestCheck
    ) -> None:
        self._replica = replica
        self._files = files
        self._digest_check = digest_check
        # --digest-check-time 0 turns this check off too.
        self._has_passed = not replica.settings.digest_check_s
        self._lagging: set[int] = set()
        """The members whose snapshot has been withheld, to warn only once for each."""

    async def before_serving(self) -> None:
        """Wait for the comparison. Raises: see ``_wait_for_equal_majority``."""
        if not self._has_passed:
            await _wait_for_equal_majority(self._replica, self._digest_check)
            self._has_passed = True
        try_note(self._files, layout.MIGRATED, None)  # Deletes the file.

    def withholds_snapshot(self, member: int) -> bool:
        """Return True to keep the leader from sending a snapshot to ``member``."""
        if self._has_passed:
            return False
        if member not in self._lagging:
            self._lagging.add(member)
            LOG.warn(
                "a lagging member waits until a majority has confirmed the migrated "
                "data; start all members. If that is not possible or they differ, start "
                "the one with the right data and the lagging one once with "
                "--digest-check-time 0",
                member=f"{member:x}",
            )
        self._replica.schedule(partial(self._report_failure, member), POLL_S)
        return True

    def _report_failure(self, member: int) -> None:
        """Report the withheld snapshot as failed, so that consensus requests it again."""
        if not self._replica.stopped:
            self._replica.consensus.report_snapshot(member, False)


async def _wait_for_equal_majority(replica: Replica, digest_check: DigestCheck) -> None:
    """Wait until a majority of the voters has this member's data.

    Raises:
        DivergedError: too many of them have other data.
        Unavailable: the member has stopped.
    """
    # By member. One that has not been compared yet has no entry.
    is_equal = {replica.member_id: True}

    def record(results: Mapping[int, Matches]) -> None:
        # ``matches`` omits the aspects that could not be compared in this round.
        for peer, matches in results.items():
            if not all(matches.get(aspect, True) for aspect in ASPECTS):
                is_equal[peer] = False
            elif Aspect.KEYS in matches:  # Equal only if the keys were compared.
                is_equal[peer] = True

    LOG.info("comparing the migrated data with the other members'")
    digest_check.compared.add(record)
    try:
        while not _has_majority(replica, is_equal):
            digest_check.hurry()
            await asyncio.sleep(POLL_S)
    finally:
        digest_check.compared.discard(record)


def _has_majority(replica: Replica, is_equal: Mapping[int, bool]) -> bool:
    """Return whether a majority has our data. Raise once that is impossible."""
    if replica.stopped:
        raise Unavailable("the member stopped while starting")
    voters = [member.ID for member in replica.members() if not member.isLearner]
    equal = [voter for voter in voters if is_equal.get(voter)]
    different = [f"{voter:x}" for voter in voters if is_equal.get(voter) is False]
    if different and 2 * len(different) >= len(voters):
        raise DivergedError(
            f"the data that was migrated from etcd differs from that of members "
            f"{', '.join(different)}. If they serve the right data, remove this member, "
            "delete its data directory and add it again; otherwise restore every member "
            "from the same snapshot"
        )
    return 2 * len(equal) > len(voters)
