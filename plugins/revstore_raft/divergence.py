"""Detects logs that contradict the leader's. This is an addition to the paper.

Raft assumes that disks keep what they have synced. A member that runs on an old copy of
its data can vote twice in a term, or for a candidate that lacks a committed entry. The
new leader's log may then differ from a committed entry, even at the same index and
term. These checks make a follower stop instead of serving its side of that history.

The evidence travels in fields that etcd neither sets nor reads.
"""

from __future__ import annotations

from struct import Struct
from typing import NoReturn
from zlib import crc32

from revstore.errors import DivergedError, OutdatedError
from revstore.interfaces.consensus import Message
from revstore.types import Entry, EntryType
from revstore_raft.progress import Progress, ProgressState
from revstore_raft.state import Raft

_FINGERPRINT = Struct(">QI")
"""An entry's term and the checksum of its data."""


def fingerprint_for(raft: Raft, progress: Progress | None, index: int) -> bytes:
    """Return an entry's fingerprint, unless the follower's log is known to match."""
    if progress is None or progress.state is ProgressState.REPLICATE:
        return b""
    return _fingerprint(raft, index) if raft.config.detect_divergence else b""


def check_append(raft: Raft, message: Message) -> None:
    """Compare an append with the entries that it overlaps. Raises: DivergedError."""
    if not raft.config.detect_divergence:
        return
    log = raft.log
    entries = message.entries
    _check_term(raft, message.index, message.log_term)
    if message.context:
        _check_fingerprint(raft, message.index, message.context)
    # The usual case: all entries are new.
    if not entries or message.index >= log.last_index:
        return
    _check_overlap(raft, entries[: log.last_index - message.index])


def _check_overlap(raft: Raft, overlap: tuple[Entry, ...]) -> None:
    """Compare the leader's entries with ours at the same indexes."""
    for entry in overlap:
        _check_term(raft, entry.index, entry.term)
    first = max(overlap[0].index, raft.log.first_index())
    end = overlap[-1].index + 1
    # Compacted entries have no data left to compare.
    if first >= end:
        return
    for own in raft.log.slice(first, end) or ():
        entry = overlap[own.index - overlap[0].index]
        if entry.term == own.term and entry.data != own.data and not _is_initial(own):
            _diverged(own.index)


def check_heartbeat(raft: Raft, message: Message) -> None:
    """Check that the log has what this member acknowledged. Raises: OutdatedError.

    The leader only sends commit indexes that this member has acknowledged.
    """
    log = raft.log
    index = message.commit
    if index > log.last_index:
        raise OutdatedError(
            f"the leader has committed entry {index}, but the log ends at "
            f"{log.last_index}"
        )
    if index > log.committed and message.log_term not in (0, log.term(index)):
        raise OutdatedError(f"the log has an entry {index} that was replaced long ago")


def check_read(raft: Raft, message: Message) -> None:
    """Check a read index before it is used. Raises: DivergedError.

    ``commit`` is this member's commit index at the time of the request.
    """
    if message.index < message.commit:
        _diverged(message.commit)
    _check_fingerprint(raft, message.index, message.context)


def _check_term(raft: Raft, index: int, term: int) -> None:
    """Check that a leader's entry agrees with what is committed (section 5.4)."""
    log = raft.log
    if index > log.committed:
        return
    own_term = log.term(index)
    if own_term is None:
        # The entry was compacted, but terms never decrease along the log.
        own_term = min(term, log.term(log.committed) or term)
    if term != own_term:
        _diverged(index)


def _check_fingerprint(raft: Raft, index: int, fingerprint: bytes) -> None:
    """Check that the same index and term mean the same entry (section 5.3)."""
    if len(fingerprint) != _FINGERPRINT.size:
        return
    term, _ = _FINGERPRINT.unpack(fingerprint)
    _check_term(raft, index, term)
    if raft.log.matches(term, index):
        own = _fingerprint(raft, index)
        if own and own != fingerprint:
            _diverged(index)


def _fingerprint(raft: Raft, index: int) -> bytes:
    entries = raft.log.slice(index, index + 1) if index else None
    if not entries or _is_initial(entries[0]):
        return b""
    return _FINGERPRINT.pack(entries[0].term, crc32(entries[0].data))


def _is_initial(entry: Entry) -> bool:
    """Return whether each member may have written this entry from its own flags."""
    return entry.term == 1 and entry.type is not EntryType.NORMAL


def _diverged(index: int) -> NoReturn:
    raise DivergedError(
        f"the leader's log contradicts entry {index} of this member's log, so the "
        "cluster may have lost acknowledged writes that only this member has (usual "
        "cause: another member voted while it ran on an old copy of its data). Save "
        "this data with 'revstore check DIR --salvage NEW_DIR', then remove this "
        "member from the cluster and add it again with an empty data directory"
    )
