"""Registers the "solo" consensus plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import ConsensusPlugin, hookimpl
from revstore_solo.machine import CAPABILITIES, SoloConsensus


@hookimpl
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    register(
        ConsensusPlugin(
            name="solo",
            summary="A single member without replication.",
            capabilities=CAPABILITIES,
            factory=lambda start, options: SoloConsensus(start),
        )
    )
