"""Finds the cluster and member IDs for a process that has no usable data.

With ``--auto-membership``, such a process (a *newcomer*) cannot tell from its flags
whether the cluster is new, or whether it has lost its disk or was removed. So it queries
its peers in rounds (*surveys*), until ``decision.decide_start`` tells it to create the
cluster (``Found``), or to join it under certain IDs (``JoinInfo``).
"""

from __future__ import annotations

from msgspec.structs import replace

from revstore.common import logs
from revstore.interfaces.peers import PeerHandler
from revstore_features.membership.automatic import decision
from revstore_features.membership.automatic.decision import Found, Propose, Survey, Wait
from revstore_features.membership.automatic.messages import (
    Query,
    Report,
    decode,
    encode,
    own_urls,
)
from revstore_features.membership.automatic.poller import PeerPoller
from revstore_member.replica.damage.files import Files
from revstore_member.replica.damage.notes import Contacts, read_note
from revstore_member.replica.peers.messenger import Messenger
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup import layout
from revstore_member.replica.startup.start import JoinInfo

LOG = logs.get(__name__)


def removed_identity(files: Files) -> Contacts | None:
    """Return the IDs of the directory's member, if it has been removed."""
    return read_note(files, layout.REMOVED, Contacts)


def needs_identity(files: Files) -> bool:
    """Return whether a start must begin with ``Newcomer.run``.

    It must if the directory has no member, if an interrupted repair has moved its log
    away (``is_set_aside``), or if its member has been removed from the cluster.
    """
    return files.lacks_member() or files.is_set_aside() or bool(removed_identity(files))


def opening_settings(
    settings: MemberSettings, outcome: Found | JoinInfo | None
) -> MemberSettings:
    """Return the settings to open the member with.

    ``outcome`` is the result of ``Newcomer.run``, or None for a member that has data.
    Unlike in etcd, a new cluster starts with one member, and the others in
    ``--initial-cluster`` join it.
    """
    if not isinstance(outcome, Found):
        # A member that joins has no data to force a new cluster with.
        return replace(
            settings,
            initial_cluster_state="existing",
            force_new_cluster=settings.force_new_cluster and outcome is None,
        )
    # The cluster and member IDs derive from the token, so add a random number to it.
    # Otherwise, a leftover volume of an earlier cluster with the same flags would have
    # the same IDs, and be accepted as a member.
    return replace(
        settings,
        initial_cluster={settings.name: own_urls(settings)},
        cluster_token=f"{settings.cluster_token}/{outcome.nonce:x}",
    )


class Newcomer(PeerHandler):
    """Surveys the peers, and responds to their queries at this process's peer URLs."""

    def __init__(
        self, settings: MemberSettings, files: Files, messenger: Messenger, nonce: int
    ) -> None:
        """``nonce`` is a random number other than 0, which identifies this process."""
        self._files = files
        # To *found* is to create the cluster. That is allowed even with
        # --force-new-cluster, which asks to keep existing data. It happens only if all
        # members are empty, so the flag must be left over from an earlier recovery.
        self._may_found = settings.initial_cluster_state == "new"
        # A cluster is created only if all processes report ``is_empty``. So do not
        # report that if the directory once had a member, whose cluster exists.
        former = removed_identity(files)
        former = former or read_note(files, layout.CONTACTS, Contacts)
        self._own = Report(
            token=settings.cluster_token,
            urls=own_urls(settings),
            roster=settings.initial_cluster,
            nonce=nonce,
            is_empty=former is None and not files.is_set_aside(),
            cluster_id=former.cluster_id if former else 0,
        )
        query = Query(self._own.token, self._own.urls)
        self._poller = PeerPoller(settings, messenger, query)

    def on_question(self, question: bytes) -> bytes:
        """Respond to a peer's query, and include that peer in later surveys."""
        query = decode(question, Query)
        if query is None or query.token != self._own.token:
            return b""
        self._poller.include(query.urls)
        return encode(self._own)

    async def run(self) -> Found | JoinInfo:
        """Wait until the member can be opened. Raises: StorageError."""
        surveys: list[Survey] = []
        while True:
            surveys.append(await self._poller.survey())
            del surveys[: -decision.EMPTY_SURVEYS]
            step = decision.decide_start(self._own, surveys, may_found=self._may_found)
            if not isinstance(step, Wait | Propose):
                break
            await self._poller.perform(step)
        if isinstance(step, Found):
            LOG.warn("all members are empty; creating a cluster")
        else:
            self._clear_directory()
            LOG.info("joining the cluster", member=f"{step.member_id:x}")
        return step

    def _clear_directory(self) -> None:
        """Make way for the new member, without deleting a former member's data."""
        files = self._files
        if files.is_set_aside() or not files.lacks_member():
            files.set_aside(keep_log=False)
            LOG.warn("moved the former member's files to the subdirectory 'damaged'")
        # Delete these files only after the log has moved. Otherwise, a crash could
        # leave a removed member's log without ``removed.json``, and the next start
        # would open it as a current member's.
        for note in (layout.CONTACTS, layout.REMOVED):
            if files.read_note(note) is not None:
                files.write_note(note, None)
