"""The messages with which an operator lists and closes a member's connections.

They travel as JSON inside a ``google.protobuf.BytesValue``. Both sides ignore unknown
fields, so a new field needs a default. All strings in a report are escaped for display.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

LIST_PATH = "/revstore.Clients/List"
DISCONNECT_PATH = "/revstore.Clients/Disconnect"

COUNTING_MAX_S = 60.0
CONNECTIONS_MAX = 100_000


class ListConnections(msgspec.Struct, frozen=True, kw_only=True):
    """Asks for the connections, after counting their requests for an interval."""

    interval_s: Annotated[float, Meta(ge=0, le=COUNTING_MAX_S)] = 0.0
    limit: Annotated[int, Meta(ge=0, le=CONNECTIONS_MAX)] = CONNECTIONS_MAX
    address: str = ""
    """If it is not empty, other connections are left out."""


class Disconnect(msgspec.Struct, frozen=True, kw_only=True):
    """Asks to close a connection. The response is an empty object."""

    address: str


class ConnectionRow(msgspec.Struct, kw_only=True):
    """A connection, with what it holds and what it asks for."""

    address: str
    user: str = ""
    certificate: str = ""
    age_s: float | None = None
    """None if it has closed, or if its transport does not report connections."""
    watchers: int = 0
    leases: int = 0
    """The leases that it keeps alive on its open streams."""
    rate: float = 0.0
    """Requests per second, including those on streams and those that were refused."""
    is_limited: bool = False
    is_caller: bool = False
    """True for the connection on which the list was asked for."""
    member: str = ""


class ConnectionTable(msgspec.Struct, kw_only=True):
    """The heaviest connections, and the totals of all."""

    connections: list[ConnectionRow] = []
    count: int = 0
    watchers: int = 0
    leases: int = 0
    rate: float = 0.0

    def add(self, row: ConnectionRow) -> None:
        self.connections.append(row)
        self.count += 1
        self.watchers += row.watchers
        self.leases += row.leases
        self.rate += row.rate

    def keep_heaviest(self, limit: int) -> None:
        """Rank by the largest share of the watchers, the leases or the requests."""
        watchers, leases, rate = self.watchers or 1, self.leases or 1, self.rate or 1

        def share(row: ConnectionRow) -> float:
            return max(row.watchers / watchers, row.leases / leases, row.rate / rate)

        self.connections.sort(key=share, reverse=True)
        del self.connections[limit:]


class ListedMember(msgspec.Struct, frozen=True):
    """A member and its advertised client URLs."""

    id: str
    name: str
    client_urls: tuple[str, ...]


class MemberConnections(ConnectionTable, kw_only=True):
    """The response to ``ListConnections``."""

    member_id: str = ""
    members: list[ListedMember] = []
