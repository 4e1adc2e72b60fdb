"""Registers the "solo" consensus plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import ConsensusPlugin, NoOptions, hookimpl
from revstore.interfaces.consensus import Consensus, ConsensusStart
from revstore_solo.machine import CAPABILITIES, SoloConsensus


def make(start: ConsensusStart, options: NoOptions) -> Consensus:
    """Create the consensus module. Raises: UsageError if there is more than one
    member."""
    return SoloConsensus(start)


@hookimpl
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    """Register "solo"."""
    register(
        ConsensusPlugin(
            name="solo",
            summary="A single member without replication.",
            capabilities=CAPABILITIES,
            factory=make,
        )
    )
