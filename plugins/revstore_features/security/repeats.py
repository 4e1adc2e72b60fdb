"""Logs warnings that clients can cause at any rate, in a bounded number of lines.

A flood must not hide other clients' events, so there is no common budget. Instead, events
are alike if they differ only in the client's port and in their subject, such as a key.
Those that are alike are counted, so a scan of many keys is one kind of event.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from revstore.common import logs

LOG = logs.get(__name__)

WINDOW_S = 10.0
LINES_PER_KIND = 3
KINDS_PER_HOST_MAX = 20
KINDS_MAX = 100
SUBJECTS_PER_KIND_MAX = 20
SUBJECT_LINES_MAX = 200
"""Further lines for new subjects. With the summaries, a window has at most 601 lines."""


class _Kind(NamedTuple):
    message: str
    host: str
    fields: tuple[tuple[str, str], ...]


class RepeatedWarnings:
    """Logs the first events of a kind at once, and counts the rest of its window."""

    def __init__(self) -> None:
        self._counts = Counter[_Kind]()
        self._logged = defaultdict[_Kind, list[Mapping[str, str] | None]](list)
        """The subject of each line."""
        self._subject_lines = 0
        self._kinds_by_host = Counter[str]()
        self._dropped = 0
        self._ends_at: float | None = None

    def add(
        self,
        message: str,
        remote: str,
        fields: Mapping[str, str],
        subject: Mapping[str, str] | None = None,
    ) -> None:
        host = remote.rpartition(":")[0] or remote
        kind = _Kind(message, host, tuple(fields.items()))
        if kind not in self._counts:
            is_host_full = self._kinds_by_host[host] >= KINDS_PER_HOST_MAX
            if is_host_full or len(self._counts) >= KINDS_MAX:
                self._dropped += 1
                return
            self._kinds_by_host[host] += 1
        self._counts[kind] += 1
        logged = self._logged[kind]
        if len(logged) >= LINES_PER_KIND:
            is_kind_full = len(logged) >= SUBJECTS_PER_KIND_MAX
            is_full = is_kind_full or self._subject_lines >= SUBJECT_LINES_MAX
            if is_full or subject in logged:
                return
            self._subject_lines += 1
        logged.append(subject)
        LOG.warn(message, remote=remote, **fields, **(subject or {}))

    def tick(self, now: float) -> None:
        """Start a window after its first event, or end one that is over."""
        if self._ends_at is None:
            if self._counts:
                self._ends_at = now + WINDOW_S
        elif now >= self._ends_at:
            self.end_window()

    def end_window(self) -> None:
        """Log the number of events that got no line of their own."""
        for kind, count in self._counts.items():
            message, host, fields = kind
            if repeated := count - len(self._logged[kind]):
                LOG.warn(message, remote=host, **dict(fields), repeated=repeated)
        if self._dropped:
            LOG.warn("too many security events to log", dropped=self._dropped)
        self._counts.clear()
        self._logged.clear()
        self._subject_lines = 0
        self._kinds_by_host.clear()
        self._dropped = 0
        self._ends_at = None
