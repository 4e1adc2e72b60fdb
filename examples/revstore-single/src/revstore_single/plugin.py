"""Registers the ``single`` consensus plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import ConsensusPlugin, NoOptions, hookimpl
from revstore.interfaces.consensus import (
    Consensus,
    ConsensusStart,
)
from revstore_single.declarations import CAPABILITIES


def make(start: ConsensusStart, options: NoOptions) -> Consensus:
    """Create the state machine. Raises: UsageError if there are other members."""
    # Import here, so that listing plugins is fast and needs no driver.
    from revstore_single.machine import SingleConsensus

    return SingleConsensus(start)


@hookimpl
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    register(
        ConsensusPlugin(
            name="single",
            summary="Consensus for clusters of one member.",
            capabilities=CAPABILITIES,
            factory=make,
            api_version=2,
        )
    )
