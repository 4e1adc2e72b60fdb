"""Repairs a damaged member with a peer's data, while the member is closed.

Unlike in etcd, the member keeps its ID and needs no operator. Its damaged files are *set
aside*, that is, moved to the subdirectory ``damaged``. There are two kinds of repair, and
``_prepare_backend_copy`` uses the first row that matches:

       finding                                                    repair
    -  ---------------------------------------------------------  ------------
    1  the log is *outdated*: it has lost acknowledged entries    rebuild
    2  the log is damaged or missing                              rebuild
    3  the backend shows that the log is outdated                 rebuild
    4  otherwise                                                  backend copy

A *backend copy* installs any peer's snapshot, and keeps the log (``backend_copy``). The
log has the member's votes and acknowledgements, so the member may vote again at once. A
*rebuild* starts the member with an empty log, which a leader refills (``rebuild``). The
member cannot vote until then, so the others must form a quorum without it. A backend
copy needs only one peer, so a log is given up only if it is damaged or outdated.

No file moves unless the new data will fit (``lack_of_room``). The number of recent
repairs is limited, and is kept on disk across restarts. All I/O goes through ``Files``
and ``Host``, so the simulator runs this code too. See docs/design/repair.md.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from typing import Protocol

import msgspec

from revstore.common import logs
from revstore.common.damage import ADVICE
from revstore.errors import (
    CorruptionError,
    OutdatedError,
    RevstoreError,
    StorageError,
)
from revstore.interfaces.backend import Backend
from revstore.interfaces.ports import Clock
from revstore.interfaces.wal import Wal
from revstore_member.replica.damage import notes
from revstore_member.replica.damage.backend_copy import BackendCopy
from revstore_member.replica.damage.files import Files, Sizes
from revstore_member.replica.damage.notes import (
    Contacts,
    Damage,
    History,
    add_contacts,
    encode_peers,
    note_damage,
    read_note,
    try_note,
)
from revstore_member.replica.damage.repair_decision import (
    Ids,
    Source,
    explain_no_source,
    find_rebuild_source,
    find_refusal,
    find_sources,
)
from revstore_member.replica.peers.peer_status import PeerStatus
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.layout import (
    CONTACTS,
    HISTORY,
    OUTDATED,
    OUTVOTED,
    SUSPECT,
)
from revstore_member.replica.storage.snapshot_inbox import Inbox
from revstore_member.state.apply.cluster import OUTDATED as OUTDATED_ROW
from revstore_member.state.apply.entries import decode_metadata
from revstore_member.state.mvcc.rows.meta_row import STATE_KEY, decode_state
from revstore_member.state.mvcc.tables import CLUSTER, META

LOG = logs.get(__name__)

WAIT_TIMEOUTS = 15
WAIT_MIN_S = 10.0
"""The wait for peers: this many election timeouts, but at least this time."""
SETTLE_TIMEOUTS = 1.2
"""The pause before a rebuild, in election timeouts.

