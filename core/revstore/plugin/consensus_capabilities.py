"""Applies a consensus plugin's declared capabilities when it is created."""

from __future__ import annotations

from revstore.common import logs
from revstore.errors import ConfigError
from revstore.interfaces.consensus import ConsensusCapabilities
from revstore.types import ConfState

LOG = logs.get(__name__)

_RISKS = {
    "pre_vote": "a member that reconnects may force an election",
    "check_quorum": "an isolated leader keeps its clients waiting",
}
"""What operators should expect from a cluster that lacks each capability."""


def check_membership(
    name: str, capabilities: ConsensusCapabilities, members: ConfState
) -> None:
    """Raise ConfigError if the stored membership needs a capability that is missing."""
    if not capabilities.multi_member:
        return
    for is_needed, is_supported, feature, remedy in (
        (members.learners, capabilities.learner, "learners", "promote or remove them"),
        (members.voters_outgoing, capabilities.joint, "joint consensus", "leave it"),
    ):
        if is_needed and not is_supported:
            raise ConfigError(
                f"the cluster uses {feature}, which consensus {name!r} does not "
                f"support; start with the previous --consensus and {remedy} first"
            )
    for capability, risk in _RISKS.items():
        if len(members.voters) > 1 and not getattr(capabilities, capability):
            LOG.warn(
                "consensus lacks a capability",
                consensus=name,
                capability=capability,
                risk=risk,
            )
