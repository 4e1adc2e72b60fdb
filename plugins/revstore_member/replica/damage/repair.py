"""Decides a damaged member's repair, without I/O; see docs/design/repair.md.

The server and the simulator supply ``Files`` and ``Host``. The rules:

1. A restriction on the member's vote is noted outside its backend, and ends only with
   the log that it is about. ``rebuild`` restricts the log that replaces it.
2. An intact log is never given up: only the backend is replaced, with a peer's.
3. Nothing moves unless there is room for a second copy. No third one is needed.
4. Repairs are counted on disk, so their limit holds across restarts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol, TypeVar

import msgspec

from revstore.common import logs
from revstore.common.damage import ADVICE
from revstore.errors import (
    CorruptionError,
    DivergedError,
    OutdatedError,
    RevstoreError,
    StorageError,
)
from revstore.interfaces.backend import Backend
from revstore.interfaces.ports import Clock
from revstore.interfaces.wal import Wal
from revstore_member.replica.peers.peer_status import (
    KnownMember,
    PeerStatus,
    known_members,
)
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.layout import (
    CONTACTS,
    DIVERGED,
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

if TYPE_CHECKING:
    from revstore.interfaces.peers import PeerHandler
    from revstore_member.replica.damage.backend_copy import BackendCopy

LOG = logs.get(__name__)

WAIT_TIMEOUTS, WAIT_MIN_S = 15, 10.0
"""How long to wait for peers: this many election timeouts, but at least this time."""
SETTLE_TIMEOUTS = 1.2
"""A leader counts a stopped member as active for an election timeout."""
REPAIRS_MAX, REPAIRS_PERIOD_S = 3, 600.0
GROWTH = 1.5
"""An engine needs more space while it is being filled than afterwards."""
READ_BYTES = 4 << 20

Damage = CorruptionError | OutdatedError
T = TypeVar("T")


class Contacts(msgspec.Struct, frozen=True):
    """A member's identity, and the addresses of its cluster."""

    member_id: int
    cluster_id: int
    peer_urls: tuple[str, ...]
    peers: dict[int, tuple[str, ...]] = {}
    """The same URLs by member ID; older releases did not save them."""


class History(msgspec.Struct, frozen=True):
    """The Unix times of the recent repairs, and the size of the last one's copy."""

    times: tuple[float, ...] = ()
    copy_bytes: int = 0


class Sizes(NamedTuple):
    """Bytes by part of a data directory, which may be on different disks."""

    snapshot: int = 0
    backend: int = 0
    log: int = 0
    damaged: int = 0


class Files(Protocol):
    """A member's data directory. Changes are durable, or raise StorageError."""

    def read_note(self, name: str) -> bytes | None: ...
    def write_note(self, name: str, content: bytes | None) -> None: ...
    def sizes(self) -> Sizes: ...
    def missing_bytes(self, needs: Sizes, *, keep_damaged: bool) -> int: ...
    def is_empty(self) -> bool: ...
    def is_set_aside(self) -> bool: ...
    def set_aside(self, *, keep_log: bool) -> None: ...
    def drop_damaged(self) -> None: ...


class Host(Protocol):
    """The process that a repair runs in. Its coroutines are all that a repair awaits."""

    @property
    def clock(self) -> Clock: ...
    @property
    def inbox(self) -> Inbox: ...
    def unix_time(self) -> float: ...
    def open_log(self) -> AbstractContextManager[Wal]: ...
    def open_backend(self) -> Backend: ...
    async def sleep(self, time_s: float) -> None: ...
    async def ask(self, urls: Collection[str]) -> list[PeerStatus]: ...
    async def fetch(self, source: PeerStatus, copy: BackendCopy) -> None: ...


def peer_wait_s(settings: MemberSettings) -> float:
    """Return how long a member that is not open waits for its peers to respond."""
    return max(WAIT_MIN_S, WAIT_TIMEOUTS * settings.election_timeout_s)


def encode_contacts(replica: Replica) -> bytes:
    """Return the note with the peers' URLs, for when the member list is unreadable."""
    return _encode_contacts(
        replica.member_id, replica.cluster_id, known_members(replica)
    )


def _encode_contacts(
    member_id: int, cluster_id: int, members: Iterable[KnownMember]
) -> bytes:
    peers = {
        member.id: member.peer_urls for member in members if member.id != member_id
    }
    urls = tuple(url for urls in peers.values() for url in urls)
    return msgspec.json.encode(Contacts(member_id, cluster_id, urls, peers))