A rebuild needs a leader that has a quorum without this member. But a leader counts any
peer that has just stopped as active for one more election timeout. Without the pause,
it could report a quorum that it has already lost.
"""
REPAIRS_PERIOD_S = 600.0
"""A repair counts as recent for this long."""
READ_BYTES = 4 << 20


class Host(Protocol):
    """The process that a repair runs in. A repair awaits only these coroutines."""

    @property
    def clock(self) -> Clock: ...
    @property
    def inbox(self) -> Inbox:
        """The place for a received snapshot, from which the next start installs it."""

    def unix_time(self) -> float: ...
    def open_log(self) -> AbstractContextManager[Wal]: ...
    def open_backend(self) -> Backend: ...
    async def sleep(self, time_s: float) -> None: ...
    async def ask(self, urls: Collection[str]) -> list[PeerStatus]:
        """Return the status of each peer that responds in time."""

    async def fetch(self, source: PeerStatus, copy: BackendCopy) -> None:
        """Request a snapshot from a peer, and pass it to ``copy``."""


def peer_wait_s(settings: MemberSettings) -> float:
    """Return how long a member that is not open waits for its peers to respond."""
    return max(WAIT_MIN_S, WAIT_TIMEOUTS * settings.election_timeout_s)


class Repair:
    """Makes the repairs of one process.

    ``run`` is a whole repair. The other public methods are steps of it, which a server
    also uses for a member whose log is external (PostgreSQL), and which needs no peer.
    """

    def __init__(
        self,
        settings: MemberSettings,
        files: Files,
        host: Host,
        period_s: float = REPAIRS_PERIOD_S,
    ) -> None:
        self._settings = settings
        self._files = files
        self._host = host
        self._period_s = period_s
        self.count = 0
        """The repairs that this process has made, for the server's metrics."""

    async def run(self, damage: Damage, unsupported: str = "") -> Ids | None:
        """Replace the damaged files; the member must then be opened.

        Return the IDs for the new log of a rebuild, or None if the log was kept.
        ``unsupported`` is the reason why the configuration rules out a repair, if any.

        Raises:
            CorruptionError: no repair is possible; the message says what to do.
            RevstoreError: the files cannot be examined or moved.
        """
        # If the log is outdated, the next start must know, even if this repair fails.
        note_damage(self._files, damage, was_serving=False)
        if not self._peer_urls():
            raise self.give_up(damage, "it has no peers")
        with ExitStack() as log_stack:
            copy = await self._prepare_backend_copy(damage, log_stack)
            self.check_allowed(damage, unsupported)
            if copy is None:
                log_stack.close()  # A rebuild moves the log.
                timeout_s = self._settings.election_timeout_s
                await self._host.sleep(SETTLE_TIMEOUTS * timeout_s)
            elif copy.adopt_inbox():
                # An interrupted repair has already fetched the snapshot.
                self._replace_backend(copy, self._files.sizes().backend)
                return None
            return await self._repair_from_peers(damage, copy)

    def check_allowed(self, damage: Damage, unsupported: str) -> None:
        """Raise CorruptionError if the configuration or the limit forbids a repair."""
        refusal = find_refusal(
            unsupported,
            is_forced=self._settings.force_new_cluster,
            recent_repairs=len(self._recent_repairs()),
            # An interrupted rebuild has begun to move the log, and has made no new one.
            is_resumed=self._files.is_set_aside(),
        )
        if refusal:
            raise self.give_up(damage, refusal)

    async def _prepare_backend_copy(
        self, damage: Damage, log_stack: ExitStack
    ) -> BackendCopy | None:
        """Return None if the member needs a rebuild instead; see the table above.

        The log stays open, and the directory locked, until ``log_stack`` is closed.
        """
        noted = notes.find_restriction(self._files, self._settings.data_dir)
        if isinstance(damage, OutdatedError) or isinstance(noted, OutdatedError):
            return None  # Row 1.
        try:
            wal = log_stack.enter_context(self._host.open_log())
            await self._verify_log(wal)
        except CorruptionError as exc:
            # Row 2. Any other error, such as a full disk, says nothing about the log.
            LOG.warn("the log cannot be kept", reason=f"{exc}")
            return None
        applied, is_marked_outdated = self._read_backend()
        if is_marked_outdated or applied > wal.last_index():
            # Row 3. The backend has applied entries that the log lacks. Or a leader
            # told an earlier run that the log had lost entries, and that run put a mark
            # in the backend. The backend may be gone or unreadable at the next start,
            # so keep the finding in a note.
            try_note(self._files, OUTDATED, b"")
            return None
        return BackendCopy(wal, self._host.inbox, applied)

    async def _verify_log(self, wal: Wal) -> None:
        """Read every entry, which verifies it. Raises: StorageError."""
        index = wal.first_index()
        end = wal.last_index() + 1
        while index < end:
            index += len(wal.read(index, end, READ_BYTES))
            await self._host.sleep(0)  # Let the process answer its health probes.

    def _read_backend(self) -> tuple[int, bool]:
        """Return the applied index, and whether the backend marks the log as outdated.

        The backend may be damaged, so each is 0 or False if it cannot be read.
        """
        applied = 0
        is_marked_outdated = False
        with (
            suppress(StorageError),
            closing(self._host.open_backend()) as backend,
            backend.snapshot() as view,
        ):
            with suppress(StorageError):
                is_marked_outdated = view.get(CLUSTER, OUTDATED_ROW) is not None
            if (row := view.get(META, STATE_KEY)) is not None:
                applied = decode_state(row).applied_index
        return applied, is_marked_outdated

    async def _repair_from_peers(
        self, damage: Damage, copy: BackendCopy | None
    ) -> Ids | None:
        """Ask the peers until the repair succeeds, or the time is up.

        ``copy`` is None for a rebuild. The result is that of ``run``.
        """
        host = self._host
        own_urls = self._settings.peer_urls
        deadline = host.clock.now() + peer_wait_s(self._settings)
        urls = self._peer_urls()
        while True:
            responses = await host.ask(urls.difference(own_urls))
            own_ids = self._own_ids(copy)
            sources = find_sources(responses, own_urls, own_ids)
            if not sources:
                obstacle = explain_no_source(responses, own_urls, own_ids)
            elif copy is not None:
                obstacle = await self._try_backend_copy(sources, copy)
                if not obstacle:
                    return None
            elif (leader := find_rebuild_source(sources)) is not None:
                obstacle = self._try_rebuild(leader)
                if not obstacle:
                    return leader.ids
            else:
                obstacle = "no leader that knows it has a quorum without it"
            if host.clock.now() >= deadline:
                has_leader = any(status.is_leader for status in responses)
                raise self.give_up(damage, obstacle, lacks_peers=not has_leader)
            # The leader may be a member that we have not heard of.
            urls.update(*(m.peer_urls for status in responses for m in status.members))
            await host.sleep(self._settings.election_timeout_s / 2)

    def _own_ids(self, copy: BackendCopy | None) -> Ids | None:
        """Return the IDs from the log if it is kept, or else from ``cluster.json``."""
        if copy is not None:
            return Ids(*decode_metadata(copy.wal.recovery().metadata))
        contacts = read_note(self._files, CONTACTS, Contacts)
        return Ids(contacts.member_id, contacts.cluster_id) if contacts else None

    async def _try_backend_copy(
        self, sources: Sequence[Source], copy: BackendCopy
    ) -> str:
        """Copy from the first source that works. Return the obstacle, if none does."""
        obstacle = ""
        for source in sources:
            size = self._expected_bytes(source.status)
            if lack := self.lack_of_room(size, keep_log=True):
                return lack
            try:
                await self._host.fetch(source.status, copy)
            except RevstoreError as exc:
                peer = f"{source.status.member_id:x}"
                LOG.warn("failed to copy a peer's backend", peer=peer, reason=f"{exc}")
                obstacle = f"the backend of {peer} cannot be copied: {exc}"
            else:
                # The member may be damaged again before it serves and saves its own list.
                add_contacts(self._files, *source.ids, source.status.members)
                self._replace_backend(copy, size)
                return ""
        return obstacle

    def _try_rebuild(self, leader: Source) -> str:
        """Set all files aside, or return the obstacle."""
        size = self._expected_bytes(leader.status)
        if lack := self.lack_of_room(size, keep_log=False):
            return lack
        # The empty member has no member list, so save the leader's for it.
        member_id, cluster_id = leader.ids
        contacts = encode_peers(member_id, cluster_id, leader.status.members)
        try_note(self._files, CONTACTS, contacts)
        self.replace_all(size)
        return ""

    def _expected_bytes(self, source: PeerStatus) -> int:
        """Estimate the size of the new backend. Only the same engine is comparable."""
        if source.backend == self._settings.backend.name and source.backend_bytes:
            return source.backend_bytes
        return self._files.sizes().backend

    def lack_of_room(self, size: int, *, keep_log: bool) -> str:
        """Describe the space that is missing for ``size`` bytes of new data, if any."""
        if self._files.is_set_aside():
            return ""  # The files have moved, so there is no way but forward.
        own = self._files.sizes()
        # The received snapshot and the new backend each take ``size`` bytes. The old
        # snapshot and backend are deleted if their space is needed (``make_room`` in
        # ``repair_files``), so only the growth counts. A rebuild also needs room for a
        # second log.
        needs = Sizes(
            snapshot=max(size - own.snapshot, 0),
            backend=max(size - own.backend, 0),
            log=0 if keep_log else own.log,
        )
        missing = self._files.missing_bytes(needs, keep_damaged=False)
        return f"its disk needs {missing} more free bytes" if missing else ""

    def _replace_backend(self, copy: BackendCopy, size: int) -> None:
        self._count_repair(size)
        # After a crash in the following steps, the next start may open the damaged
        # backend again, or a part of it. This note makes that start verify every row.
        self._files.write_note(SUSPECT, b"")
        copy.finalize()
        self._files.set_aside(keep_log=True)
        # Delete the note that the old backend's data differed from the majority's.
        try_note(self._files, OUTVOTED, None)
        LOG.warn("replaced the damaged backend with a peer's, and set it aside")

    def replace_all(self, size: int) -> None:
        """Set the log and the backend aside, for ``size`` bytes of new data."""
        if not self._files.is_set_aside():  # A resumed repair does not count again.
            self._count_repair(size)
        self._files.set_aside(keep_log=False)
        LOG.warn("set the damaged files aside; starting empty")

    def _count_repair(self, size: int) -> None:
        """Save the time for the limit, and ``size`` for ``repair_files.make_room``."""
        history = History((*self._recent_repairs(), self._host.unix_time()), size)
        self._files.write_note(HISTORY, msgspec.json.encode(history))
        self.count += 1

    def _recent_repairs(self) -> list[float]:
        history = read_note(self._files, HISTORY, History) or History()
        now = self._host.unix_time()
        # If the clock has been set back, a time far in the future must not count.
        return [time for time in history.times if abs(now - time) < self._period_s]

    def _peer_urls(self) -> set[str]:
        """Return the URLs to ask first."""
        settings = self._settings
        # Prefer the saved URLs. After --force-new-cluster, the flags may still name the
        # former peers, whose cluster has the same IDs but none of the later writes.
        if contacts := read_note(self._files, CONTACTS, Contacts):
            urls = set(contacts.peer_urls)
        else:
            urls = {url for urls in settings.initial_cluster.values() for url in urls}
        return urls.difference(settings.peer_urls)

    def give_up(
        self, damage: Damage, reason: str, *, lacks_peers: bool = False
    ) -> CorruptionError:
        """Return the error for damage that cannot be repaired, with advice.

        ``lacks_peers`` means that the peers were asked, and no leader responded.
        """
        data_dir = self._settings.data_dir
        advice = (
            f"Its files are unchanged. 'revstore check {data_dir}' lists the "
            "damage; add '--salvage NEW_DIR' to save what is readable, or restore "
            "a backup with 'revstore restore'"
        )
        if self._files.is_set_aside():
            advice = (
                "Start the other members, then this one again. To add it as a new "
                f"member instead, move {data_dir} away"
            )
        elif lacks_peers:  # With a live leader, forcing would split the cluster.
            advice += (
                ". If other members have the data, start them and then this one, "
                "or start one of them with --force-new-cluster"
            )
        # The error may end with general advice, which ours replaces.
        problem = str(damage).removesuffix(f"; {ADVICE}")
        text = f"{problem}. The member cannot repair itself: {reason}. {advice}"
        error = CorruptionError(text)
        error.__cause__ = damage
        return error
