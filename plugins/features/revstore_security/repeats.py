"""Logs warnings that clients can cause at any rate, in a bounded number of lines.

A flood must not hide other clients' events, so there is no common budget. Instead, events
are alike if they differ only in the client's port, and those that are alike are counted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from revstore.common import logs

LOG = logs.get(__name__)

WINDOW_S = 10.0
LINES_PER_KIND = 3
KINDS_PER_HOST_MAX = 20
KINDS_MAX = 100
"""With a summary for each kind, a window has at most 401 lines."""


class _Kind(NamedTuple):
    message: str
    host: str
    fields: tuple[tuple[str, str], ...]


class RepeatedWarnings:
    """Logs the first events of a kind at once, and counts the rest of its window."""

    def __init__(self) -> None:
        self._counts = Counter[_Kind]()
        self._kinds_by_host = Counter[str]()
        self._dropped = 0
        self._ends_at: float | None = None

    def add(self, message: str, remote: str, fields: Mapping[str, str]) -> None:
        host = remote.rpartition(":")[0] or remote
        kind = _Kind(message, host, tuple(fields.items()))
        if kind not in self._counts:
            is_host_full = self._kinds_by_host[host] >= KINDS_PER_HOST_MAX
            if is_host_full or len(self._counts) >= KINDS_MAX:
                self._dropped += 1
                return
            self._kinds_by_host[host] += 1
        self._counts[kind] += 1
        if self._counts[kind] <= LINES_PER_KIND:
            LOG.warn(message, remote=remote, **fields)

    def tick(self, now: float) -> None:
        """Start a window after its first event, or end one that is over."""
        if self._ends_at is None:
            if self._counts:
                self._ends_at = now + WINDOW_S
        elif now >= self._ends_at:
            self.end_window()

    def end_window(self) -> None:
        """Log the number of events that got no line of their own."""
        for (message, host, fields), count in self._counts.items():
            if (repeated := count - LINES_PER_KIND) > 0:
                LOG.warn(message, remote=host, **dict(fields), repeated=repeated)
        if self._dropped:
            LOG.warn("too many security events to log", dropped=self._dropped)
        self._counts.clear()
        self._kinds_by_host.clear()
        self._dropped = 0
        self._ends_at = None
