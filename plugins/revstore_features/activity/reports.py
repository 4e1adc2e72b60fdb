"""The messages between a member and a viewer of its activity.

They travel as JSON inside a ``google.protobuf.BytesValue``. Both sides ignore unknown
fields, so a new field needs a default. All strings in a report are escaped for display.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta

POLL_PATH = "/revstore.Activity/Poll"

DEPTH_MAX = 32
ROWS_MAX = 200
INTERVAL_MAX_S = 300.0
GRACE_S = 5.0
"""A member forgets a viewer whose next poll is this late."""


class Poll(msgspec.Struct, frozen=True, kw_only=True):
    """Asks for the activity since the viewer's last poll, and starts a new window."""

    viewer: Annotated[str, Meta(min_length=1, max_length=64)]
    interval_s: Annotated[float, Meta(ge=0, le=INTERVAL_MAX_S)] = 0.0
    """Time until the next poll; 0 if this is the last one."""
    depth: Annotated[int, Meta(ge=1, le=DEPTH_MAX)] = 2
    """Number of path segments in a prefix."""
    limit: Annotated[int, Meta(ge=1, le=ROWS_MAX)] = 20
    by_host: bool = False
    """Group clients by host instead of by connection."""
    records: bool = False
    """Also describe the calls for a workload, in ``MemberReport.recorded``."""


class Load(msgspec.Struct, kw_only=True):
    """An amount of work. In a report, all amounts are per second."""

    calls: float = 0.0
    errors: float = 0.0
    request_bytes: float = 0.0
    response_bytes: float = 0.0
    seconds: float = 0.0
    """The sum of the calls' latencies."""

    @property
    def size(self) -> float:
        """Bytes in both directions."""
        return self.request_bytes + self.response_bytes

    def add(self, other: Load, factor: float = 1.0) -> None:
        """Add a multiple of another load."""
        self.calls += other.calls * factor
        self.errors += other.errors * factor
        self.request_bytes += other.request_bytes * factor
        self.response_bytes += other.response_bytes * factor
        self.seconds += other.seconds * factor


class Row(Load, kw_only=True):
    """The load of a method, prefix, key or client. Other fields are empty."""

    label: str = ""
    method: str = ""
    key: str = ""
    range_end: str = ""
    user: str = ""
    address: str = ""
    """For a key or prefix, the client that made most of the calls, if one did."""


class SlowRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One of the slowest recent requests."""

    label: str
    method: str
    key: str
    range_end: str
    user: str
    address: str
    seconds: float
    age_s: float
    request_bytes: int
    response_bytes: int
    error: str
    member: str = ""


class LaggingWatcher(msgspec.Struct, frozen=True, kw_only=True):
    """The watcher that is furthest behind on its stream."""

    label: str
    key: str
    range_end: str
    user: str
    address: str
    state: str
    """Either "not reading" or "catching up"."""
    revisions_behind: int
    watchers: int
    """Number of lagging watchers on the stream."""
    member: str = ""


class Tables(msgspec.Struct, kw_only=True):
    """Activity during an interval. Each list starts with its most notable item."""

    interval_s: float = 0.0
    total: Load = msgspec.field(default_factory=Load)
    methods: list[Row] = []
    prefixes: list[Row] = []
    keys: list[Row] = []
    clients: list[Row] = []
    slowest: list[SlowRequest] = []
    watchers: list[LaggingWatcher] = []


class MemberAddress(msgspec.Struct, frozen=True):
    """A member and its advertised client URLs."""

    id: str
    name: str
    client_urls: tuple[str, ...]


class MemberReport(Tables, kw_only=True):
    """The response to a poll. It covers no time if the viewer was unknown."""

    member_id: str
    members: list[MemberAddress] = []
    recorded: dict[str, Any] | None = None
    """The fields of a ``MemberSamples``, whose module only a recording loads."""


L = TypeVar("L", bound=Load)


def heaviest(rows: Collection[L], total: Load, limit: int) -> list[L]:
    """Rank rows by their largest share of the calls, the bytes or the time."""
    calls, size, seconds = total.calls or 1, total.size or 1, total.seconds or 1

    def share(row: Load) -> float:
        return max(row.calls / calls, row.size / size, row.seconds / seconds)

    return sorted(rows, key=share, reverse=True)[:limit]


def client_label(user: str, address: str) -> str:
    """Return a client's name for display."""
    return f"{user}@{address}" if user else address
