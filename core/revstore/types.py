"""Plain value types shared by all components.

Log entries mirror etcd's raftpb, so etcd's tools can read our logs and vice versa.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NewType

import msgspec

Term = NewType("Term", int)
"""Raft term, 0 before the first election."""

Index = NewType("Index", int)
"""Position in the log, 1 for the first entry; 0 means "before the log"."""

MemberId = NewType("MemberId", int)
"""Unsigned 64-bit member ID; 0 means "none"."""

ClusterId = NewType("ClusterId", int)
"""Unsigned 64-bit cluster ID."""

Revision = NewType("Revision", int)
"""The store's main revision; a new store starts at 1."""

LeaseId = NewType("LeaseId", int)
"""Signed 64-bit lease ID; 0 means "no lease"."""


class EntryType(IntEnum):
    """The type of a log entry (raftpb.EntryType)."""

    NORMAL = 0
    CONF_CHANGE = 1
    CONF_CHANGE_V2 = 2


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One log entry (raftpb.Entry)."""

    term: int
    index: int
    data: bytes = b""
    type: EntryType = EntryType.NORMAL


class HardState(msgspec.Struct, frozen=True, gc=False):
    """State that must survive a restart (raftpb.HardState).

    Invariant: ``term`` and ``commit`` never decrease; once ``vote`` is set, it cannot
    change until the next term.
    """

    term: int = 0
    vote: int = 0
    commit: int = 0


class ConfState(msgspec.Struct, frozen=True):
    """The cluster membership (raftpb.ConfState), with IDs in ascending order."""

    voters: tuple[int, ...] = ()
    learners: tuple[int, ...] = ()
    voters_outgoing: tuple[int, ...] = ()
    learners_next: tuple[int, ...] = ()
    auto_leave: bool = False


class SnapshotMeta(msgspec.Struct, frozen=True):
    """A snapshot's log position, and the membership at that position."""

    index: int = 0
    term: int = 0
    conf_state: ConfState = ConfState()


class Event(msgspec.Struct, frozen=True, gc=False):
    """A change to one key, as stored in the event log.

    ``kv`` is a serialized ``mvccpb.KeyValue``: the new pair for a put, or a tombstone
    with only the key for a delete (section 2.1 of etcd's data model). ``prev`` is the
    serialized previous pair, or None if there was none or it was not looked up.
    """

    revision: int
    sub: int
    key: bytes
    kv: bytes
    deleted: bool
    prev: bytes | None = None


class ApplyResult(msgspec.Struct, frozen=True, gc=False):
    """The result of applying a request.

    ``body`` is the serialized response message without its ``header`` field;
    protobuf allows the serialized header to be prepended later. ``revision`` goes
    into that header; 0 means "the store's current revision".
    """

    revision: int
    body: bytes = b""
