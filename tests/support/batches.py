"""A ``CallBatch`` for tests that call the service table directly."""

from __future__ import annotations

from collections.abc import Mapping

from revstore_member.api.inprocess import DirectCall
from revstore_sim import batches


class DirectBatch(batches.DirectBatch):
    def __init__(self, count: int, metadata: Mapping[str, str] = {}) -> None:
        super().__init__([DirectCall(metadata) for _ in range(count)])
