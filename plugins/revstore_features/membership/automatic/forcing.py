"""``--force-new-cluster-once``: a request that may stay in a member's configuration.

The empty members rejoin a forced survivor by themselves, so forcing it again at its next
start would split the cluster. A request therefore has a number, which the first start
uses up whether it forces or not.

That record is lost with the disk. So a number that a new or restored directory finds at
its first start is left over too.
"""

from __future__ import annotations

from revstore.common import logs
from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.messages import Query, own_urls
from revstore_features.membership.automatic.surveyor import Surveyor
from revstore_member.replica.damage import repair
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout

LOG = logs.get(__name__)

LEADERLESS_SURVEYS = 6
"""They outlast the election that this member's own restart may have caused."""
SIGNS_OF_A_PAST = (
    layout.CONTACTS,
    layout.DEPLOYMENT,
    layout.FORCE_FLAG,
    layout.MIGRATED,
)
"""A directory with none of these notes has never been a member's."""


class ForceRequest:
    """A request's state in a data directory. The number 0 is no request."""

    def __init__(self, files: repair.Files, number: int) -> None:
        self._files = files
        self._number = number
        self._is_recorded = False
        used = repair.read_note(files, layout.FORCED, int)
        if used is not None:
            self._is_recorded = number <= used
        # A damaged note may have held this very number.
        is_damaged = used is None and files.read_note(layout.FORCED) is not None
        is_used = self._is_recorded or is_damaged or not _has_run(files)
        self.is_pending = bool(number) and not is_used
        if number and not self.is_pending:
            LOG.warn(
                "ignoring --force-new-cluster-once; to force again, raise its number",
                used=used or number,
            )

    def use_up(self) -> None:
        """Call this before the open member contacts a peer. Raises: StorageError."""
        if self._number and not self._is_recorded:
            self._files.write_note(layout.FORCED, b"%d" % self._number)
        self._is_recorded = True
        self.is_pending = False


def _has_run(files: repair.Files) -> bool:
    """Return whether the directory has data that a member has worked with."""
    has_notes = any(files.read_note(name) is not None for name in SIGNS_OF_A_PAST)
    return has_notes and not files.is_empty()


async def is_quorum_lost(settings: MemberSettings, messenger: Messenger) -> bool:
    """Return False if the cluster has recovered since the request was made."""
    query = Query(settings.cluster_token, own_urls(settings))
    surveyor = Surveyor(settings, messenger, query)
    for _ in range(LEADERLESS_SURVEYS):
        if decision.has_leader(await surveyor.survey()):
            LOG.warn(
                "ignoring --force-new-cluster-once, because the peers have a leader"
            )
            return False
        await surveyor.perform(None)
    return True