def connect_to_contacts(files: Files, replica: Replica, handler: PeerHandler) -> None:
    """Link a member that starts empty to its peers, which reject it once it is removed.

    No leader contacts a removed member, so it could not find that out otherwise.
    """
    if replica.rebuild.active and (contacts := read_note(files, CONTACTS, Contacts)):
        for member_id, urls in contacts.peers.items():
            handler.on_introduced(member_id, urls)


def read_note(files: Files, name: str, kind: type[T]) -> T | None:
    """Return a JSON note, or None if it is missing or unreadable."""
    with suppress(ValueError):
        return msgspec.json.decode(files.read_note(name) or b"", type=kind)
    return None


def try_note(files: Files, name: str, content: bytes | None) -> None:
    """Write a note, or remove it with None; a failure is only logged."""
    try:
        if content != files.read_note(name):
            files.write_note(name, content)
    except StorageError as exc:
        LOG.warn("failed to write a file", error=f"{exc}")


def note_damage(files: Files, damage: Damage, *, was_serving: bool) -> None:
    """Record what the next start could not find out by itself (rule 1)."""
    text = f"{damage}".encode(errors="replace")
    if isinstance(damage, DivergedError):
        try_note(files, DIVERGED, text)
    elif isinstance(damage, OutdatedError):
        try_note(files, OUTDATED, b"")  # An empty file fits on a full disk.
    if was_serving:  # A start reads only a few rows.
        try_note(files, SUSPECT, text)


def find_restriction(files: Files, data_dir: Path) -> Damage | None:
    """Return the error for a note that keeps the member from starting, if any."""
    if (note := files.read_note(DIVERGED)) is not None:
        reason = note.decode(errors="replace").strip()
        return DivergedError(f"{data_dir / DIVERGED} records that {reason}")
    if _is_implied_outdated(files) or files.read_note(OUTDATED) is not None:
        return OutdatedError(f"data directory {data_dir} is outdated")
    return None


def lift_restrictions(files: Files) -> None:
    """Record that the log is new, or is the cluster's after ``--force-new-cluster``."""
    for name in (OUTDATED, DIVERGED, OUTVOTED):
        try_note(files, name, None)
    if _is_implied_outdated(files):
        try_note(files, SUSPECT, b"")


def _is_implied_outdated(files: Files) -> bool:
    # Releases without the note wrote the error's text to the other one.
    return f"{OutdatedError('')}".encode() in (files.read_note(SUSPECT) or b"")


def make_room(files: Files, is_received: bool) -> None:
    """Delete the damaged copy if a snapshot, or then its rows, would not fit (rule 3)."""
    if not (sizes := files.sizes()).damaged:
        return
    history = read_note(files, HISTORY, History) or History()
    copy = max(history.copy_bytes or sizes.damaged, sizes.backend)
    needs = Sizes(backend=int(GROWTH * copy) - sizes.backend)
    if files.missing_bytes(needs if is_received else Sizes(copy), keep_damaged=True):
        LOG.warn("deleting the damaged files, to make room for a snapshot")
        files.drop_damaged()


