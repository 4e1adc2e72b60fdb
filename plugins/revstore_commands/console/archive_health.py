"""Decides from the members' metrics whether the archive is failing."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from revstore_commands.console.members import Probe

LAG_MAX_S = 60
"""As in the alert RevstoreArchiveLagging."""
_METRICS = ("restorable_revision", "lag_seconds", "failures_total", "gaps_total")


class ArchiveHealth:
    """Lag alone is no failure: a start or a long upload interval causes it too."""

    def __init__(self) -> None:
        self.is_failing = False
        self._errors: dict[int, tuple[float, float]] = {}
        """Each member's count of failures and gaps, and when it last rose."""

    def observe(self, probes: Iterable[Probe]) -> None:
        self.is_failing = False
        for probe in probes:
            if probe.metrics is None:
                continue
            revision, lag_s, failures, gaps = (
                probe.metrics.total(f"revstore_archive_{name}") for name in _METRICS
            )
            errors = (failures or 0) + (gaps or 0)
            earlier, rose_at = self._errors.get(probe.member.id, (0, -inf))
            if errors > earlier:
                rose_at = probe.at
            self._errors[probe.member.id] = errors, rose_at
            # The counters also hold errors from before the current lag.
            if lag_s and rose_at >= probe.at - lag_s:
                self.is_failing |= revision == 0 or lag_s > LAG_MAX_S
