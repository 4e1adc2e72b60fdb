"""The capabilities of the "grpcio" transport."""

from __future__ import annotations

from revstore.interfaces.transport import TransportCapabilities

CAPABILITIES = TransportCapabilities(
    clients=True,
    peers=False,
    tls=True,
    channel_schemes=("http", "https", "unix", "unixs"),
)
