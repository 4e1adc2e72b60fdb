"""The capabilities of the ``single`` consensus plugin."""

from __future__ import annotations

from revstore.interfaces.consensus import (
    ConsensusCapabilities,
)

CAPABILITIES = ConsensusCapabilities(multi_member=False)
