"""Describes the meters' samples for viewers that record a workload."""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from typing import Any

import msgspec

from revstore.common import logs
from revstore_features.activity.finished import Finished, response_type
from revstore_member.api.recording.effects import find_effects
from revstore_member.api.recording.samples import (
    CallSample,
    Describer,
    MemberSamples,
    key_facts,
    prefix_levels,
    store_facts,
)
from revstore_member.replica.replica import Replica

LOG = logs.get(__name__)

SAMPLES_MAX = 10_000
"""A viewer that polls too rarely loses the samples beyond these."""
PARSED_BYTES_MAX = 2 << 20
"""Parsing a larger response would hold up other calls."""
RECORDED = ("Range", "Put", "DeleteRange", "Txn", "LeaseGrant", "LeaseRevoke")
UNMODELED = ("/v3lockpb.", "/v3electionpb.")
"""These calls use keys too, but their messages do not tell how."""


class WorkloadSampler:
    """Collects samples for each recording viewer, from one poll to the next."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._describer = Describer()
        self._undescribed: deque[tuple[Finished, bytes, float]] = deque()
        self._pending: dict[str, list[CallSample]] = {}

    def report(self, viewer: str) -> dict[str, Any]:
        """Return a viewer's ``MemberSamples``, and start collecting its next ones."""
        # A poll can overtake the scheduled step, and it may be the viewer's last.
        self._add_undescribed()
        samples = self._pending.get(viewer, [])
        self._pending[viewer] = []
        report = MemberSamples(samples=samples, store=store_facts(self._replica))
        fields: dict[str, Any] = msgspec.to_builtins(report)
        return fields

    def keep_only(self, viewers: Container[str]) -> bool:
        """Forget the viewers that have left; return whether any still records."""
        self._pending = {v: kept for v, kept in self._pending.items() if v in viewers}
        return bool(self._pending)

    def add(self, call: Finished, response: bytes, weight: float) -> None:
        """Add a call that stands for ``weight`` calls."""
        if not call.error:
            # The caller may be applying entries, and the store must be read after that.
            self._undescribed.append((call, response, weight))
            self._replica.shell.schedule(self._add_undescribed)

    def _add_undescribed(self) -> None:
        while self._undescribed:
            self._add(*self._undescribed.popleft())

    def _add(self, call: Finished, response: bytes, weight: float) -> None:
        try:
            samples = self._describe(call, response, weight)
        except Exception:  # It would stop the member.
            LOG.exception("failed to describe a call", method=call.path)
            return
        for first in samples[:1]:
            first.seconds = call.seconds
        for pending in self._pending.values():
            if len(pending) < SAMPLES_MAX:
                pending += samples

    def _describe(
        self, call: Finished, response: bytes, weight: float
    ) -> list[CallSample]:
        if call.path.startswith(UNMODELED):
            return [CallSample(kind="other", weight=weight)]
        is_recorded = call.method in RECORDED
        is_large = call.response_bytes > PARSED_BYTES_MAX
        if call.method == "RangeStream" or (is_recorded and is_large):
            sample = CallSample(kind="range", weight=weight)
            sample.unparsed_bytes = call.response_bytes
            sample.prefix = prefix_levels(getattr(call.parse(), "key", b""))
            return [sample]
        if not is_recorded or (message := response_type(call.path)) is None:
            return []
        parsed = message.FromString(response)
        samples = []
        for effect in find_effects(call.parse(), parsed, self._describer.random):
            facts = None
            if effect.revision:
                facts = key_facts(self._replica, effect.key, effect.revision)
            samples.append(self._describer.describe(effect, weight, facts))
        return samples
