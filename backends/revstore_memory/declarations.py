"""The capabilities of the "memory" backend."""

from __future__ import annotations

from revstore.interfaces.backend import BackendCapabilities, Durability

CAPABILITIES = BackendCapabilities(
    durability_max=Durability.VOLATILE, persistent=False, verify=True
)
