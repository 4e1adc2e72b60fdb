"""Reads and writes a data directory's *notes*, through the interface ``Files``.

A note is a small file with one fact about the directory; ``layout`` lists them. Notes lie
outside the log and the backend, so they can be read while the member is closed or
damaged. Two of them are *restrictions*, which keep the member from starting:

    note       means                                           ends with
    ---------  ----------------------------------------------  ----------------------
    outdated   its log has lost acknowledged entries           a repair with a new log
    diverged   its log contradicts the leader's                an operator's decision

A *repair* replaces a member's damaged data with a copy from its peers. It first *sets
the files aside*, by moving them to the subdirectory ``damaged``. ``RepairFiles``
implements ``Files`` on a real disk; the simulator has its own implementation.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec

from revstore.common import logs
from revstore.errors import (
    CorruptionError,
    DivergedError,
    OutdatedError,
    StorageError,
)
from revstore_member.replica.damage.files import Files
from revstore_member.replica.peers.peer_status import (
    KnownMember,
    known_members,
)
from revstore_member.replica.replica import Replica
from revstore_member.replica.settings import MemberSettings
from revstore_member.replica.startup.layout import (
    CONTACTS,
    DIVERGED,
    OUTDATED,
    OUTVOTED,
    SUSPECT,
)

if TYPE_CHECKING:
    from revstore.interfaces.peers import PeerHandler

LOG = logs.get(__name__)

Damage = CorruptionError | OutdatedError
T = TypeVar("T")


class Contacts(msgspec.Struct, frozen=True):
    """The note ``cluster.json``: a member's IDs, and the URLs of its peers.

    It stands in for the member list, which is unreadable in a damaged or closed member.
    """

    member_id: int
    cluster_id: int
    peer_urls: tuple[str, ...]
    peers: dict[int, tuple[str, ...]] = {}
    """The same URLs by member ID, for ``connect_to_contacts``. Older notes lack it."""


class History(msgspec.Struct, frozen=True):
    """The note ``repairs.json``."""

    times: tuple[float, ...] = ()
    """The Unix times of the recent repairs. After too many, the member gives up."""
    copy_bytes: int = 0
    """The expected size of the data that the last repair fetches.

    ``repair_files.make_room`` deletes the damaged files if that data would not fit.
    """


def encode_contacts(replica: Replica) -> bytes:
    """Return the ``Contacts`` note of a running member."""
    return encode_peers(replica.member_id, replica.cluster_id, known_members(replica))


def encode_peers(
    member_id: int, cluster_id: int, members: Iterable[KnownMember]
) -> bytes:
    """Return the ``Contacts`` note for a member list."""
    peers = {
        member.id: member.peer_urls for member in members if member.id != member_id
    }
    urls = tuple(url for urls in peers.values() for url in urls)
    return msgspec.json.encode(Contacts(member_id, cluster_id, urls, peers))


def add_contacts(
    files: Files, member_id: int, cluster_id: int, members: Iterable[KnownMember]
) -> None:
    """Merge a peer's member list into the ``Contacts``, since either may be newer."""
    own = read_note(files, CONTACTS, Contacts) or Contacts(member_id, cluster_id, ())
    peers = own.peers | {m.id: m.peer_urls for m in members if m.id != member_id}
    urls = dict.fromkeys(chain(own.peer_urls, *peers.values()))
    contacts = Contacts(member_id, cluster_id, tuple(urls), peers)
    try_note(files, CONTACTS, msgspec.json.encode(contacts))


def connect_to_contacts(files: Files, replica: Replica, handler: PeerHandler) -> None:
    """Connect a member that is being rebuilt to the peers in its ``Contacts``.

    The member has an empty log and no member list, so it would wait for the leader to
    connect. But if it has been removed from the cluster, no leader will. It can find
    that out only by connecting and being rejected.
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
    """Write notes about damage that the next start might not find by itself.

    ``was_serving`` is True if the damage was found after startup, and not during it.
    """
    text = f"{damage}".encode(errors="replace")
    if isinstance(damage, DivergedError):
        try_note(files, DIVERGED, text)
    elif isinstance(damage, OutdatedError):
        try_note(files, OUTDATED, b"")  # An empty file fits on a full disk.
    if was_serving:
        # A start normally reads only a few of the backend's rows. The note ``suspect``
        # makes it verify all of them.
        try_note(files, SUSPECT, text)


def find_restriction(files: Files, data_dir: Path) -> Damage | None:
    """Return the error for a note that keeps the member from starting, if any."""
    if (note := files.read_note(DIVERGED)) is not None:
        reason = note.decode(errors="replace").strip()
        return DivergedError(f"{data_dir / DIVERGED} records that {reason}")
    if _has_old_outdated_mark(files) or files.read_note(OUTDATED) is not None:
        return OutdatedError(f"data directory {data_dir} is outdated")
    return None


def lift_restrictions(files: Files) -> None:
    """Remove the restrictions, for a new log or after ``--force-new-cluster``.

    The note ``outvoted`` goes too. It says that the member's data differs from the
    majority's, which lets the member start, but not serve.
    """
    for name in (OUTDATED, DIVERGED, OUTVOTED):
        try_note(files, name, None)
    if _has_old_outdated_mark(files):
        # That mark is the text in ``suspect``, so erase the text. Keep the file, which
        # makes the next start verify all of the backend's rows.
        try_note(files, SUSPECT, b"")


def _has_old_outdated_mark(files: Files) -> bool:
    """Read the earlier format of ``outdated``: the error's text in ``suspect``."""
    return f"{OutdatedError('')}".encode() in (files.read_note(SUSPECT) or b"")


def find_known_damage(files: Files, settings: MemberSettings) -> Damage | None:
    """Return the damage that is known without opening the member.

    Raises:
        DivergedError: the member must neither start nor repair itself.
        StorageError: an interrupted move cannot be finished.
    """
    if files.is_set_aside():
        # Finish the move even if no repair follows. An operator may then salvage the
        # data, and needs all files in one place.
        files.set_aside(keep_log=False)
        return CorruptionError(f"the repair of {settings.data_dir} was interrupted")
    # With --force-new-cluster, the operator has chosen this data despite any restriction.
    if files.lacks_member() or settings.force_new_cluster:
        return None
    damage = find_restriction(files, settings.data_dir)
    if isinstance(damage, DivergedError):
        raise damage  # A repair could discard the only copy of a write.
    return damage
