"""The capabilities of the "tcp" transport."""

from __future__ import annotations

from revstore.interfaces.transport import TransportCapabilities

CAPABILITIES = TransportCapabilities(
    clients=True,
    peers=True,
    tls=True,
    channel_schemes=("tcp", "tcps"),
    groups_calls=True,
    checks_descriptors=True,
    tls_schemes=("tcps",),
)
