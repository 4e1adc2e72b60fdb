"""Decides whether a process runs on a copy of a member's data directory, without I/O.

Suppose that A, B and C are in production, and someone clones B's volume and starts a
server on it for a test. This *copy* has B's IDs and B's member list. If it connected to
A and C, they would take it for B, and it would displace the real B, the *original*.

So before a starting member connects to a peer, it sends a status request to itself, at
the URLs that the member list has for it. Those lead to the original: the real B gets its
own response, and the copy gets B's. If there is no response, the flags have to decide.
The first row that matches applies:

       finding                                                   the process is
    -  --------------------------------------------------------  --------------------
    1  a peer has connected to it                                the original
    2  it is the only member, and is listed with its own URLs    the original
    3  it gets its own response, and is not a cloned machine     the original
    4  any process with its IDs responds, or row 4 applied at    a copy
       an earlier request
    5  it has --force-new-cluster, and none of its peer URLs     a copy
       is in the member list
    6  its peer URLs and --initial-cluster-token are both new    a copy
    7  otherwise                                                 presumed the original

``copies`` sends the request, and carries out the resulting ``CopyAction``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from revstore.interfaces.listener import DEFAULT_PEER_URL, DEFAULT_TOKEN
from revstore_member.replica.settings import MemberSettings


class RecordedFlags(msgspec.Struct, frozen=True):
    """The flags of the last run as the original, as saved in ``deployment.json``."""

    token: str
    """The value of ``--initial-cluster-token``."""
    peer_urls: frozenset[str]
    is_copy: bool = False
    """True if row 4 has found this directory to be a copy since that run."""


DEFAULT_FLAGS = RecordedFlags(DEFAULT_TOKEN, frozenset({DEFAULT_PEER_URL}))


class GivenFlags(NamedTuple):
    """The flags of this start. A field is empty if its flag is absent or the default.

    A member that has data needs no ``--initial-*`` flags, so an absent flag must not
    count as a change.
    """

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

    def applied_to(self, recorded: RecordedFlags) -> RecordedFlags:
        """Return the record for a run as the original, which clears ``is_copy``.

        Absent flags keep their recorded values.
        """
        return RecordedFlags(
            self.token or recorded.token, self.peer_urls or recorded.peer_urls
        )

    def has_new_token(self, recorded: RecordedFlags) -> bool:
        return bool(self.token) and self.token != recorded.token

    def has_none_of(self, urls: frozenset[str]) -> bool:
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
    was_dialed: bool = False
    """A peer has connected to this process."""
    is_connected_elsewhere: bool = False
    """A peer has a connection to some process with this member's ID.

    Unless ``was_dialed``, that process is another one.
    """
    is_alone: bool = False
    """The member list has no other member."""
    is_forced: bool = False
    """This start has ``--force-new-cluster``, and row 5 may rely on that."""
    has_dialed_peers: bool = False
    """This process has begun to connect to its peers."""

    @property
    def is_surely_original(self) -> bool:
        """True in rows 1 and 2, which need no status request."""
        own_urls = self.flags.peer_urls or DEFAULT_FLAGS.peer_urls
        # Peers connect only to the URLs in the member list, so never to a copy.
        return self.was_dialed or (self.is_alone and self.listed_urls == own_urls)


class CopyAction(StrEnum):
    ACCEPT = "run as the original"
    PRESUME = "run as the original, and keep asking"
    WAIT = "connect to no peer, and keep asking"
    TAKE_OWN_URLS = "put its own URLs into the member list"
    EXIT = "exit"


class CopyVerdict(NamedTuple):
    action: CopyAction
    record: RecordedFlags
    """The record to keep for later decisions."""
    reason: str = ""
    """The evidence that the process is a copy; empty for the original."""

    @property
    def is_copy(self) -> bool:
        return bool(self.reason)


def decide_copy(found: CopyFindings) -> CopyVerdict:
    """Return the member's next step; see the table above."""
    as_original = found.flags.applied_to(found.recorded)
    finds_itself = found.responder is Responder.ITSELF and not _is_cloned_machine(found)
    if found.is_surely_original or finds_itself:
        return CopyVerdict(CopyAction.ACCEPT, as_original)

    record = found.recorded
    if found.responder is not Responder.NONE:
        # Row 4. Save the finding, or the copy could pass for B at a later start, while
        # the real B is down. Rows 5 and 6 are not saved, so that an operator can undo
        # them by correcting the flags.
        record = replace(record, is_copy=True)
    if reason := _find_evidence(found, record):
        return CopyVerdict(_action_for_copy(found), record, reason)

    # Row 7. This may be the real B, which cannot reach its own URL, so it must run. It
    # may also be a copy with B's flags, while the real B is down. So it keeps asking,
    # unless there are no peers that a copy could disturb.
    action = CopyAction.ACCEPT if found.is_alone else CopyAction.PRESUME
    return CopyVerdict(action, as_original)


def _is_cloned_machine(found: CopyFindings) -> bool:
    """Return whether a process is a copy although it got its own response.

    Suppose that B's whole machine is cloned, with an ``/etc/hosts`` that maps B's name to
    the local address. The clone's request to B's URL then reaches the clone itself.

    A new token suggests this case, but the real B may be given one too. So there must be
    a second sign: A or C is already connected to a B, or row 4 has applied before.
    """
    if found.is_alone or not found.flags.has_new_token(found.recorded):
        return False
    return found.is_connected_elsewhere or found.recorded.is_copy


def _find_evidence(found: CopyFindings, record: RecordedFlags) -> str:
    """Return the evidence for a copy (rows 4 to 6), or an empty string."""
    flags = found.flags
    place = ", ".join(sorted(found.listed_urls))
    if record.is_copy:
        return f"another process with its ID has been found at {place}"
    # Row 5. This is how an operator turns a copy into a cluster of its own.
    if found.is_forced and flags.has_none_of(found.listed_urls):
        return f"it was forced at other URLs than {place}"
    # Row 6. One change alone proves nothing: the real B can move, or get a new token.
    has_moved = flags.has_none_of(record.peer_urls | found.listed_urls)
    if has_moved and flags.has_new_token(record):
        return (
            f"its data was written with the token {record.token!r}, by the member at "
            f"{place}"
        )
    return ""


def _action_for_copy(found: CopyFindings) -> CopyAction:
    if found.has_dialed_peers:
        # The copy started while B was down, and connected to A and C under row 7. Now B
        # is back. Exiting closes those connections, and the next start finds the
        # evidence before it opens any.
        return CopyAction.EXIT
    if found.is_alone:
        # There are no peers to disturb. But the copy's member list still has B's URLs,
        # so a member that joined the copy would connect to the real B.
        return CopyAction.TAKE_OWN_URLS
    return CopyAction.WAIT
