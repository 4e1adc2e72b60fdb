"""``--force-new-cluster-once=N``: a forced recovery that may stay in the configuration.

Like ``--force-new-cluster``, it makes one member a new cluster, which the others then
join by themselves. Doing that again at the next restart would split the cluster. So the
flag has a number, which the first start *uses up* by saving it in the file ``forced``,
whether it forces or not. The first row that matches applies:

    the data directory                                  the flag is
    --------------------------------------------------  ---------------------------
    has used up this number, or a higher one            ignored
    has an unreadable ``forced``                        ignored
    is empty, or has just been restored                 ignored
    otherwise                                           obeyed, unless the peers
                                                        have a leader

The third row is for this case: A was forced with the number 1, and still has the flag a
year later, when it loses its disk. ``forced`` is lost too, so the number 1 looks unused.
The flag is therefore obeyed only on data that a member has already run on.
"""

from __future__ import annotations

from revstore.common import logs
from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.messages import Query, own_urls
from revstore_features.membership.automatic.poller import PeerPoller
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import read_note
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout

LOG = logs.get(__name__)

LEADERLESS_SURVEYS = 6
"""Rounds of queries that must find no leader. This member's own restart may have caused
an election, so together they must take longer than one."""
MEMBER_FILES = (
    layout.CONTACTS,
    layout.DEPLOYMENT,
    layout.FORCE_FLAG,
    layout.MIGRATED,
)
"""Small files (*notes*) that show that a member has run on the data.

A restore creates none of them. ``MIGRATED`` marks data that an etcd member has run on.
"""


class ForceRequest:
    """The flag's state in a data directory."""

    def __init__(self, files: Files, number: int) -> None:
        """``number`` is the flag's value, or 0 if this start does not have the flag."""
        self._files = files
        self._number = number
        used = read_note(files, layout.FORCED, int)
        self._is_recorded = used is not None and number <= used
        """True if ``forced`` has this number, or a higher one."""
        # If ``forced`` is unreadable, it may have held this very number.
        is_damaged = used is None and files.read_note(layout.FORCED) is not None
        is_used = self._is_recorded or is_damaged or not _has_run(files)
        self.is_pending = bool(number) and not is_used
        """True if this start is to force a new cluster, unless the peers have a leader."""
        if number and not self.is_pending:
            LOG.warn(
                "ignoring --force-new-cluster-once; to force again, raise its number",
                used=used or number,
            )

    def use_up(self) -> None:
        """Save the number. Raises: StorageError.

        Call this before the member connects to its peers. After a crash before this
        call, the next start forces again, which is harmless only if no peer has joined.
        """
        if self._number and not self._is_recorded:
            self._files.write_note(layout.FORCED, b"%d" % self._number)
        self._is_recorded = True
        self.is_pending = False


def _has_run(files: Files) -> bool:
    """Return whether the directory has data that a member has run on."""
    has_notes = any(files.read_note(name) is not None for name in MEMBER_FILES)
    # The notes can outlast the data, for example if a repair has moved it away.
    return has_notes and not files.lacks_member()


async def is_quorum_lost(settings: MemberSettings, messenger: Messenger) -> bool:
    """Return True if no peer reports a leader in ``LEADERLESS_SURVEYS`` rounds.

    If one does, the cluster works, and obeying the flag would split it.
    """
    query = Query(settings.cluster_token, own_urls(settings))
    poller = PeerPoller(settings, messenger, query)
    for _ in range(LEADERLESS_SURVEYS):
        if decision.has_leader(await poller.survey()):
            LOG.warn(
                "ignoring --force-new-cluster-once, because the peers have a leader"
            )
            return False
        await poller.pause()
    return True
