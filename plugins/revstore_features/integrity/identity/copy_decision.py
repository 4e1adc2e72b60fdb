"""Decides whether a process runs on a copy of a member's data directory, without I/O.

A *copy* has the IDs and the member list of the *original*, for example after a volume
was cloned for a test. Two things tell them apart. Peers connect only to the URLs in the
member list, which lead to the original. And a copy usually has other flags: another
``--initial-cluster-token`` (the *token*), and other peer URLs.

So a starting member sends a status request to its *listed URLs*, those that the member
list has for it, and sees which process responds. ``decide_copy`` uses the first row
that matches:

       finding                                                   the process is
    -  --------------------------------------------------------  --------------------
    1  a peer has connected to it                                the original
    2  it is the only member, and is listed with its own URLs    the original
    3  its request reaches itself, and it is no clone (below)    the original
    4  another process with its IDs responds, or did so before   a copy
    5  it has --force-new-cluster, and none of the listed URLs   a copy
    6  both its token and its URLs have changed                  a copy
    7  otherwise                                                 presumed the original

A stale DNS record can lead the original to its copy. So for row 4, ``copies`` ignores a
responder that this same check still keeps from connecting to its peers.

A *clone* of the original's whole machine may resolve the original's host name to
itself, and so receive its own request. A process that has peers counts as a clone if it
has a new token and there is a second sign: a peer is already connected to its member
ID, or it has been found to be a copy before. A clone is treated as a copy by row 4.

``copies`` gathers the findings and acts.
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
    peer_urls: frozenset[str]
    is_copy: bool = False
    """True if row 4 has matched since then: the original responded, or this process
    turned out to be a clone.
    """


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
    unlisted_urls_mean_copy: bool = False
    """Turns on row 5. The two callers set it differently.

    ``copies`` sets it whenever there is ``--force-new-cluster``. ``force_decision``
    runs earlier, to decide whether to obey that flag, which may be left over from a
    past start. So it also requires that the flag or this process's URLs are new.
    """
    has_dialed_peers: bool = False
    """This process has begun to connect to its peers."""

    @property
    def is_certain(self) -> bool:
        """True in rows 1 and 2, which need no status request."""
        own_urls = self.flags.peer_urls or DEFAULT_FLAGS.peer_urls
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
    finds_itself = found.responder is Responder.ITSELF and not _is_clone(found)
    if found.is_certain or finds_itself:
        return CopyVerdict(CopyAction.ACCEPT, as_original)

    record = found.recorded
    if found.responder is not Responder.NONE:
        # Row 4. Remember it, because the original may be down at the next start. Rows 5
        # and 6 are not remembered, so an operator can undo them by correcting the
        # flags.
        record = replace(record, is_copy=True)
    reason = _find_evidence(found, record)
    if not reason:
        # Row 7. This can still be a copy whose original is down for the moment. So keep
        # asking, unless there are no peers that a copy could disturb.
        action = CopyAction.ACCEPT if found.is_alone else CopyAction.PRESUME
        return CopyVerdict(action, as_original)
    if found.has_dialed_peers:
        # It was presumed to be the original (row 7), so the peers accept its
        # connections in place of the original's. Exiting closes them. Its next start
        # finds the evidence before it connects, and waits.
        return CopyVerdict(CopyAction.EXIT, record, reason)
    if found.is_alone:
        # A copy without peers is harmless. But while it is listed at the original's URLs,
        # a member that joins it would connect to the original.
        return CopyVerdict(CopyAction.TAKE_OWN_URLS, record, reason)
    return CopyVerdict(CopyAction.WAIT, record, reason)


def _is_clone(found: CopyFindings) -> bool:
    """Return whether a process that has reached itself is a cloned machine."""
    if found.is_alone or not found.flags.has_new_token(found.recorded):
        return False
    return found.recorded.is_copy or found.is_connected_elsewhere


def _find_evidence(found: CopyFindings, record: RecordedFlags) -> str:
    """Return the evidence for a copy (rows 4 to 6), or an empty string."""
    flags = found.flags
    place = ", ".join(sorted(found.listed_urls))
    if record.is_copy:
        return f"another process with its ID has been found at {place}"
    if found.unlisted_urls_mean_copy and flags.has_none_of(found.listed_urls):
        # This is how an operator makes a cluster of its own out of a copy.
        return f"it was forced at other URLs than {place}"
    # One change alone proves nothing: an original can move, or get a new token.
    has_moved = flags.has_none_of(record.peer_urls | found.listed_urls)
    if has_moved and flags.has_new_token(record):
        return (
            f"its data was written with the token {record.token!r}, by the member at "
            f"{place}"
        )
    return ""