class Repair:
    """The decisions about a member that is not open."""

    def __init__(
        self,
        settings: MemberSettings,
        files: Files,
        host: Host,
        period_s: float = REPAIRS_PERIOD_S,
    ) -> None:
        self._settings, self._files, self._host = settings, files, host
        self._period_s = period_s
        self.count = 0
        """The repairs that this process has made."""

    def before_start(self) -> Damage | None:
        """Return the damage that is known without opening. Raises: StorageError."""
        files, data_dir = self._files, self._settings.data_dir
        if files.is_set_aside():
            files.set_aside(keep_log=False)  # Even without peers, for a salvage.
            return CorruptionError(f"the repair of {data_dir} was interrupted")
        if files.is_empty() or self._settings.force_new_cluster:
            return None
        if isinstance(damage := find_restriction(files, data_dir), DivergedError):
            raise damage
        return damage

    async def run(self, damage: Damage, refusal: str = "") -> tuple[int, int] | None:
        """Replace the damaged files; the member must then be opened.

        Return the member and cluster IDs for a new log, or None if the log was kept.
        ``refusal`` is the reason why the configuration rules out a repair, if it does.

        Raises:
            CorruptionError: no repair is possible; the message says what to do.
            RevstoreError: the files cannot be examined or moved.
        """
        note_damage(self._files, damage, was_serving=False)
        if not self._peer_urls():
            raise self.give_up(damage, "it has no peers")
        with ExitStack() as stack:
            copy = await self._examine(damage, stack)
            self.check_allowed(damage, refusal)
            if copy is None:
                stack.close()
                timeout_s = self._settings.election_timeout_s
                await self._host.sleep(SETTLE_TIMEOUTS * timeout_s)
            elif copy.adopt_inbox():
                self._replace_backend(copy, self._files.sizes().backend)
                return None
            return await self._repair_from_peers(damage, copy)

    def check_allowed(self, damage: Damage, refusal: str) -> None:
        """Raise CorruptionError if the configuration or rule 4 forbids a repair."""
        if self._settings.force_new_cluster:
            refusal = "it runs with --force-new-cluster"
        is_worn_out = len(self._recent_repairs()) >= REPAIRS_MAX
        if not refusal and is_worn_out and not self._files.is_set_aside():
            refusal = f"it has just done so {REPAIRS_MAX} times; replace its disk"
        if refusal:
            raise self.give_up(damage, refusal)

    async def _examine(self, damage: Damage, stack: ExitStack) -> BackendCopy | None:
        """Verify the log, and return a copy that keeps it unless it is of no use."""
        files, host, data_dir = self._files, self._host, self._settings.data_dir
        noted = find_restriction(files, data_dir)
        if isinstance(damage, OutdatedError) or isinstance(noted, OutdatedError):
            return None
        applied, is_outdated = 0, False
        try:
            # Any other error, such as a full disk, says nothing about the log.
            wal = stack.enter_context(host.open_log())
            index, end = wal.first_index(), wal.last_index() + 1
            while index < end:
                index += len(wal.read(index, end, READ_BYTES))
                await host.sleep(0)
        except CorruptionError as exc:
            LOG.warn("the log cannot be kept", reason=f"{exc}")
            return None
        with (
            suppress(StorageError),
            closing(host.open_backend()) as backend,
            backend.snapshot() as view,
        ):
            with suppress(StorageError):
                is_outdated = view.get(CLUSTER, OUTDATED_ROW) is not None
            if (row := view.get(META, STATE_KEY)) is not None:
                applied = decode_state(row).applied_index
        if is_outdated or applied >= end:
            try_note(files, OUTDATED, b"")  # The backend was the only evidence.
            return None
        # Every start loads this module, but few need a repair.
        from revstore_member.replica.damage.backend_copy import BackendCopy

        return BackendCopy(wal, host.inbox, applied)

    async def _repair_from_peers(
        self, damage: Damage, copy: BackendCopy | None
    ) -> tuple[int, int] | None:
        host, settings = self._host, self._settings
        deadline = host.clock.now() + peer_wait_s(settings)
        urls = self._peer_urls()
        while True:
            responses = await host.ask(urls.difference(settings.peer_urls))
            obstacle = self._why_unknown(responses, copy)
            for source, member_id in self._sources(responses, copy):
                is_alike = source.backend == settings.backend.name
                size = is_alike * source.backend_bytes or self._files.sizes().backend
                if copy is None and not source.has_quorum_without(member_id):
                    obstacle = "no leader that knows it has a quorum without it"
                elif obstacle := self.lack_of_room(size, keep_log=copy is not None):
                    break
                elif copy is None:
                    ids = member_id, source.cluster_id
                    contacts = _encode_contacts(*ids, source.members)
                    try_note(self._files, CONTACTS, contacts)
                    self.replace_all(size)
                    return ids
                elif not (obstacle := await self._fetch(source, copy)):
                    self._replace_backend(copy, size)
                    return None
            if host.clock.now() >= deadline:
                has_leader = any(status.active for status in responses)
                raise self.give_up(damage, obstacle, lacks_peers=not has_leader)
            # The leader may be a member that we have not heard of.
            urls.update(*(m.peer_urls for status in responses for m in status.members))
            await host.sleep(settings.election_timeout_s / 2)

    def _sources(
        self, responses: list[PeerStatus], copy: BackendCopy | None
    ) -> Iterator[tuple[PeerStatus, int]]:
        """Yield this cluster's members, the leader first, and their ID for this one."""
        identity = self._identity(copy)
        for status in sorted(responses, key=lambda status: not status.active):
            member = status.find(self._settings.peer_urls)
            # A cluster that has never seen this member run was created or restored at
            # the same addresses, and need not have this member's data.
            if member is None or not member.has_started:
                continue
            if identity in (None, (member.id, status.cluster_id)):
                yield status, member.id

    def _identity(self, copy: BackendCopy | None) -> tuple[int, int] | None:
        if copy is not None:
            return decode_metadata(copy.wal.recovery().metadata)
        contacts = read_note(self._files, CONTACTS, Contacts)
        return (contacts.member_id, contacts.cluster_id) if contacts else None

    def _why_unknown(
        self, responses: list[PeerStatus], copy: BackendCopy | None
    ) -> str:
        """Return the obstacle for the case that no peer is a source."""
        member_id, cluster_id = self._identity(copy) or (0, 0)
        for status in responses:
            if status.cluster_id != cluster_id:
                continue
            member = next((m for m in status.members if m.id == member_id), None)
            if member is None and status.active:  # A follower's list may be old.
                return "it was removed from the cluster"
            if member is not None and member != status.find(self._settings.peer_urls):
                flag = f"--initial-advertise-peer-urls={','.join(member.peer_urls)}"
                return f"the cluster has other URLs for it; start it with {flag}"
            if member is not None and not member.has_started and status.active:
                return (
                    "the cluster has never seen it serving; remove the member, and add "
                    "it again with an empty data directory"
                )
        return "no healthy peer that knows it responded"

    def lack_of_room(self, size: int, *, keep_log: bool) -> str:
        """Say how much space a copy of ``size`` bytes lacks, if any (rule 3)."""
        if self._files.is_set_aside():
            return ""
        own = self._files.sizes()
        # Each new part can take the place of the old one; see ``make_room``.
        received, growth = max(size - own.snapshot, 0), max(size - own.backend, 0)
        needs = Sizes(received, growth, 0 if keep_log else own.log)
        missing = self._files.missing_bytes(needs, keep_damaged=False)
        return f"its disk needs {missing} more free bytes" if missing else ""

    async def _fetch(self, source: PeerStatus, copy: BackendCopy) -> str:
        try:
            await self._host.fetch(source, copy)
        except RevstoreError as exc:
            peer = f"{source.member_id:x}"
            LOG.warn("failed to copy a peer's backend", peer=peer, reason=f"{exc}")
            return f"the backend of {peer} cannot be copied: {exc}"
        return ""

    def _replace_backend(self, copy: BackendCopy, size: int) -> None:
        self._record(size)
        # After a crash, the next start may find any mixture of old and new rows.
        self._files.write_note(SUSPECT, b"")
        copy.commit()
        self._files.set_aside(keep_log=True)
        try_note(self._files, OUTVOTED, None)  # It was about the replaced backend.
        LOG.warn("replaced the damaged backend with a peer's, and set it aside")

    def replace_all(self, size: int) -> None:
        """Set the log and the backend aside, for a copy of ``size`` bytes."""
        if not self._files.is_set_aside():
            self._record(size)
        self._files.set_aside(keep_log=False)
        LOG.warn("set the damaged files aside; starting empty")

    def _record(self, size: int) -> None:
        history = History((*self._recent_repairs(), self._host.unix_time()), size)
        self._files.write_note(HISTORY, msgspec.json.encode(history))
        self.count += 1

    def _recent_repairs(self) -> list[float]:
        history = read_note(self._files, HISTORY, History) or History()
        now = self._host.unix_time()  # The clock may have been set back.
        return [time for time in history.times if abs(now - time) < self._period_s]

    def _peer_urls(self) -> set[str]:
        settings = self._settings
        urls = {url for urls in settings.initial_cluster.values() for url in urls}
        # After --force-new-cluster, the flags may still name the former peers. Their
        # cluster has the same IDs, but none of the later writes.
        if contacts := read_note(self._files, CONTACTS, Contacts):
            urls = set(contacts.peer_urls)
        return urls.difference(settings.peer_urls)

    def give_up(
        self, damage: Damage, reason: str, *, lacks_peers: bool = False
    ) -> CorruptionError:
        """Return the error for damage that stays; it names the way out."""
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
        elif lacks_peers:  # Otherwise, this advice could split a working cluster.
            advice += (
                ". If other members have the data, start them and then this one, "
                "or start one of them with --force-new-cluster"
            )
        problem = str(damage).removesuffix(f"; {ADVICE}")
        text = f"{problem}. The member cannot repair itself: {reason}. {advice}"
        error = CorruptionError(text)
        error.__cause__ = damage
        return error
