"""What a replica needs of its connections to the other members."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from revstore.interfaces.consensus import Message
    from revstore_member.replica.storage.snapshots import SnapshotCodec
    from revstore_member.state.requests import OnResponse


class Links(ABC):
    """Pass them to ``Replica.connect``. ``Peering`` implements them on a transport."""

    schemes: Sequence[str] = ()
    """The peer transport's own URL schemes."""
    speaks_etcd = False
    """True if the peers may be etcd servers, which get calls by ``send_request``."""
    snapshot_codec: SnapshotCodec | None = None
    """The wire format of snapshots, unless it is the native one."""

    @abstractmethod
    def send(self, messages: Sequence[Message]) -> None:
        """Send in order. SNAP messages carry no data; see ``Snapshots.start_sending``."""

    @abstractmethod
    def send_call(self, member: int, payload: bytes) -> bool:
        """See ``calls.Send``. It must never deliver a payload twice."""

    @abstractmethod
    def is_reachable(self, member: int) -> bool:
        """Return whether the link to a member is open."""

    def send_request(
        self, member: int, name: str, body: bytes, on_response: OnResponse
    ) -> bool:
        """Make a call in another protocol, or return False to leave it to ``send_call``."""
        return False

    def may_call(self, sender: int) -> bool:
        """Return whether to serve a sender's calls."""
        return True

    def update_links(self) -> None:  # noqa: B027 - optional
        """Called when the applied membership may have changed."""


class Connectivity:
    """A member's links, which it gets only after it has opened. Owner: ``Replica``."""

    def __init__(self) -> None:
        self.links: Links | None = None
        """None unless the member is connected to peers; see ``Replica.connect``."""

    def is_reachable(self, member: int) -> bool:
        """Return whether this member has an open link to another."""
        return self.links is not None and self.links.is_reachable(member)

    def send_call(self, member: int, payload: bytes) -> bool:
        """See ``Links.send_call``."""
        return self.links is not None and self.links.send_call(member, payload)

    def send_request(
        self, member: int, name: str, body: bytes, done: OnResponse
    ) -> bool:
        """See ``Links.send_request``."""
        links = self.links
        return links is not None and links.send_request(member, name, body, done)

    def may_call(self, sender: int) -> bool:
        """See ``Links.may_call``."""
        return self.links is None or self.links.may_call(sender)

    def snapshot_codec(self) -> SnapshotCodec | None:
        """See ``Links.snapshot_codec``."""
        return None if self.links is None else self.links.snapshot_codec
