"""Logs how far a conversion has come."""

from __future__ import annotations

from revstore.common import logs
from revstore.common.clock import MonotonicClock
from revstore_member.state.migrations import OnBatch

LOG = logs.get(__name__)

REPORT_INTERVAL_S = 5.0


class ProgressLog:
    """Counts the work of one pass after another in a ``unit``, such as rows."""

    def __init__(self, unit: str, on_batch: OnBatch) -> None:
        self._unit = unit
        self._on_batch = on_batch
        self._clock = MonotonicClock()

    def begin(self, step: str, total: int = 0) -> None:
        """Start a pass; ``total`` is 0 if it is unknown."""
        self._step = step
        self._total = total
        self._done = 0
        self._report()

    def add(self, amount: int) -> None:
        """Count a batch. Raises: whatever ``on_batch`` does."""
        self._on_batch()
        self._done += amount
        if self._clock.now() >= self._reported_at + REPORT_INTERVAL_S:
            self._report()

    def _report(self) -> None:
        self._reported_at = self._clock.now()
        fields = {self._unit: self._done}
        if self._total:
            fields["percent"] = 100 * self._done // self._total
        LOG.info("conversion progress", step=self._step, **fields)
