"""Adds up one viewer's samples by prefix, key and client, in bounded memory."""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Generic, TypeVar

from revstore_features.activity.finished import Finished, KeyRange
from revstore_features.activity.reports import (
    ROWS_MAX,
    Load,
    Poll,
    Row,
    Tables,
    client_label,
    heaviest,
)
from revstore_member.replica.serving.request_text import show

GROUPS_MAX = 1024
GROUPS_KEPT = 2 * ROWS_MAX
"""A full table keeps this many of its heaviest groups, and forgets the others."""

Client = tuple[str, str]
"""A user and an address."""
K = TypeVar("K", bound=Hashable)


class _Group(Load, kw_only=True):
    name: Any
    client: Client = ("", "")
    lead: float = 0.0
    """The client's lead in a Boyer-Moore majority vote."""


class HeavyHitters(Generic[K]):
    """The load of the heaviest groups. Light groups may be lost or undercounted."""

    def __init__(self, total: Load) -> None:
        self._total = total
        self._groups: dict[K, _Group] = {}

    def __len__(self) -> int:
        return len(self._groups)

    def add(self, name: K, load: Load, client: Client) -> None:
        group = self._groups.get(name)
        if group is None:
            if len(self._groups) >= GROUPS_MAX:
                kept = heaviest(self._groups.values(), self._total, GROUPS_KEPT)
                self._groups = {group.name: group for group in kept}
            group = self._groups[name] = _Group(name=name)
        group.add(load)
        group.lead += load.calls if client == group.client else -load.calls
        if group.lead < 0:
            group.client, group.lead = client, -group.lead

    def rows(
        self, limit: int, seconds: float, fields: Callable[[K], dict[str, Any]]
    ) -> list[Row]:
        """Return the rates of the heaviest groups, named by ``fields``."""
        rows = []
        for group in heaviest(self._groups.values(), self._total, limit):
            user, address = group.client
            rows.append(Row(user=user, address=address, **fields(group.name)))
            rows[-1].add(group, 1 / seconds)
        return rows


class Window:
    """The samples since a viewer's last poll."""

    def __init__(self, poll: Poll, now: float, totals: dict[str, Load]) -> None:
        """``totals`` is the load of each method up to now."""
        self.poll, self.opened_at, self._totals = poll, now, totals
        self._sampled = Load()
        self._prefixes = HeavyHitters[bytes](self._sampled)
        self._keys = HeavyHitters[tuple[str, KeyRange]](self._sampled)
        self._clients = HeavyHitters[Client](self._sampled)

    def add(self, call: Finished, ranges: list[KeyRange], weight: float) -> None:
        """Add a sample that stands for ``weight`` calls."""
        address = _host(call.address) if self.poll.by_host else call.address
        client, load = (call.user, address), _share(call, weight, 1)
        self._sampled.add(load)
        self._clients.add(client, load, client)
        prefixes = {prefix_of(key, self.poll.depth): None for key, _ in ranges}
        if len(prefixes) > 1:
            load = _share(call, weight, len(prefixes))
        for prefix in prefixes:
            self._prefixes.add(prefix, load, client)
        if len(ranges) > 1:
            load = _share(call, weight, len(ranges))
        for keys in ranges:
            self._keys.add((call.method, keys), load, client)

    def fill(self, report: Tables, now: float, totals: dict[str, Load]) -> None:
        """Put the rates since the window was opened into a report."""
        seconds, limit = now - self.opened_at, self.poll.limit
        if seconds <= 0:
            return
        report.interval_s = seconds
        for method, load in totals.items():
            if load.calls > self._totals[method].calls:
                row = Row(label=method, method=method)
                row.add(load, 1 / seconds)
                row.add(self._totals[method], -1 / seconds)
                report.methods.append(row)
                report.total.add(row)
        report.methods = heaviest(report.methods, report.total, limit)
        report.prefixes = self._prefixes.rows(
            limit, seconds, lambda p: {"key": show(p), "label": show(p) or "(none)"}
        )
        report.keys = self._keys.rows(
            limit, seconds, lambda name: {"method": name[0], **name[1].fields()}
        )
        report.clients = self._clients.rows(
            limit, seconds, lambda client: {"label": client_label(*client)}
        )


def prefix_of(key: bytes, depth: int) -> bytes:
    """Return up to ``depth`` leading segments of a key, each with its closing slash."""
    last = key.split(b"/", depth + key.startswith(b"/"))[-1]
    return key[: len(key) - len(last)]


def _share(call: Finished, weight: float, parts: int) -> Load:
    """Return a sample's load on one of its keys, which share its bytes and time."""
    share = weight / parts
    return Load(
        calls=weight,
        errors=weight if call.error else 0.0,
        request_bytes=len(call.request) * share,
        response_bytes=call.response_bytes * share,
        seconds=call.seconds * share,
    )


def _host(address: str) -> str:
    host, _, port = address.rpartition(":")
    return host if host and port.isdigit() else address
