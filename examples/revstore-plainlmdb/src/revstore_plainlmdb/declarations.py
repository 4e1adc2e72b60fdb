"""The capabilities of the ``plainlmdb`` backend."""

from __future__ import annotations

from revstore.interfaces.backend import BackendCapabilities, Durability

CAPABILITIES = BackendCapabilities(
    durability_max=Durability.SYNC, persistent=True, reuses_space=True
)
