"""Decides whether a member runs on a copy of another's data, without I/O.

The first rule that fits holds:

1. If a peer calls the member, it is the original, whatever else has changed.
2. If another process responds at its URLs with its IDs, it is a copy.
3. If it responds itself, it is the original. But a cloned machine may resolve the
   original's name to itself, so with a new token, no peer may be linked to its ID.
4. If nothing responds, it is a copy only if both its token and its URLs have changed
   since it last ran as the original, or if it was a copy before.

A member that has data needs no ``--initial-*`` flags, so an absent flag is no change.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from revstore.interfaces.listener import DEFAULT_PEER_URL, DEFAULT_TOKEN
from revstore_member.replica.settings import MemberSettings


class RecordedFlags(msgspec.Struct, frozen=True):
    """The flags that a directory's member last had as the original."""

    token: str
    peer_urls: frozenset[str]
    is_copy: bool = False
    """The original has responded since then."""


DEFAULT_FLAGS = RecordedFlags(DEFAULT_TOKEN, frozenset({DEFAULT_PEER_URL}))


class GivenFlags(NamedTuple):
    """The flags of this start. One that has its default is empty."""

    token: str = ""
    peer_urls: frozenset[str] = frozenset()

    @classmethod
    def of(cls, settings: MemberSettings) -> GivenFlags:
        token = settings.own_deployment().token
        urls = frozenset(settings.peer_urls)
        return cls(
            token="" if token == DEFAULT_TOKEN else token,
            peer_urls=frozenset() if urls == {DEFAULT_PEER_URL} else urls,
        )

    def update(self, recorded: RecordedFlags) -> RecordedFlags:
        """Return the original's record. An absent flag keeps its recorded value."""
        return RecordedFlags(
            self.token or recorded.token, self.peer_urls or recorded.peer_urls
        )

    def has_new_token(self, recorded: RecordedFlags) -> bool:
        return bool(self.token) and self.token != recorded.token

    def is_away_from(self, urls: frozenset[str]) -> bool:
        """Return whether peer URLs were given, and none is among ``urls``."""
        return bool(self.peer_urls) and self.peer_urls.isdisjoint(urls)


class Responder(StrEnum):
    """The process that responds at the URLs that the member list has for a member."""

    NONE = "none"
    ITSELF = "itself"
    ORIGINAL = "another process with its IDs"


class CopyFindings(NamedTuple):
    """Everything that the decision depends on."""

    flags: GivenFlags
    recorded: RecordedFlags
    listed_urls: frozenset[str]
    """This member's URLs in the member list."""
    responder: Responder = Responder.NONE
    is_called: bool = False
    is_linked_elsewhere: bool = False
    """A peer has a connection to a process with this member's ID."""
    is_alone: bool = False
    is_forced: bool = False
    has_links: bool = False
    """This process has begun to call its peers."""

    @property
    def is_certain(self) -> bool:
        """True if the member is the original, whichever process may respond."""
        own_urls = self.flags.update(DEFAULT_FLAGS).peer_urls
        return self.is_called or (self.is_alone and self.listed_urls == own_urls)


class CopyAction(StrEnum):
    ACCEPT = "run as the original"
    PRESUME = "run as the original, and keep asking"
    WAIT = "call no peer, and keep asking"
    TAKE_OWN_URLS = "put its own URLs into the member list"
    EXIT = "exit"


class CopyVerdict(NamedTuple):
    action: CopyAction
    record: RecordedFlags
    """The record to keep for later decisions."""
    reason: str = ""
    """The evidence that the member is a copy."""


def decide_copy(found: CopyFindings) -> CopyVerdict:
    """Return what a member does next."""
    as_original = found.flags.update(found.recorded)
    finds_itself = found.responder is Responder.ITSELF and not _is_clone(found)
    if found.is_certain or finds_itself:
        return CopyVerdict(CopyAction.ACCEPT, as_original)

    record = found.recorded
    if found.responder is not Responder.NONE:
        record = replace(record, is_copy=True)
    reason = _find_evidence(found, record)
    if not reason:
        action = CopyAction.ACCEPT if found.is_alone else CopyAction.PRESUME
        return CopyVerdict(action, as_original)
    if found.has_links:
        # Only a new start can close the links without a trace.
        return CopyVerdict(CopyAction.EXIT, record, reason)
    if found.is_alone:
        # It disturbs no peer, but the members that join it would call the original.
        return CopyVerdict(CopyAction.TAKE_OWN_URLS, record, reason)
    return CopyVerdict(CopyAction.WAIT, record, reason)


def _is_clone(found: CopyFindings) -> bool:
    """The exception in rule 3."""
    if found.is_alone or not found.flags.has_new_token(found.recorded):
        return False
    return found.recorded.is_copy or found.is_linked_elsewhere


def _find_evidence(found: CopyFindings, record: RecordedFlags) -> str:
    """Return the reason to take the member for a copy, or ""."""
    flags = found.flags
    place = ", ".join(sorted(found.listed_urls))
    if record.is_copy:
        return f"another process with its ID has been found at {place}"
    if found.is_forced and flags.is_away_from(found.listed_urls):
        return f"it was forced at other URLs than {place}"
    has_moved = flags.is_away_from(record.peer_urls | found.listed_urls)
    if has_moved and flags.has_new_token(record):
        return (
            f"its data was written with the token {record.token!r}, by the member at "
            f"{place}"
        )
    return ""
