"""Registers the "raft" consensus plugin."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import ConsensusPlugin, hookimpl
from revstore_raft.config import RaftOptions
from revstore_raft.machine import CAPABILITIES, RaftConsensus


@hookimpl
def revstore_register_consensus(register: Callable[[ConsensusPlugin], None]) -> None:
    register(
        ConsensusPlugin(
            name="raft",
            summary="Raft with learners, joint consensus and pre-vote.",
            capabilities=CAPABILITIES,
            factory=RaftConsensus,
            options=RaftOptions,
            flag_options={"pre-vote": "pre_vote"},
            options_unsafe_with_etcd=("lease_reads",),
        )
    )
